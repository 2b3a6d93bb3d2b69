"""Django app configuration."""

from django.apps import AppConfig
from django.db.models.signals import post_migrate


class DeadLettersConfig(AppConfig):
    name = "deadletters"
    verbose_name = "Dead letters"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import (
            bootstrap,
            checks,  # noqa: F401 - registers the checks
        )

        for receiver in (
            bootstrap.create_auth_groups,
            bootstrap.create_default_policies,
            bootstrap.create_periodic_tasks,
        ):
            post_migrate.connect(receiver, sender=self)
