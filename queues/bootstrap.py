"""Create the log partitions, periodic tasks and subscriptions that the queues need after `migrate`."""

from typing import Any

from django.apps import apps as global_apps
from django.apps.registry import Apps
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from queues import hooks, perspectives, schedule
from queues.conf import conf
from queues.store import partitions


def after_migrate(*, apps: Apps = global_apps, **_: Any) -> None:
    """Handle `post_migrate`, which is also sent after migrating backwards, when the tables may not exist."""
    try:
        apps.get_model("queues", "DeliveryLogEntry")
    except LookupError:
        return
    if ("queues", "0002_functions") not in MigrationRecorder(connection).applied_migrations():
        return
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    schedule.create_database_entries()
    perspectives.subscribe()
    hooks.subscribe()
