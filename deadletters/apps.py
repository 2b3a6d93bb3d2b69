"""Django app configuration."""

from django.apps import AppConfig
from django.db.models.signals import post_migrate, pre_migrate


class DeadLettersConfig(AppConfig):
    name = "deadletters"
    verbose_name = "Dead letters"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import bootstrap, checks, tasks  # noqa: F401 - registers checks and tasks
        from deadletters.alerts.channels import DESTINATION_PREFIX, AlertTransport
        from deadletters.connectors.transport import ConnectorTransport
        from deadletters.models import DeadLetter, DeadLetterSubject
        from queues import fixtures, migrating
        from queues.core.dead_letters import CONNECTOR_PREFIX
        from queues.transports.routes import RESERVED_PREFIXES

        pre_migrate.connect(migrating.before_migrate, sender=self)
        post_migrate.connect(bootstrap.after_migrate, sender=self)
        fixtures.suspend_triggers("deadletters.counted", DeadLetter, DeadLetterSubject)
        RESERVED_PREFIXES.update({CONNECTOR_PREFIX: ConnectorTransport(), DESTINATION_PREFIX: AlertTransport()})
