"""Safeguards around `migrate`: reject a database with conflicting tables, and bound lock waits."""

from collections.abc import Sequence
from typing import Any

from django.apps import AppConfig
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations import Migration, RunSQL
from django.db.migrations.recorder import MigrationRecorder

LEGACY_MIGRATION = ("queues", "0001_tables")
LOCK_TIMEOUT_SECONDS = 5


def before_migrate(app_config: AppConfig, using: str, plan: Sequence[tuple[Migration, bool]], **_: Any) -> None:
    """Handle an app's `pre_migrate`, which is sent before any app's migrations change the database.

    Raises:
        CommandError: The database has the schema of an earlier development version, or conflicting tables.
    """
    connection = connections[using]
    if connection.vendor != "postgresql":
        return
    name = connection.settings_dict["NAME"]
    if LEGACY_MIGRATION in MigrationRecorder(connection).applied_migrations():
        raise CommandError(
            f"Database {name!r} was created by an earlier development version of "
            "Deadletters and cannot be upgraded. Nothing was changed. Use a new database, or use the earlier version "
            "to drain the queues, export the dead letters and run `manage.py migrate deadletters zero` and "
            "`manage.py migrate queues zero`, which delete the old tables. Then migrate again."
        )
    for migration, is_backwards in plan:
        if migration.app_label != app_config.label:
            continue
        limit_lock_waits(migration)
        if migration.initial and not is_backwards:
            tables = {model._meta.db_table for model in app_config.get_models()}
            if conflicts := tables.intersection(connection.introspection.table_names(include_views=True)):
                raise CommandError(
                    f"Database {name!r} already has tables that Deadletters needs to create: "
                    f"{', '.join(sorted(conflicts))}. They may belong to another messaging library, such as Whizbang. "
                    "Nothing was changed. Use another database or schema."
                )


def limit_lock_waits(migration: Migration) -> None:
    """Make a planned, atomic migration fail rather than wait long for a lock, because later queries queue behind it.

    The statement is added to the plan, as django.contrib.contenttypes does, so generated migrations need no edits.
    SET LOCAL is safe with PgBouncer's transaction pooling.
    """
    if migration.atomic:
        statement, noop = f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT_SECONDS}s'", RunSQL.noop
        migration.operations = [RunSQL(statement, noop), *migration.operations, RunSQL(noop, statement)]  # type: ignore[misc]


def is_installed(app_label: str, using: str) -> bool:
    """Return True if `using` is the default database and contains the app's tables and SQL functions.

    `post_migrate` is also sent for other databases, after migrating backwards, and by tests that skip migrations.
    """
    connection = connections[using]
    return (
        using == DEFAULT_DB_ALIAS
        and connection.vendor == "postgresql"
        and (app_label, "0002_functions") in MigrationRecorder(connection).applied_migrations()
    )
