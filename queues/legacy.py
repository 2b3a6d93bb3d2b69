"""Detect a database created before the migrations were squashed."""

from typing import Any

from django.core.management import CommandError
from django.db import connections
from django.db.migrations.recorder import MigrationRecorder

LEGACY_MIGRATION = ("queues", "0001_tables")


def reject_legacy_database(using: str, **_: Any) -> None:
    """Stop `migrate` if the database has the old schema.

    This is a `pre_migrate` receiver, so it runs before any app's migrations change the database.

    Raises:
        CommandError: The database was created by an earlier development version.
    """
    connection = connections[using]
    if LEGACY_MIGRATION in MigrationRecorder(connection).applied_migrations():
        raise CommandError(
            f"Database {connection.settings_dict['NAME']!r} was created by an earlier development version of "
            "Deadletters and cannot be upgraded. Nothing was changed. Use a new database, or use the earlier version "
            "to drain the queues, export the dead letters and run `manage.py migrate deadletters zero` and "
            "`manage.py migrate queues zero`, which delete the old tables. Then migrate again."
        )
