"""Share renamed message types between builds, through the database.

A build declares a rename with `queues.rename_type`. Storing it lets an older build, after a rollback, handle the
messages that have the new name.
"""

from queues.core.registry import registry
from queues.db import fetch_all
from queues.models import TypeRename


def load() -> None:
    """Load the stored renames of all builds into the handler registry."""
    rows = fetch_all("SELECT former_name, name FROM queues_type_renames ORDER BY former_name, name")
    registry.stored_renames = [(row.former_name, row.name) for row in rows]


def synchronize() -> None:
    """Load the stored renames, and store those that this build declares and the database lacks."""
    load()
    new = sorted(registry.renames.items() - set(registry.stored_renames))
    renames = [TypeRename(former_name=former_name, name=name) for former_name, name in new]
    TypeRename.objects.bulk_create(renames, ignore_conflicts=True)
