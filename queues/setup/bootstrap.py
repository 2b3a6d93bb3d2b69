"""Complete the database after `migrate`, with everything that depends on the current code or settings."""

import sys
from typing import Any, TextIO

from queues import hooks
from queues.conf import conf
from queues.maintenance import periodic
from queues.perspectives import subscriptions
from queues.routers import list_app_labels
from queues.setup.checks import list_rebuild_warnings
from queues.setup.migrating import end_pause, has_table, is_migrated, update_definitions
from queues.setup.restores import pause_if_restored
from queues.store import partitions
from queues.workers import schedule


def after_migrate(using: str, stdout: TextIO | None = None, **_: Any) -> None:
    """Handle `post_migrate`: install the SQL functions, and create the partitions and rows that the queues need.

    The rows are the Celery beat entries, the periodic jobs, and the subscriptions of perspectives and dead-letter
    hooks. They are created only if the `queues` app is fully migrated.
    """
    try:
        update_definitions(using)
    finally:
        end_pause()
    if not is_migrated("queues", using):
        return
    pause_if_restored()
    partitions.create_upcoming(conf().delivery_log_months_ahead)  # The monthly partitions of the delivery log
    schedule.create_database_entries(
        exclude_apps=[label for label in list_app_labels() if not is_migrated(label, using)]
    )
    if has_table("queues.DueWork"):
        periodic.create_rows()
    subscriptions.adopt_subscriptions()  # Create `Perspective` rows for subscriptions that were inserted with SQL.
    subscriptions.subscribe()
    hooks.subscribe()
    for warning in list_rebuild_warnings():  # The system checks ran before the subscriptions changed.
        (stdout or sys.stdout).write(f"{warning.msg} {warning.hint}\n")
