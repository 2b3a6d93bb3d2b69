"""Make the test database look as if a later release had migrated it."""

from django.apps import apps
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder

from queues.db import execute
from queues.routers import list_app_labels

NEXT_MIGRATION = ("queues", "9999_newer")


def migrate_to_next_release(*, changes_tables: bool = False) -> None:
    """Record an unknown migration. With `changes_tables`, also call `rename_tables`."""
    MigrationRecorder(connection).record_applied(*NEXT_MIGRATION)
    if changes_tables:
        rename_tables()


def reverse_next_release() -> None:
    MigrationRecorder(connection).record_unapplied(*NEXT_MIGRATION)


def rename_tables() -> None:
    """Rename all our tables, so that any use of them fails. The test must roll back its transaction."""
    execute("SET CONSTRAINTS ALL IMMEDIATE")  # A table with pending checks cannot be altered.
    models = [model for label in list_app_labels() for model in apps.get_app_config(label).get_models()]
    for table in {model._meta.db_table for model in models}:
        execute(f"ALTER TABLE IF EXISTS {table} RENAME TO next_{table}")
