"""Helpers for raw SQL on the default database, and for setting up connections to it.

`execute` and the `fetch_*` functions run SQL that the ORM cannot express. The other main subject is connections. They
get a connect timeout and TCP keepalives, so that the client and the server each notice when the other has vanished.
"""

from collections import namedtuple
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import Any
from uuid import UUID
from weakref import WeakSet

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connection, connections, transaction
from django.db.backends.utils import CursorWrapper

from deadletters.common.connections import KEEPALIVES, get_database_options

Params = Sequence[Any] | Mapping[str, Any] | None
Row = Any
"""A named tuple whose fields are the columns of a query."""

# Takes an array of setting names and an array of values, and sets them for the session. `pg_settings.source` says where
# the current value came from, so the WHERE clause skips settings that were chosen for this database, role or client.
_SET_KEEPALIVES = """
SELECT set_config(name, value, false)
  FROM unnest(%s::text[], %s::text[]) AS wanted (name, value) JOIN pg_settings USING (name)
 WHERE source NOT IN ('database', 'user', 'database user', 'client', 'session')
"""
_prepared_sessions: WeakSet[Any] = WeakSet()
"""The psycopg connections that `on_connection_created` has already configured."""


def require_postgresql() -> None:
    """Raise `ImproperlyConfigured` unless the default database is PostgreSQL. A project's tests may use SQLite."""
    if connection.vendor != "postgresql":
        raise ImproperlyConfigured(
            f"The queues need PostgreSQL, but the default database is {connection.display_name}. Use PostgreSQL in "
            'DATABASES["default"]. In a test, you can instead mock this call, and run handlers with testing.run().'
        )


@contextmanager
def roll_back_on_error() -> Iterator[None]:
    """Make a database error roll the caller's transaction back even if the caller catches it, as `Model.save` does.

    Otherwise the caller's rows could commit without their message, or Django could take the COMMIT of an aborted
    transaction for a success, and run the on_commit() callbacks.
    """
    try:
        yield
    except DatabaseError:
        if connection.in_atomic_block:
            transaction.set_rollback(True)
        raise


def _open_cursor() -> CursorWrapper:
    require_postgresql()
    return connection.cursor()


def execute(sql: str, params: Params = None) -> int:
    """Execute a statement and return the number of rows that it affected."""
    with _open_cursor() as cursor:
        cursor.execute(sql, params)
        return int(cursor.rowcount)


def fetch_all(sql: str, params: Params = None) -> list[Row]:
    """Execute a query and return its rows as named tuples. See `read_rows`."""
    with _open_cursor() as cursor:
        cursor.execute(sql, params)
        return read_rows(cursor)


def read_rows(cursor: CursorWrapper) -> list[Row]:
    """Return the rows of an executed query as named tuples, which cannot be pickled.

    A column whose name is repeated, or is not a valid field name, is named after its position, such as `_1`.
    """
    rows = cursor.fetchall()
    if not rows:
        return []
    row_class = _get_row_class(tuple(column.name for column in cursor.description))
    return list(map(row_class._make, rows))


@lru_cache(maxsize=512)
def _get_row_class(columns: tuple[str, ...]) -> Any:
    return namedtuple("Row", columns, rename=True)


def as_dict(row: Row, *, without: str) -> dict[str, Any]:
    """Return a row's values by column name, leaving out the column that `without` names."""
    values: dict[str, Any] = row._asdict()
    del values[without]
    return values


def fetch_value(sql: str, params: Params = None) -> Any:
    """Execute a query and return the first column of its first row, or None if there is no row."""
    with _open_cursor() as cursor:
        cursor.execute(sql, params)
        row = cursor.fetchone()
    return row[0] if row else None


def fetch_distinct(table: str, expression: str, *, where: str, limit: int, **params: Any) -> list[Any]:
    """Return the smallest distinct values of an indexed expression, in ascending order.

    This is a skip scan: it makes one index lookup for each value, whereas SELECT DISTINCT would read every row.
    `table`, `expression` and `where` are inserted into the SQL unescaped, so they must never contain user input.

    Args:
        table: The table to read.
        expression: A column or an expression that has an index.
        where: An SQL condition on the rows, which may have placeholders such as `%(name)s`.
        limit: The maximum number of values.
        params: The values of those placeholders.
    """
    sql = f"""
        WITH RECURSIVE scan (value) AS (
            (SELECT {expression} FROM {table} WHERE {where} ORDER BY 1 LIMIT 1)
            UNION ALL
            SELECT (SELECT {expression} FROM {table} WHERE {expression} > scan.value AND {where} ORDER BY 1 LIMIT 1)
              FROM scan WHERE scan.value IS NOT NULL
        )
        SELECT value FROM scan WHERE value IS NOT NULL LIMIT {limit}
    """  # noqa: S608 - callers pass constants
    return [value for (value,) in fetch_all(sql, params)]


def set_lock_timeout(seconds: float) -> None:
    """Set PostgreSQL's `lock_timeout`, the longest wait for any one lock, for the rest of the transaction."""
    execute("SELECT set_config('lock_timeout', %s, true)", [f"{seconds}s"])


def uuid_array(ids: Iterable[UUID]) -> str:
    """Format UUIDs as an array literal, which is cheaper than having psycopg adapt each element of a list."""
    return "{" + ",".join(value.hex for value in ids) + "}"


def create_connection() -> Any:
    """Return a new, unopened connection to the default database, with default timeouts and TCP keepalives added."""
    new_connection = connections.create_connection(DEFAULT_DB_ALIAS).copy()
    new_connection.settings_dict["OPTIONS"].update(get_missing_options(new_connection.settings_dict))
    return new_connection


def get_missing_options(database: Mapping[str, Any]) -> dict[str, Any]:
    """Return the default connection options, such as timeouts and TCP keepalives, that are missing from `database`.

    `database` is an entry of Django's DATABASES setting. Options that its OPTIONS already set are left out.
    """
    defaults = get_database_options(str(database["HOST"] or database["OPTIONS"].get("host", "")))
    return {name: value for name, value in defaults.items() if name not in database["OPTIONS"]}


def use_unpooled_connection() -> Any:
    """Give the current thread a new default connection that bypasses Django's connection pool, and return it.

    The connection is not open yet. Without the pool, the thread never has to wait for a free connection. Also, closing
    it really closes the socket, so a process that is forked afterwards does not inherit an open connection.
    """
    unpooled = create_connection()
    connections[DEFAULT_DB_ALIAS] = unpooled
    unpooled.settings_dict["OPTIONS"].pop("pool", None)
    return unpooled


def set_server_keepalives(session: Any, options: Mapping[str, Any]) -> None:
    """Make the PostgreSQL server use TCP keepalives on a connection, so that it frees the locks of a vanished client.

    Values that are already configured for the database, the role or the session are kept. The values are set with a
    query, because PgBouncer refuses them as startup options.

    Args:
        session: An open psycopg connection.
        options: The client's libpq options. The server gets the same keepalive values.
    """
    # libpq's option "keepalives_idle" is called "tcp_keepalives_idle" on the server. "tcp_user_timeout" keeps its name.
    settings = {"tcp_" + name.removeprefix("tcp_"): str(options[name]) for name in KEEPALIVES if name in options}
    # libpq's option keepalives=0 turns keepalives off, so leave the server's settings alone too.
    if not settings or str(options.get("keepalives")) == "0":
        return
    is_unix_socket = session.info.host.startswith("/")
    if not is_unix_socket:
        session.execute(_SET_KEEPALIVES, [list(settings), list(settings.values())])
        session.commit()


def on_connection_created(connection: Any, **_: Any) -> None:
    """Set the server's TCP keepalives on a new connection to the default database.

    Django also sends `connection_created` whenever it takes a connection from its pool, so connections that are
    already configured are skipped.
    """
    is_default = connection.alias == DEFAULT_DB_ALIAS and connection.vendor == "postgresql"
    if is_default and connection.connection not in _prepared_sessions:
        set_server_keepalives(connection.connection, connection.settings_dict["OPTIONS"])
        _prepared_sessions.add(connection.connection)
