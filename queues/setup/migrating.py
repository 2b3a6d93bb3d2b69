"""Extend Django's `migrate` command for our apps.

`before_migrate` receives the migration plan before it runs, and changes the planned migrations in memory, so that they:

- refuse a database from before the reset of the migrations, or one that already has tables with our names;
- run while the workers are paused (see `pausing`);
- install the definitions (see `definitions`) right after the last migration, and drop them when an app is migrated to
  zero;
- wait only briefly for locks, try again, and explain a failure (`GuardedOperations`).

`describe_drift` and `is_migrated` compare the database with the installed code. A migration is identified by an
`(app_label, name)` pair, as in Django's `MigrationRecorder`.
"""

import weakref
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import ExitStack, nullcontext
from functools import partial
from importlib import import_module
from typing import Any

from django.apps import apps
from django.apps.registry import Apps
from django.conf import settings
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, router, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import Migration, RunPython, SeparateDatabaseAndState
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState
from django.dispatch import Signal
from psycopg import errors

from queues import schema
from queues.db import set_lock_timeout
from queues.routers import CORE_APPS, list_app_labels
from queues.setup import definitions, locks, pausing
from queues.workers import schedule

DRIFT_LOCK_SECONDS = 5
OLD_DATABASE_ADVICE = (
    "Stop the workers, back up the database, and run deploy/upgrade-from-0.6.0.sql with psql. Then migrate again. "
    "See docs/how-to/upgrade.md, which also covers the versions before 0.6.0."
)

before_removal = Signal()
"""Sent when one of our apps is being migrated to zero. The sender is the app's `AppConfig`.

Receivers run in the migration's transaction, before the app's permissions are deleted.
"""

_end_pause: Callable[[], object] | None = None
"""Ends the pause that `before_migrate` has begun."""


def before_migrate(using: str, plan: Sequence[tuple[Migration, bool]], apps: Apps, **_: Any) -> None:
    """Handle `pre_migrate`: check the database, and extend our planned migrations before any of them runs.

    The added operations install the SQL functions and limit lock waits. They are added in memory, as
    django.contrib.contenttypes does with its own, so the migration files need no edits.

    Raises:
        CommandError: The database is from version 0.6.0 or earlier, or has conflicting tables. Or work that is
            running has not ended in time.
    """
    connection = connections[using]
    reject_old_database(using)
    if connection.vendor != "postgresql":
        return
    applied = _list_applied(using)
    labels = [label for label in list_app_labels() if router.allow_migrate(using, label)]
    has_disabled_migrations = any(_is_disabled(label) for label in labels)
    is_first_install = not any(app_label in labels for app_label, _name in applied)
    # A project can disable migrations, as `pytest --no-migrations` does. Our tables still have to come from them.
    if has_disabled_migrations and is_first_install:
        _create_tables(connection, labels, [migration for migration, _is_backwards in plan])
        return
    _reject_reversal_of_host(plan, labels)
    ours = [migration for migration, _is_backwards in plan if migration.app_label in labels]
    if using == DEFAULT_DB_ALIAS and ours:
        if not is_first_install and not all(migration.atomic for migration in ours):
            pausing.wait_for_open_transactions()
        _begin_pause(plan[0][0])
        applied = _list_applied(using)  # Another `migrate` may have run in the meantime.
    remaining = _skip_finished(plan, applied, using)
    try:
        _extend_plan(connection, labels, applied, remaining, apps)
    except BaseException:
        end_pause()
        raise


def _reject_reversal_of_host(plan: Sequence[tuple[Migration, bool]], labels: Collection[str]) -> None:
    """Refuse a rollback that would also unapply the host project's migrations, and so drop its tables or columns.

    `makemigrations` makes a foreign key to one of our models depend on our latest migration.
    """
    backwards = [migration for migration, is_backwards in plan if is_backwards]
    ours = [migration for migration in backwards if migration.app_label in labels]
    of_host = [str(migration) for migration in backwards if migration.app_label not in labels]
    if ours and of_host and not any(migration.initial for migration in ours):
        raise CommandError(
            f"This would also unapply migrations of your project, which depend on ours: {_join(of_host, limit=50)}.\n"
            "Nothing was changed. Make them depend on our 0001_initial, or unapply them yourself. Then migrate again."
        )


def _begin_pause(planned: Migration) -> None:
    """Pause the workers until `end_pause` is called, or until Django has discarded the migration `planned`.

    No signal says that `migrate` has failed, and a caller of `call_command` may keep running afterwards.
    """
    global _end_pause
    end_pause()
    stack = ExitStack()
    stack.enter_context(pausing.pause_work())
    _end_pause = weakref.finalize(planned, stack.close)


def end_pause() -> None:
    """Let the workers resume, if this process has paused them."""
    global _end_pause
    if _end_pause:
        _end_pause()
        _end_pause = None


def _skip_finished(
    plan: Sequence[tuple[Migration, bool]], applied: Collection[tuple[str, str]], using: str
) -> list[tuple[Migration, bool]]:
    """Keep the planned migrations that another `migrate` has already run from running again. Return the others."""

    def delete_record(key: tuple[str, str], *_: object) -> None:  # Django is about to record it a second time.
        MigrationRecorder(connections[using]).record_unapplied(*key)

    remaining = []
    for migration, is_backwards in plan:
        key = (migration.app_label, migration.name)
        if (key in applied) == is_backwards or migration.replaces:
            remaining.append((migration, is_backwards))
        else:
            forget = RunPython(partial(delete_record, key), RunPython.noop)
            migration.operations = [SeparateDatabaseAndState([forget], migration.operations)]
            migration.atomic = True  # type: ignore[misc]
    return remaining


def _extend_plan(
    connection: BaseDatabaseWrapper,
    labels: Sequence[str],
    applied: set[tuple[str, str]],
    plan: Sequence[tuple[Migration, bool]],
    historical_apps: Apps,
) -> None:
    """Add our checks and operations to the planned migrations of the apps in `labels`.

    `plan` has Django's `(migration, is_backwards)` pairs, and `applied` has the migrations that are already applied.
    `historical_apps` has the models as those migrations have left them.
    """
    ours = [(migration, is_backwards) for migration, is_backwards in plan if migration.app_label in labels]
    forwards = [migration for migration, is_backwards in ours if not is_backwards]
    backwards = [migration for migration, is_backwards in ours if is_backwards]

    for migration in forwards:
        if migration.initial:
            _reject_conflicting_tables(connection, migration.app_label, "Use another database or schema.")
    if forwards:
        # A later migration of the host project may send messages, so install the definitions before it. They get their
        # own transactions, so that the locks of our last migration are not held meanwhile.
        planned = {(migration.app_label, migration.name) for migration in forwards}
        migrated = _get_migrated_apps(connection.alias, applied | planned)
        install = partial(definitions.install, connection, migrated)
        after_commit = RunPython(lambda *_: transaction.on_commit(install, using=connection.alias))
        forwards[-1].operations = [*forwards[-1].operations, after_commit]
    for migration in reversed(backwards):  # Each call adds an operation that runs before those of earlier calls.
        if migration.initial:  # Unapplying the initial migration takes the app to zero.
            _plan_removal(connection, historical_apps, first=backwards[0], initial=migration)
    for migration, _is_backwards in ours:
        migration.operations = [GuardedOperations(migration)]


def depend_on_queues(name: str) -> list[tuple[str, str]]:
    """Return the dependencies that place an optional app's migration after the migration `name` of `queues`.

    A project can disable the migrations of the core apps alone. Django would then refuse a dependency on one of them.
    """
    return [] if _is_disabled("queues") else [("queues", name)]


def _is_disabled(app_label: str) -> bool:
    """Return True if MIGRATION_MODULES disables the app's migrations, as `pytest --no-migrations` does."""
    # pytest-django replaces this dictionary with an object that has no get().
    return app_label in settings.MIGRATION_MODULES and settings.MIGRATION_MODULES[app_label] is None


def _create_tables(connection: BaseDatabaseWrapper, app_labels: Sequence[str], plan: Sequence[Migration]) -> None:
    """Create the apps' tables by applying their migrations directly, when the project has disabled migrations.

    Django would otherwise create the tables from the models, which cannot describe partitions or identity columns.
    Because this function runs first, Django finds that the tables exist, and skips them.

    The function refuses a database that already has any of the tables, so it is safe outside tests too.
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
                recorder.record_applied(label, name)
    for migration in plan:
        # If only `deadletters` is disabled, Django still plans the migrations of `queues`. They were applied above, so
        # keep them from changing the database again.
        if migration.app_label in app_labels:
            migration.operations = [SeparateDatabaseAndState(state_operations=migration.operations)]


def is_old_database(using: str = DEFAULT_DB_ALIAS) -> bool:
    """Return True if the database was migrated by version 0.6.0 or earlier, whose migrations have been deleted.

    Such a database has also recorded a `0001_initial`, so Django would take its tables for current ones.
    """
    connection = connections[using]
    # Django also records our migrations in the databases and schemas that a router keeps our tables out of.
    if connection.vendor != "postgresql" or not router.allow_migrate(using, "queues"):
        return False
    applied = _list_applied(using)
    if ("queues", "0002_functions") in applied:
        return True
    if ("queues", "0001_initial") not in applied:
        return False
    # An interrupted `migrate` or `migrate --prune` can leave only that record. The tables then tell the versions apart.
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT to_regclass('wh_inbox') IS NOT NULL AND NOT EXISTS ("
            "SELECT FROM pg_attribute WHERE attrelid = to_regclass('delivery_log') AND attname = 'message_type')"
        )
        return bool(cursor.fetchone()[0])


def reject_old_database(using: str = DEFAULT_DB_ALIAS) -> None:
    """Raise `CommandError` if the database was migrated by version 0.6.0 or earlier."""
    if is_old_database(using):
        raise CommandError(
            f"Database '{connections[using].settings_dict['NAME']}' is from Deadletters 0.6.0 or earlier. "
            f"Nothing was changed. {OLD_DATABASE_ADVICE}"
        )


def reject_newer_database() -> None:
    """Raise `CommandError` if the default database has migrations of our apps that this version lacks."""
    labels = list_app_labels()
    unknown = {
        (app_label, name)
        for app_label, name in _list_applied(DEFAULT_DB_ALIAS)
        if app_label in labels and (app_label, name) not in _list_migrations(app_label)
    }
    if unknown:
        raise CommandError(
            f"The database was migrated by a newer version of Deadletters ({_join(map('.'.join, unknown))}). "
            "Nothing was changed. Install that version, or use it to roll back (see docs/how-to/upgrade.md)."
        )


def _reject_conflicting_tables(connection: BaseDatabaseWrapper, app_label: str, remedy: str) -> None:
    tables = {model._meta.db_table for model in apps.get_app_config(app_label).get_models()}
    if conflicts := tables.intersection(connection.introspection.table_names(include_views=True)):
        raise CommandError(
            f"Database {connection.settings_dict['NAME']!r} already has tables that Deadletters needs to create: "
            f"{', '.join(sorted(conflicts))}. They may belong to another messaging library, such as Whizbang. "
            f"Nothing was changed. {remedy}"
        )


def _plan_removal(
    connection: BaseDatabaseWrapper, historical_apps: Apps, *, first: Migration, initial: Migration
) -> None:
    """Add clean-up operations to a plan that takes the app of the migration `initial` back to zero.

    - Before `first`, the first of our migrations to be unapplied: drop the app's SQL functions, views and triggers.
      Django can unapply a later migration of `queues` while the apps that use its functions are still installed. So
      all apps lose their definitions at this one point, in the order of their dependencies.
    - After `initial` is unapplied: delete the app's rows in other apps' tables, such as its permissions. This applies
      only to the default database.
    """
    label = initial.app_label
    # Use the historical models, because the database may have the tables of an earlier version.
    tables = [model._meta.db_table for model in historical_apps.get_app_config(label).get_models()]

    def uninstall(*_: Any) -> None:
        # If objects of the host project depend on the tables, refuse now, before the app is half removed.
        _refuse_to_drop(definitions.find_host_dependents(connection, definitions.list_names(connection, tables)))
        locks.run_with_retries(connection, f"Removing {label}", partial(definitions.uninstall, connection, label))

    def delete(*_: Any) -> None:
        # Django deletes the record only afterwards. Until then, signal receivers would take the app for migrated, and
        # query its dropped tables.
        MigrationRecorder(connection).record_unapplied(label, initial.name)
        _delete_related_rows(label)

    # Django unapplies operations in reverse order. So `uninstall` is appended to run first, and `delete` is prepended
    # to run last.
    first.operations = [*first.operations, RunPython(RunPython.noop, uninstall)]
    if connection.alias == DEFAULT_DB_ALIAS:
        initial.operations = [RunPython(RunPython.noop, delete), *initial.operations]


def _delete_related_rows(app_label: str) -> None:
    """Delete the Celery beat entries, auth groups, content types and permissions of an app that is being removed."""
    before_removal.send(apps.get_app_config(app_label))  # A receiver deletes the auth groups.
    if has_table("django_celery_beat.PeriodicTask"):
        schedule.delete_database_entries(app_label)
    if has_table("contenttypes.ContentType"):
        content_types = apps.get_model("contenttypes.ContentType").objects
        content_types.filter(app_label=app_label).delete()  # Cascades to the permissions.
        content_types.clear_cache()


def guard(migration: Migration) -> None:
    """Wrap a migration's operations in `GuardedOperations`, which adds a lock timeout and explains failures.

    A migration that is already wrapped is left unchanged. So is one that is not atomic, which may be unsafe to repeat.
    """
    if migration.atomic and not any(isinstance(operation, GuardedOperations) for operation in migration.operations):
        migration.operations = [GuardedOperations(migration)]


class GuardedOperations(SeparateDatabaseAndState):
    """Runs the operations of a migration with `locks.run_with_retries`, and protects the host project's objects."""

    def __init__(self, migration: Migration) -> None:
        # The base class serves only as a container: the same operations change the database and the state.
        super().__init__(migration.operations, migration.operations)
        self.action = f"The migration {migration}"
        self.is_atomic = migration.atomic

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        run = partial(super().database_forwards, app_label, from_state=from_state, to_state=to_state)
        self._run_guarded(schema_editor.connection, from_state, run)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        run = partial(super().database_backwards, app_label, from_state=from_state, to_state=to_state)
        self._run_guarded(schema_editor.connection, from_state, run)

    def _run_guarded(
        self, connection: BaseDatabaseWrapper, state: ProjectState, run: Callable[[BaseDatabaseSchemaEditor], None]
    ) -> None:
        """Call `run` until it gets its locks, and raise `CommandError` if it drops a host project's object.

        Django drops tables and columns with CASCADE, which would silently drop the views and foreign keys that the host
        project has built on them.
        """

        def attempt() -> None:
            names = definitions.list_names(connection, _list_tables(state, list_app_labels()))
            dependents = definitions.find_host_dependents(connection, names)
            # A schema editor defers some statements, such as the indexes of a new table, until it exits. If Django's
            # editor has deferred any, Django commits first and records the migration afterwards. An interruption in
            # between would leave tables without a record. A nested editor runs those statements itself.
            with connection.schema_editor(atomic=self.is_atomic) as editor:
                run(editor)
            if dependents:  # Any that are missing now have just been dropped.
                _refuse_to_drop(dependents - definitions.find_host_dependents(connection, names))

        try:
            locks.run_with_retries(connection, self.action, attempt, is_atomic=self.is_atomic)
        except BaseException:
            end_pause()
            raise


def _list_tables(state: ProjectState, app_labels: Collection[str]) -> list[str]:
    return [
        model.options.get("db_table", f"{app_label}_{model_name}")
        for (app_label, model_name), model in state.models.items()
        if app_label in app_labels
    ]


def _refuse_to_drop(objects: Collection[str]) -> None:
    if objects:
        problem = f"The migration was rolled back, because it would drop {_join(objects, limit=50)}."
        raise CommandError(f"{problem}\n{locks.DEPENDENTS_ADVICE}. Then migrate again.")


def update_definitions(using: str) -> None:
    """Bring the SQL functions, views and triggers of the fully migrated apps up to date.

    They can differ although no migration was planned: after an interrupted `migrate`, a rollback or a manual edit.
    """
    connection = connections[using]
    if connection.vendor != "postgresql":
        return

    def find_drift() -> list[str]:
        migrated = _get_migrated_apps(using, _list_applied(using))
        return definitions.find_drift(connection, migrated) if migrated else []

    if locks.run_with_retries(connection, "Comparing the SQL functions", find_drift):
        with pausing.pause_work() if using == DEFAULT_DB_ALIAS and not _end_pause else nullcontext():
            # List the apps again, because a later release may have migrated them while this process waited.
            definitions.install(connection, _get_migrated_apps(using, _list_applied(using)))


def describe_drift() -> str | None:
    """Return how the default database differs from the one that `migrate` would create, or None if it does not."""
    connection = connections[DEFAULT_DB_ALIAS]
    labels = list_app_labels()
    applied = {(app_label, name) for app_label, name in _list_applied(DEFAULT_DB_ALIAS) if app_label in labels}
    known = {key for label in labels for key in _list_migrations(label)}
    if unknown := applied - known:
        return f"It was migrated by another version: {_join(map('.'.join, unknown))}"
    if pending := known - applied:
        return f"These migrations are not applied: {_join(map('.'.join, pending))}"
    try:
        with transaction.atomic():
            set_lock_timeout(DRIFT_LOCK_SECONDS)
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
    """Return True if the app is fully migrated in the database `using`, with no pending or unknown migrations.

    Only the default database can count as migrated, and only if it is PostgreSQL.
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
    """Return our apps whose `applied` migrations are exactly those of the installed code.

    Only these apps have the tables that their SQL functions expect. An app is left out if a migration is pending, or if
    a newer version has migrated it. The apps that depend on it are then left out too.
    """
    migrated = []
    for label in list_app_labels():
        applied_for_app = {(app_label, name) for app_label, name in applied if app_label == label}
        if router.allow_migrate(using, label) and _list_migrations(label) == applied_for_app:
            migrated.append(label)
        elif label in CORE_APPS:
            break  # The later apps depend on this one.
    return migrated


def _list_applied(using: str) -> set[tuple[str, str]]:
    return set(MigrationRecorder(connections[using]).applied_migrations())


def _import_migration(app_label: str, name: str) -> Any:
    return import_module(f"{apps.get_app_config(app_label).name}.migrations.{name}")


def _list_migrations(app_label: str) -> set[tuple[str, str]]:
    """Return the `(app_label, name)` of each migration file that the installed app has."""
    return {(app_label, name) for name in schema.list_migrations(app_label)}
