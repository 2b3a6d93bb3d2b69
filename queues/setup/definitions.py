"""Keep the functions, views and triggers in the database equal to their definitions in the `.sql` files.

Migrations change only tables. After the last migration, `migrate` calls `install`, which replaces each object whose
definition (its CREATE statement) has changed.

To detect changes, `install` gives each object a PostgreSQL comment like this one:

    Installed by migrate for the app queues: <digest of the definition> <major version>:<digest of the printed object>

- The first digest reveals a change to the `.sql` file.
- The second is a digest of the object as PostgreSQL prints it, for example with `pg_get_functiondef`. It reveals a
  manual `CREATE OR REPLACE`, which keeps the comment.
- The prefix marks the object as ours. `install` drops an object that has the prefix but no longer has a definition. It
  never drops the objects of the host project.
"""

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache, partial
from typing import NamedTuple

from django.apps import apps
from django.db import ProgrammingError, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper
from psycopg import errors

from queues.db import as_dict, read_rows
from queues.routers import CORE_APPS, list_app_labels
from queues.setup import locks

# Matches `CREATE FUNCTION f(a text) RETURNS text LANGUAGE sql AS $$ SELECT a $$;`. The `header` is everything between
# the name and ` AS $$`. A view or trigger has no `body`, so its `header` is the whole rest of the statement.
_STATEMENT = re.compile(
    r"CREATE (?P<kind>FUNCTION|VIEW|TRIGGER) (?P<name>\w+)(?P<header>[^;]*?)(?:\sAS \$\$(?P<body>.*)\$\$)?;", re.DOTALL
)
_COMMENT_PREFIX = "Installed by migrate for the app"
# Lists the functions, views and triggers of a schema: those with the given name, or all of them if the name is empty.
# `digest` is computed only for objects that have our comment or the given name.
# A trigger counts as enabled if it fires in normal sessions: `tgenabled` is 'O' (origin) or 'A' (always).
_INSTALLED_SQL = """
SELECT kind, name, identity, coalesce(comment, '') AS comment, body, is_enabled,
       -- Printing a view or trigger locks its tables, so leave the host's alone.
       CASE WHEN starts_with(comment, %(prefix)s) OR name = %(name)s THEN left(md5(CASE kind
            WHEN 'FUNCTION' THEN pg_get_functiondef(oid) WHEN 'VIEW' THEN pg_get_viewdef(oid)
            ELSE pg_get_triggerdef(oid) END), 16) END AS digest
  FROM (SELECT 'FUNCTION', oid, proname, oid::regprocedure::text, obj_description(oid, 'pg_proc'), prosrc, true
          FROM pg_proc WHERE pronamespace = %(schema)s::regnamespace AND prokind = 'f'
        UNION ALL
        SELECT 'VIEW', oid, relname, oid::regclass::text, obj_description(oid, 'pg_class'), NULL, true
          FROM pg_class WHERE relnamespace = %(schema)s::regnamespace AND relkind = 'v'
        UNION ALL
        SELECT 'TRIGGER', t.oid, t.tgname, quote_ident(t.tgname) || ' ON ' || t.tgrelid::regclass,
               obj_description(t.oid, 'pg_trigger'), NULL, t.tgenabled IN ('O', 'A')
          FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid
         WHERE c.relnamespace = %(schema)s::regnamespace AND NOT t.tgisinternal
       ) installed(kind, oid, name, identity, comment, body, is_enabled)
 WHERE %(name)s IN (name, '')
"""
# Describes the host project's objects that depend on our tables and views. `names` has the names of our objects.
# The three SELECTs find: (1) views, (2) foreign keys, (3) row security policies, functions and triggers.
# PostgreSQL records a view's dependencies on its rule in `pg_rewrite`. `deptype = 'n'` is a normal dependency, which
# only CASCADE would drop. `TABLE ours` is short for `SELECT * FROM ours`.
_DEPENDENTS_SQL = """
WITH ours AS (SELECT oid FROM pg_class WHERE relnamespace = %(schema)s::regnamespace AND relname = ANY (%(names)s))
SELECT pg_describe_object('pg_class'::regclass, r.ev_class, 0)
  FROM pg_depend d JOIN pg_rewrite r ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid
 WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid IN (TABLE ours) AND r.ev_class NOT IN (TABLE ours)
UNION
SELECT pg_describe_object('pg_constraint'::regclass, oid, 0) FROM pg_constraint
 WHERE confrelid IN (TABLE ours) AND conrelid NOT IN (TABLE ours)
UNION
SELECT pg_describe_object(d.classid, d.objid, 0) FROM pg_depend d
 WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid IN (TABLE ours) AND d.deptype = 'n'
   AND (d.classid IN ('pg_policy'::regclass, 'pg_proc'::regclass) OR d.classid = 'pg_trigger'::regclass
        AND d.objid IN (SELECT oid FROM pg_trigger WHERE tgname <> ALL (%(names)s)))
"""

_renderers: dict[str, Callable[[], str]] = {}


class Installed(NamedTuple):
    """A function, view or trigger that exists in the database.

    Attributes:
        kind: "FUNCTION", "VIEW" or "TRIGGER".
        identity: The object as a DROP statement names it, such as `f(text)` or `my_trigger ON my_table`.
        comment: The object's PostgreSQL comment, or an empty string.
        body: The body of a function, or None for a view or trigger.
        is_enabled: False for a disabled trigger.
        printed: A fingerprint of the object's current SQL, as "<major version of the server>:<digest>". The digest is
            of the text from `pg_get_functiondef`, or from its equivalent for a view or trigger.
    """

    kind: str
    name: str
    identity: str
    comment: str
    body: str | None
    is_enabled: bool
    printed: str

    @property
    def app_label(self) -> str | None:
        """The app that has installed the object, or None if its comment names none."""
        match = re.match(rf"{_COMMENT_PREFIX} (\w+)", self.comment)
        return match[1] if match else None

    @property
    def table(self) -> str | None:
        """The table of a trigger, or None for a function or view."""
        return self.identity.rpartition(" ON ")[2] if self.kind == "TRIGGER" else None


class Definition(NamedTuple):
    """The CREATE statement of a function, view or trigger, parsed from a `.sql` file.

    Attributes:
        header: The text after the name. For a function, it ends before the body.
        body: The text between the `$$` quotes of a function, or None for a view or trigger.
    """

    app_label: str
    kind: str
    name: str
    header: str
    body: str | None

    @property
    def table(self) -> str | None:
        """The table of a trigger, or None for a function or view."""
        return re.findall(r"\sON\s+(\w+)", self.header)[0] if self.kind == "TRIGGER" else None

    @property
    def sql(self) -> str:
        body = "" if self.body is None else f" AS $${self.body}$$"
        return f"CREATE OR REPLACE {self.kind} {self.name}{self.header}{body}"

    @property
    def comment(self) -> str:
        """The start of the PostgreSQL comment for the installed object. It has the app and a digest of `sql`."""
        return f"{_COMMENT_PREFIX} {self.app_label}: {hashlib.sha256(self.sql.encode()).hexdigest()[:16]}"

    def is_up_to_date(self, objects: Iterable[Installed]) -> bool:
        """Return True if this definition is installed as one of `objects`, and that object is enabled and unedited."""
        expected = (self.comment, self.body, True)
        for installed in objects:
            # `printed` is the fingerprint that was saved at installation, and `installed.printed` is the current one.
            comment, _, printed = installed.comment.rpartition(" ")
            if (comment, installed.body, installed.is_enabled) == expected:
                # A different digest means a manual edit. But after pg_upgrade, the new major version may print the same
                # object differently, so the digests cannot be compared.
                is_same_major_version = printed.split(":")[0] == installed.printed.split(":")[0]
                return printed == installed.printed or not is_same_major_version
        return False


def register(app_label: str, render: Callable[[], str]) -> None:
    """Have `migrate` install an app's definitions.

    Args:
        app_label: The app. Its definitions may use those of the core apps. A definition with the same name as one of
            theirs replaces it, for as long as the app is migrated.
        render: Returns CREATE FUNCTION, CREATE VIEW and CREATE TRIGGER statements in dependency order. Each starts in
            the first column. Function bodies are quoted with `$$`, and functions cannot be overloaded.
    """
    _renderers[app_label] = render
    _load_all.cache_clear()


def find_drift(connection: BaseDatabaseWrapper, app_labels: Sequence[str]) -> list[str]:
    """Return the names of the objects that `install` would create, replace or drop."""
    with _open_schema(connection) as (cursor, schema):
        definitions, owned = _read(cursor, schema, app_labels)
    changed = {definition.name for definition in definitions if not definition.is_up_to_date(owned)}
    return sorted(changed | {installed.name for installed in _find_obsolete(owned, definitions)})


def list_missing_apps(connection: BaseDatabaseWrapper) -> list[str]:
    """Return the labels of the optional apps that have objects in the database, but are not installed."""
    with _open_schema(connection) as (cursor, schema):
        labels = {installed.app_label for installed in _list_installed(cursor, schema) if installed.app_label}
    return sorted(labels - {*CORE_APPS, *list_app_labels()})


def install(connection: BaseDatabaseWrapper, app_labels: Sequence[str]) -> None:
    """Create, replace and drop objects until the database matches the apps' definitions.

    Unchanged objects are left alone. A changed object is replaced in place where possible, which keeps its privileges.

    The functions and views change together, in one transaction that blocks no sender. Changing a trigger locks its
    table, so the triggers of each table get a short transaction of their own. Obsolete functions and views go last.

    Raises:
        CommandError: A statement failed, for example because a view of the host project uses an obsolete function.
    """

    def run_step[T](step: Callable[[CursorWrapper, str], T]) -> T:
        def attempt() -> T:
            with _open_schema(connection) as (cursor, schema):
                return step(cursor, schema)

        return locks.run_with_retries(connection, "Replacing the SQL functions", attempt)

    definitions, owned = run_step(partial(_read, app_labels=app_labels))
    owned = run_step(partial(_update, table=None, definitions=definitions, owned=owned))
    stale = [each for each in definitions if each.table and not each.is_up_to_date(owned)]
    for table in sorted({each.table for each in stale + _find_obsolete(owned, definitions) if each.table}):
        owned = run_step(partial(_update, table=table, definitions=definitions, owned=owned))
    run_step(lambda cursor, _schema: _drop(cursor, _find_obsolete(owned, definitions), definitions))


def _update(
    cursor: CursorWrapper, schema: str, *, table: str | None, definitions: list[Definition], owned: list[Installed]
) -> list[Installed]:
    """Update the triggers of `table` or, for None, the functions and views. Return what is left of `owned`."""
    dropped: list[Installed] = []
    for definition in definitions:
        # A trigger that had to be dropped for the sake of a function must be back before the transaction ends.
        was_dropped = any(installed.name == definition.name for installed in dropped)
        if was_dropped or (definition.table == table and not definition.is_up_to_date(owned)):
            dropped += _replace(cursor, schema, definition, definitions, owned)
            owned = [installed for installed in owned if installed not in dropped]
    obsolete = [installed for installed in _find_obsolete(owned, definitions) if table and installed.table == table]
    _drop(cursor, obsolete, definitions)
    return [installed for installed in owned if installed not in obsolete]


def uninstall(connection: BaseDatabaseWrapper, app_label: str) -> None:
    """Drop all of an app's functions, views and triggers, and restore the definitions that they had replaced."""
    with _open_schema(connection) as (cursor, schema):
        definitions, owned = _read(cursor, schema, [app_label])
        _drop(cursor, owned, definitions)
        if app_label not in CORE_APPS:
            install(connection, CORE_APPS)


def list_names(connection: BaseDatabaseWrapper, tables: Iterable[str]) -> list[str]:
    """Return `tables` and the names of our installed functions, views and triggers. This reads every definition."""
    with _open_schema(connection) as (cursor, schema):
        _definitions, owned = _read(cursor, schema, list_app_labels())
    return [*tables, *(installed.name for installed in owned)]


def find_host_dependents(connection: BaseDatabaseWrapper, names: list[str]) -> set[str]:
    """Return descriptions of the host project's database objects that depend on ours, whose `names` are given.

    The objects can be views, foreign keys, functions, row security policies and triggers.
    """
    with _open_schema(connection) as (cursor, schema):
        cursor.execute(_DEPENDENTS_SQL, {"schema": schema, "names": names})
        return {description for (description,) in cursor.fetchall()}


def _replace(
    cursor: CursorWrapper, schema: str, definition: Definition, definitions: list[Definition], owned: list[Installed]
) -> list[Installed]:
    """Create or replace the object of `definition`, and write its comment.

    Args:
        cursor: A cursor from `_open_schema`.
        schema: The quoted name of the schema.
        definition: The definition to install.
        definitions: All definitions, in dependency order.
        owned: The objects that our apps have installed.

    Returns:
        The objects of `owned` that had to be dropped.
    """
    dropped = []
    old_identities = {installed.identity for installed in _list_installed(cursor, schema, definition.name)}
    try:
        with transaction.atomic(using=cursor.db.alias):
            cursor.execute(definition.sql)
    except ProgrammingError as error:
        # PostgreSQL cannot change a function's result or argument names in place, or remove a column from a view.
        if not isinstance(error.__cause__, errors.InvalidFunctionDefinition | errors.InvalidTableDefinition):
            raise
        # So drop the object first. Our objects that use it must be dropped too, and `install` recreates them later in
        # its loop. A dependent is a definition whose `header` contains this object's name.
        dependents = [candidate for candidate in definitions if re.search(rf"\b{definition.name}\b", candidate.header)]
        names = {definition.name, *(dependent.name for dependent in dependents)}
        dropped = [installed for installed in owned if installed.name in names]
        _drop(cursor, dropped, definitions)
        cursor.execute(definition.sql)

    # If a function's argument types or a trigger's table have changed, CREATE OR REPLACE has added a second object with
    # the same name. Pick the object that was just written, to give it the comment. Prefer an object that did not exist
    # before, and then one that has this definition's body.
    same_name = _list_installed(cursor, schema, definition.name)
    variants = [installed for installed in same_name if installed.kind == definition.kind]
    new = max(variants, key=lambda variant: (variant.identity not in old_identities, variant.body == definition.body))
    cursor.execute(f"COMMENT ON {new.kind} {new.identity} IS '{definition.comment} {new.printed}'")
    # Drop the old object if it still exists beside the new one.
    outdated_identities = {variant.identity for variant in variants} - {new.identity}
    replaced = [installed for installed in owned if installed.identity in outdated_identities]
    _drop(cursor, replaced, definitions)
    return dropped + replaced


def _drop(cursor: CursorWrapper, objects: list[Installed], definitions: list[Definition]) -> None:
    """Drop objects in reverse dependency order.

    There is no CASCADE, so the statement fails if an object of the host project depends on one of them.
    """
    positions = {definition.name: position for position, definition in enumerate(definitions)}

    def get_drop_order(installed: Installed) -> tuple[bool, int, str]:
        # Triggers go first. Then come the objects without a definition, and then the rest from last to first.
        position = positions.get(installed.name, len(positions))
        return installed.kind != "TRIGGER", -position, installed.kind

    for installed in sorted(objects, key=get_drop_order):
        cursor.execute(f"DROP {installed.kind} {installed.identity}")


def _find_obsolete(owned: list[Installed], definitions: list[Definition]) -> list[Installed]:
    defined = {(definition.kind, definition.name) for definition in definitions}
    return [installed for installed in owned if (installed.kind, installed.name) not in defined]


def _read(cursor: CursorWrapper, schema: str, app_labels: Sequence[str]) -> tuple[list[Definition], list[Installed]]:
    """Return the definitions of the apps in `app_labels`, and the objects in the database that belong to those apps."""
    objects = _list_installed(cursor, schema)
    # Projects that share a database can have different apps. Leave alone what an app of another project has redefined.
    foreign_names = {installed.name for installed in objects if installed.app_label not in [None, *app_labels]}
    definitions = [definition for definition in _load(schema, app_labels) if definition.name not in foreign_names]
    commented = [installed for installed in objects if installed.app_label in app_labels]
    # Our objects are normally recognized by their comment. An object loses it if it is recreated by hand, or restored
    # without comments. Such an object is recognized by its name.
    uncommented_names = {definition.name for definition in definitions} - {installed.name for installed in commented}
    return definitions, commented + [installed for installed in objects if installed.name in uncommented_names]


def _list_installed(cursor: CursorWrapper, schema: str, name: str = "") -> list[Installed]:
    """Return the schema's functions, views and triggers, including the host project's. Pass `name` to filter them."""
    cursor.execute(_INSTALLED_SQL, {"schema": schema, "name": name, "prefix": _COMMENT_PREFIX})
    major_version = cursor.db.get_database_version()[0]
    return [
        Installed(**as_dict(row, without="digest"), printed=f"{major_version}:{row.digest}")
        for row in read_rows(cursor)
    ]


@contextmanager
def _open_schema(connection: BaseDatabaseWrapper) -> Iterator[tuple[CursorWrapper, str]]:
    """Start a transaction whose search_path is our schema. Yield a cursor and the schema's quoted name.

    Our schema is the one that has the table `wh_inbox`. If that table does not exist, it is the current schema.
    """
    with transaction.atomic(using=connection.alias), connection.cursor() as cursor:
        cursor.execute(
            "SELECT current_setting('search_path'), coalesce("
            "(SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('wh_inbox')),"
            " quote_ident(current_schema()))"
        )
        search_path, schema = cursor.fetchone()
        cursor.execute("SELECT set_config('search_path', %s, true)", [schema])
        yield cursor, schema
        cursor.execute("SELECT set_config('search_path', %s, true)", [search_path])  # For an outer transaction.


def _load(schema: str, app_labels: Sequence[str]) -> list[Definition]:
    """Return the apps' definitions in dependency order. A redefinition takes the place of the original."""
    of_apps = [definition for definition in _load_all(schema) if definition.app_label in app_labels]
    return list({(definition.kind, definition.name): definition for definition in of_apps}.values())


@cache
def _load_all(schema: str) -> list[Definition]:
    """Render and parse the definitions of all registered apps, for installation in `schema`."""
    labels = [label for label in list_app_labels() if label in _renderers]
    definitions = [definition for label in labels for definition in parse(label, _renderers[label]())]
    tables = {model._meta.db_table for label in _renderers for model in apps.get_app_config(label).get_models()}
    names = tables | {definition.name for definition in definitions}
    return [_bind_to_schema(definition, schema, names) for definition in definitions]


def parse(app_label: str, sql: str) -> list[Definition]:
    """Split SQL into definitions, without the comments between them.

    Raises:
        ValueError: The SQL contains a statement of another kind.
    """
    definitions = []
    sql = re.sub(r"^--.*\n", "", sql, flags=re.MULTILINE)
    parts = re.split(r"^(?=CREATE )", sql, flags=re.MULTILINE)
    statements = [part.strip() for part in parts if part.strip()]
    for statement in statements:
        match = _STATEMENT.fullmatch(statement)
        # A function must have a `$$` body, and a view or trigger must not.
        if match is None or (match["kind"] == "FUNCTION") != (match["body"] is not None):
            raise ValueError(f"Expected one function, view or trigger. Use a migration for anything else:\n{statement}")
        definitions.append(Definition(app_label=app_label, **match.groupdict()))
    return definitions


def _bind_to_schema(definition: Definition, schema: str, names: Collection[str]) -> Definition:
    """Return `definition`, changed so that the function finds our objects in `schema` under any search_path.

    `names` are the names of our tables, views and functions. The definition of a view or trigger is returned unchanged,
    because PostgreSQL resolves the names in it once, at creation.
    """
    if definition.body is None:
        return definition
    if re.search(r"LANGUAGE sql (STABLE|IMMUTABLE)", definition.header) and "SET " not in definition.header:
        # The planner can inline such a function, but `SET search_path` would prevent that. Qualify the names instead.
        # For example, `FROM wh_inbox` becomes `FROM public.wh_inbox`. A word after a dot or a quote is left alone.
        body = re.sub(
            r"(?<![\w.'])\w+", lambda word: f"{schema}.{word[0]}" if word[0] in names else word[0], definition.body
        )
        return definition._replace(body=body)
    # Any other function gets its own search_path.
    return definition._replace(header=f"{definition.header} SET search_path = {schema}, pg_temp")
