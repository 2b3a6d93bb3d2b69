"""Django app configuration."""

from typing import Any

from celery import Celery
from celery.beat import Service
from celery.signals import beat_init
from django.apps import AppConfig, apps
from django.db.models.signals import post_migrate, post_save, pre_migrate


class DeadLettersConfig(AppConfig):
    name = "deadletters"
    verbose_name = "Dead letters"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        """Connect the dashboard to `migrate`, `loaddata`, Celery's workers and the `queues` app."""
        from deadletters import bootstrap, checks, conf, fixtures, tasks  # noqa: F401 - registers checks and tasks
        from deadletters.client.connecting import connect_by_default
        from deadletters.connectors.transport import ConnectorTransport
        from deadletters.lifecycle import pauses, sql
        from deadletters.schedule import RECOVERY_SCHEDULE
        from queues.core.dead_letters import CONNECTOR_PREFIX
        from queues.maintenance import periodic
        from queues.setup import definitions, migrating
        from queues.transports import routes
        from queues.workers import schedule

        conf.reject_settings_of_missing_apps()
        periodic.register(self.label, "deadletters.periodic_work.list_jobs")
        schedule.register(RECOVERY_SCHEDULE)  # Celery beat sends `tasks.recover_due`.
        beat_init.connect(_report_schedules)
        definitions.register(self.label, sql.render_definitions)  # `migrate` installs these SQL functions.
        pre_migrate.connect(bootstrap.before_migrate, sender=self)
        post_migrate.connect(bootstrap.after_migrate, sender=self)
        migrating.before_removal.connect(bootstrap.delete_auth_groups, sender=self)
        if apps.is_installed("django_celery_beat"):
            from deadletters.recovery import disabling

            # Notice when an administrator disables the recovery schedule. django-celery-beat saves its `PeriodicTasks`
            # row after every change to a schedule, even after a bulk action.
            post_save.connect(disabling.after_schedule_change, sender="django_celery_beat.PeriodicTasks")
        # If a recovery attempt fails while recovery is paused, remove its message from the queue instead of retrying.
        pauses.recoveries_returned.connect(_withdraw_returned)
        connect_by_default(_open_celery_connector)  # Captures the failed tasks of this project's Celery workers.
        fixtures.connect_receivers()
        routes.reserve_prefix(CONNECTOR_PREFIX, ConnectorTransport())  # Sends the recoveries of imported letters.


def _report_schedules(sender: Service, **_: Any) -> None:
    from deadletters.monitoring.schedules.beat import BeatRecorder  # Only beat needs it.

    BeatRecorder(sender).start()


def _withdraw_returned(**arguments: Any) -> None:
    from deadletters.recovery import pausing  # Too slow to import when Django starts.

    pausing.withdraw_returned(**arguments)


def _open_celery_connector(app: Celery) -> Any:
    """Return the two objects with which a Celery worker of this Django project reports its failed tasks.

    The result is `(capture, dashboard)`. `capture` records the failures, and `dashboard` writes them to the database.
    The result is None if no `CeleryConnector` is configured. The worker then captures nothing.
    """
    from deadletters.connectors.celery.connector import CeleryConnector, LocalDashboard
    from deadletters.connectors.registry import get_connectors

    for connector in get_connectors().values():
        if isinstance(connector, CeleryConnector):
            return connector.capture, LocalDashboard(connector, app)
    return None
