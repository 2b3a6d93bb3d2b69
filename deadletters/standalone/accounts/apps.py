"""Django app configuration."""

from django.apps import AppConfig


class AccountsConfig(AppConfig):
    name = "deadletters.standalone.accounts"
    label = "deadletters_accounts"

    def ready(self) -> None:
        from deadletters.standalone.accounts import receivers  # noqa: F401 - connects the receivers
