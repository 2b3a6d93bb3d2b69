"""Django app configuration."""

from typing import Any

from celery.signals import worker_init, worker_process_init
from django.apps import AppConfig
from django.db.models.signals import post_migrate


class DeadLettersConfig(AppConfig):
    name = "deadletters"
    verbose_name = "Dead letters"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from deadletters import bootstrap, checks, sql, tasks  # noqa: F401 - registers checks and tasks
        from deadletters.alerts.channels import DESTINATION_PREFIX, AlertTransport
        from deadletters.connectors.transport import ConnectorTransport
        from deadletters.models import DeadLetter, DeadLetterSubject
        from queues import definitions, fixtures, migrating
        from queues.core.dead_letters import CONNECTOR_PREFIX
        from queues.transports.routes import RESERVED_PREFIXES

        definitions.register(self.label, sql.render_definitions)
        post_migrate.connect(bootstrap.after_migrate, sender=self)
        migrating.before_removal.connect(bootstrap.delete_auth_groups, sender=self)
        worker_init.connect(_install_celery_capture)
        worker_process_init.connect(_install_celery_capture)
        fixtures.suspend_triggers("deadletters.counted", DeadLetter, DeadLetterSubject)
        RESERVED_PREFIXES.update({CONNECTOR_PREFIX: ConnectorTransport(), DESTINATION_PREFIX: AlertTransport()})


def _install_celery_capture(signal: Any, sender: Any, **_: Any) -> None:
    from deadletters.connectors.celery import worker  # Other processes need not load Celery's worker modules.

    worker.connect_task_signals()  # A pool process that is spawned instead of forked inherits no receivers.
    if signal is worker_init:
        worker.install(sender)
