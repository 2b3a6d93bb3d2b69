"""Connect to the default database, and run SQL that the ORM cannot express."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any
from uuid import UUID

from django.db import DEFAULT_DB_ALIAS, connection, connections

CONNECT_TIMEOUT_SECONDS = 10

Params = Sequence[Any] | Mapping[str, Any] | None


def execute(sql: str, params: Params = None) -> int:
    """Execute a statement and return the number of rows that it affected."""
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        return int(cursor.rowcount)


def fetch_all(sql: str, params: Params = None) -> list[tuple[Any, ...]]:
    """Execute a query and return its rows."""
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        return list(cursor.fetchall())


def fetch_value(sql: str, params: Params = None) -> Any:
    """Execute a query and return the first column of its first row, or None if there is no row."""
    rows = fetch_all(sql, params)
    return rows[0][0] if rows else None


def fetch_distinct(table: str, expression: str, *, where: str, limit: int, **params: Any) -> list[Any]:
    """Return the first distinct values of an indexed expression, with one index lookup each. The SQL is trusted."""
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


def uuid_array(ids: Iterable[UUID]) -> str:
    """Format UUIDs as an array literal, which is cheaper than having psycopg adapt each element of a list."""
    return "{" + ",".join(value.hex for value in ids) + "}"


def use_unpooled_connection() -> Any:
    """Replace the current thread's default connection with a new, unopened one, and return it.

    It never waits for the pool, and once it is closed, a forked process has nothing to inherit.
    """
    unpooled = connections[DEFAULT_DB_ALIAS] = connections.create_connection(DEFAULT_DB_ALIAS).copy()
    unpooled.settings_dict["OPTIONS"].pop("pool", None)
    unpooled.settings_dict["OPTIONS"].setdefault("connect_timeout", CONNECT_TIMEOUT_SECONDS)
    return unpooled
