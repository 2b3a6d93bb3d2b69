"""Share the calls of `rename_type` between builds, through the database."""

from queues.core.registry import registry
from queues.db import fetch_all
from queues.models import TypeRename


def load() -> None:
    """Tell the registry about the renames of other builds."""
    rows = fetch_all("SELECT former_name, name FROM queues_type_renames ORDER BY former_name, name")
    registry.stored_renames = [(row.former_name, row.name) for row in rows]


def synchronize() -> None:
    """Load the renames of other builds, and store those of this one."""
    load()
    new = sorted(registry.renames.items() - set(registry.stored_renames))
    renames = [TypeRename(former_name=former_name, name=name) for former_name, name in new]
    TypeRename.objects.bulk_create(renames, ignore_conflicts=True)
