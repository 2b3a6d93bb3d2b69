"""Create the log partitions, periodic tasks and subscriptions that the queues need after `migrate`."""

from typing import Any

from queues import hooks, perspectives, schedule
from queues.conf import conf
from queues.migrating import is_installed
from queues.store import partitions


def after_migrate(using: str, **_: Any) -> None:
    """Handle `post_migrate`."""
    if not is_installed("queues", using):
        return
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    schedule.create_database_entries()
    perspectives.subscribe()
    hooks.subscribe()
