"""The shop of the worker tests."""

from django.apps import AppConfig


class ShopConfig(AppConfig):
    name = "tests.system.worker.shop"

    def ready(self) -> None:
        from tests.system.worker.shop import faults

        faults.arm()
