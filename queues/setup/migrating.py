"""Extend `migrate`: reject unusable databases, bound lock waits, explain failures and install the SQL definitions."""

import pkgutil
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from typing import Any

from django.apps import apps
from django.apps.registry import Apps
from django.conf import settings
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, DatabaseError, OperationalError, connections, router, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.migrations import Migration, RunPython, SeparateDatabaseAndState
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState
from django.dispatch import Signal
from psycopg import errors

from queues.routers import APP_LABELS
from queues.setup import definitions
from queues.workers import schedule

LOCK_TIMEOUT_SECONDS = 5
DEPENDENTS_ADVICE = "Save the definitions of these objects of yours, and drop them"

before_removal = Signal()
"""Sent with an app's config when it is migrated to zero, in that transaction and before its permissions are deleted."""


def before_migrate(using: str, plan: Sequence[tuple[Migration, bool]], **_: Any) -> None:
    """Handle `pre_migrate`, which is sent before any app's migrations change the database.

    Operations are added to the plan, as django.contrib.contenttypes does, so generated migrations need no edits.

    Raises:
        CommandError: The database is older than version 0.5.0, or has conflicting tables.
    """
    connection = connections[using]
    reject_old_database(using)
    if connection.vendor != "postgresql":
        return
    applied = _list_applied(using)
    labels = [label for label in definitions.get_app_labels() if router.allow_migrate(using, label)]
    if any(map(_is_disabled, labels)) and not any(app_label in labels for app_label, _name in applied):
        _create_tables(connection, labels, [migration for migration, _is_backwards in plan])
    else:
        _extend_plan(connection, labels, applied, plan)


def _extend_plan(
    connection: BaseDatabaseWrapper,
    labels: Sequence[str],
    applied: set[tuple[str, str]],
    plan: Sequence[tuple[Migration, bool]],
) -> None:
    ours = [(migration, is_backwards) for migration, is_backwards in plan if migration.app_label in labels]
    forwards = [migration for migration, is_backwards in ours if not is_backwards]
    backwards = [migration for migration, is_backwards in ours if is_backwards]

    for migration in forwards:
        if migration.initial:
            _reject_conflicting_tables(connection, migration.app_label, "Use another database or schema.")
    if forwards and forwards[-1].atomic:
        # The tables and the functions that use them change in one transaction.
        planned = {(migration.app_label, migration.name) for migration in forwards}
        migrated = _get_migrated_apps(connection.alias, applied | planned)
        install = RunPython(lambda *_: definitions.install(connection, migrated))
        forwards[-1].operations = [*forwards[-1].operations, install]  # type: ignore[misc]
    for migration in backwards:
        if migration.initial:
            app_migrations = [step for step in backwards if step.app_label == migration.app_label]
            _plan_removal(connection, app_migrations)
    for migration, _is_backwards in ours:
        guard(migration)


def _is_disabled(app_label: str) -> bool:
    """Return True if Django skips the app's migrations."""
    # pytest-django replaces this dictionary with an object that has no get().
    return app_label in settings.MIGRATION_MODULES and settings.MIGRATION_MODULES[app_label] is None


def _create_tables(connection: BaseDatabaseWrapper, app_labels: Sequence[str], plan: Sequence[Migration]) -> None:
    """Apply all migrations of the apps to a database that has none of their tables.

    Without migrations, Django would create the tables from the models, which cannot describe partitions or identity
    columns. It skips tables that exist. This changes no existing table, so it is safe outside tests too.
    """
    remedy = "If this is a test database that was kept, recreate it: pass --create-db, or leave out --keepdb."
    for label in app_labels:
        _reject_conflicting_tables(connection, label, remedy)
    state = ProjectState()
    recorder = MigrationRecorder(connection)
    with transaction.atomic(using=connection.alias):
        for label in app_labels:
            for _label, name in sorted(_list_migrations(label)):
                migration = _import_migration(label, name).Migration(name, label)
                with connection.schema_editor() as editor:
                    state = migration.apply(state, editor)
                for key in [*migration.replaces, (label, name)]:
                    recorder.record_applied(*key)
    for migration in plan:
        if migration.app_label in app_labels:  # Django still plans `queues` if only `deadletters` is disabled.
            migration.operations = [SeparateDatabaseAndState(state_operations=migration.operations)]  # type: ignore[misc]


def reject_old_database(using: str = DEFAULT_DB_ALIAS) -> None:
    """Raise `CommandError` if one of our apps has been migrated, but not as far as version 0.5.0.

    Django would silently skip the app's squashed migration, and apply the later ones to the old tables. An app without
    any applied migration is accepted, because it is being installed.
    """
    recorded = set(MigrationRecorder(connections[using]).applied_migrations())
    started = {app_label for app_label, _name in recorded}
    for (app_label, _name), replaced in _load_squashed_migrations().items():
        if app_label in started and not replaced <= recorded:
            raise CommandError(
                f"Database '{connections[using].settings_dict['NAME']}' is older than Deadletters 0.5.0, or its "
                "migration to that version did not finish. Nothing was changed. Upgrade through 0.5.0: install commit "
                "99767098, follow its upgrade notes and run `migrate` until it succeeds. Then install this version and "
                "migrate again."
            )


def reject_newer_database() -> None:
    """Raise `CommandError` if the default database has migrations of our apps that this version lacks."""
    labels = definitions.get_app_labels()
    unknown = {
        (app_label, name)
        for app_label, name in _list_applied(DEFAULT_DB_ALIAS)
        if app_label in labels and (app_label, name) not in _list_migrations(app_label)
    }
    if unknown:
        raise CommandError(
            f"The database was migrated by a newer version of Deadletters ({_join(map('.'.join, unknown))}). "
            "Nothing was changed. Install that version, or restore a backup from before the upgrade."
        )


def _reject_conflicting_tables(connection: BaseDatabaseWrapper, app_label: str, remedy: str) -> None:
    tables = {model._meta.db_table for model in apps.get_app_config(app_label).get_models()}
    if conflicts := tables.intersection(connection.introspection.table_names(include_views=True)):
        raise CommandError(
            f"Database {connection.settings_dict['NAME']!r} already has tables that Deadletters needs to create: "
            f"{', '.join(sorted(conflicts))}. They may belong to another messaging library, such as Whizbang. "
            f"Nothing was changed. {remedy}"
        )


def _plan_removal(connection: BaseDatabaseWrapper, migrations: Sequence[Migration]) -> None:
    """Drop an app's definitions with the first migration that is unapplied, and delete related rows with the last."""
    first, last = migrations[0], migrations[-1]

    def uninstall(historical_apps: Apps, _schema_editor: Any) -> None:
        # Refuse now, instead of when the app is half removed. The database may have the tables of an earlier version.
        tables = [model._meta.db_table for model in historical_apps.get_app_config(first.app_label).get_models()]
        _refuse_to_drop(definitions.find_host_dependents(connection, tables))
        definitions.uninstall(connection, first.app_label)

    first.operations = [*first.operations, RunPython(RunPython.noop, uninstall)]  # type: ignore[misc]
    if connection.alias == DEFAULT_DB_ALIAS:
        delete = RunPython(RunPython.noop, lambda *_: _delete_related_rows(last.app_label))
        last.operations = [delete, *last.operations]  # type: ignore[misc]


def _delete_related_rows(app_label: str) -> None:
    """Delete the periodic tasks, groups, content types and permissions of an app that is being removed."""
    before_removal.send(apps.get_app_config(app_label))
    if has_table("django_celery_beat.PeriodicTask"):
        schedule.delete_database_entries(app_label)
    if has_table("contenttypes.ContentType"):
        content_types = apps.get_model("contenttypes.ContentType").objects
        content_types.filter(app_label=app_label).delete()
        content_types.clear_cache()


def guard(migration: Migration) -> None:
    """Give a planned, atomic migration a lock timeout, and make it raise a `CommandError` with advice if it fails."""
    if migration.atomic and not any(isinstance(operation, GuardedOperations) for operation in migration.operations):
        migration.operations = [GuardedOperations(migration)]  # type: ignore[misc]


class GuardedOperations(SeparateDatabaseAndState):
    """Runs the operations of a migration with a lock timeout, and turns a failure into a `CommandError` with advice."""

    def __init__(self, migration: Migration) -> None:
        super().__init__(migration.operations, migration.operations)
        self.action = f"The migration {migration}"

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        # If Django's editor has deferred statements, such as the indexes of a new table, Django records the migration
        # only after the commit. An interruption could then leave tables without a migration record.
        # A nested editor runs those statements as it exits, so the record is written in the migration's transaction.
        connection = schema_editor.connection
        with self._run_guarded(connection, from_state), connection.schema_editor() as nested_editor:
            super().database_forwards(app_label, nested_editor, from_state, to_state)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        with self._run_guarded(schema_editor.connection, from_state):
            super().database_backwards(app_label, schema_editor, from_state, to_state)

    @contextmanager
    def _run_guarded(self, connection: BaseDatabaseWrapper, state: ProjectState) -> Iterator[None]:
        """Also fail if the host loses an object, because Django drops tables and columns with CASCADE."""
        tables = _list_tables(state, definitions.get_app_labels())
        with _with_lock_timeout_and_advice(connection, self.action):
            dependents = definitions.find_host_dependents(connection, tables)
            yield
            if dependents:
                _refuse_to_drop(dependents - definitions.find_host_dependents(connection, tables))


def _list_tables(state: ProjectState, app_labels: Collection[str]) -> list[str]:
    return [
        model.options.get("db_table", f"{app_label}_{model_name}")
        for (app_label, model_name), model in state.models.items()
        if app_label in app_labels
    ]


def _refuse_to_drop(objects: Collection[str]) -> None:
    if objects:
        problem = f"The migration was rolled back, because it would drop {_join(objects, limit=50)}."
        raise CommandError(f"{problem}\n{DEPENDENTS_ADVICE}. Then migrate again.")


@contextmanager
def _with_lock_timeout_and_advice(connection: BaseDatabaseWrapper, action: str) -> Iterator[None]:
    """Fail rather than wait long for a lock, because later queries queue behind the wait. Needs a transaction."""
    try:
        _limit_lock_waits(connection)
        yield
    except DatabaseError as error:
        match error.__cause__:
            case errors.LockNotAvailable() | errors.DeadlockDetected():
                advice = "Stop the workers, or look for a long transaction in pg_stat_activity"
            case errors.InsufficientPrivilege():
                # PostgreSQL has one error code for a role that is not the owner and for an owner without a privilege.
                advice = (
                    "Connect as the role that owns the tables. If you already do, grant that role the missing "
                    "privilege, such as CREATE on the schema"
                )
            case errors.QueryCanceled():
                advice = "Raise statement_timeout"
            case errors.DependentObjectsStillExist():
                advice = DEPENDENTS_ADVICE
            case _:
                advice = "Fix the cause"
        problem = re.sub(r"\nHINT: .*", "", str(error).strip())  # PostgreSQL would suggest CASCADE.
        raise CommandError(f"{action} failed and was rolled back: {problem}\n{advice}. Then migrate again.") from error


def _limit_lock_waits(connection: BaseDatabaseWrapper) -> None:
    with connection.cursor() as cursor:
        cursor.execute(f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT_SECONDS}s'")  # LOCAL is safe with PgBouncer.


def update_definitions(using: str) -> None:
    """Install the definitions that changed without a migration."""
    connection = connections[using]
    if connection.vendor != "postgresql":
        return
    migrated = _get_migrated_apps(using, _list_applied(using))
    if migrated:
        with transaction.atomic(using=using), _with_lock_timeout_and_advice(connection, "Replacing the SQL functions"):
            definitions.install(connection, migrated)


def describe_drift() -> str | None:
    """Return how the default database differs from the one that `migrate` would create, or None if it does not."""
    connection = connections[DEFAULT_DB_ALIAS]
    labels = definitions.get_app_labels()
    applied = {(app_label, name) for app_label, name in _list_applied(DEFAULT_DB_ALIAS) if app_label in labels}
    known = {key for label in labels for key in _list_migrations(label)}
    if unknown := applied - known:
        return f"It was migrated by another version: {_join(map('.'.join, unknown))}"
    if pending := known - applied:
        return f"These migrations are not applied: {_join(map('.'.join, pending))}"
    try:
        with transaction.atomic():
            _limit_lock_waits(connection)
            names = definitions.find_drift(connection, labels)
    except OperationalError as error:
        if not isinstance(error.__cause__, errors.LockNotAvailable):
            raise
        return "Another transaction has locked its tables, so its views and triggers could not be compared"
    if names:
        return f"These functions, views or triggers are missing, changed or obsolete: {_join(names)}"
    return None


def _join(names: Iterable[str], limit: int = 5) -> str:
    names = sorted(names)
    text = ", ".join(names[:limit])
    return f"{text} and {len(names) - limit} more" if len(names) > limit else text


def is_migrated(app_label: str, using: str) -> bool:
    """Return True if `using` is the default database and has exactly the migrations of this version of the app.

    `post_migrate` is also sent for other databases, and after migrating backwards.
    """
    connection = connections[using]
    return (
        using == DEFAULT_DB_ALIAS
        and connection.vendor == "postgresql"
        and app_label in _get_migrated_apps(using, _list_applied(using))
    )


def has_table(model_label: str) -> bool:
    """Return True if a model of another app, such as "auth.Group", is installed and its table exists."""
    try:
        model = apps.get_model(model_label)
    except LookupError:
        return False
    return model._meta.db_table in connections[router.db_for_write(model)].introspection.table_names()


def _get_migrated_apps(using: str, applied: Collection[tuple[str, str]]) -> list[str]:
    """Return the apps whose tables fit their definitions. The tables of a newer version do not."""
    migrated = []
    for label in definitions.get_app_labels():
        applied_for_app = {(app_label, name) for app_label, name in applied if app_label == label}
        if not router.allow_migrate(using, label) or _list_migrations(label) != applied_for_app:
            break  # The later apps depend on this one.
        migrated.append(label)
    return migrated


def _list_applied(using: str) -> set[tuple[str, str]]:
    """Return the applied migrations, with each squashed one in place of those that it replaces."""
    applied = set(MigrationRecorder(connections[using]).applied_migrations())
    for squashed, replaced in _load_squashed_migrations().items():
        if replaced <= applied:
            applied = (applied - replaced) | {squashed}
    return applied


def _load_squashed_migrations() -> dict[tuple[str, str], set[tuple[str, str]]]:
    """Map the squashed migration of each of our apps to the migrations of version 0.5.0 that it replaces."""
    return {
        (app_label, name): set(_import_migration(app_label, name).Migration.replaces)
        for app in apps.get_app_configs()
        if app.name.partition(".")[0] in APP_LABELS
        for app_label, name in _list_migrations(app.label)
        if name.startswith("0001_squashed")
    }


def _import_migration(app_label: str, name: str) -> Any:
    return import_module(f"{apps.get_app_config(app_label).name}.migrations.{name}")


def _list_migrations(app_label: str) -> set[tuple[str, str]]:
    # A MigrationLoader would import every migration of the host project, after each of its transactional tests.
    directory = Path(apps.get_app_config(app_label).path, "migrations")
    return {(app_label, module.name) for module in pkgutil.iter_modules([str(directory)])}
