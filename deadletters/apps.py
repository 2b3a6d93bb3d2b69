"""Django app configuration."""

from django.apps import AppConfig
from django.db.models.signals import post_migrate


class DeadLettersConfig(AppConfig):
    name = "deadletters"
    verbose_name = "Dead letters"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import bootstrap, checks, tasks  # noqa: F401 - registers checks and tasks

        post_migrate.connect(bootstrap.create_auth_groups, sender=self)
        post_migrate.connect(bootstrap.create_default_policies, sender=self)
