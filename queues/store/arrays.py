"""Array literals for query parameters, which are cheaper than having psycopg adapt each element of a list."""

from collections.abc import Iterable
from uuid import UUID


def uuid_array(ids: Iterable[UUID]) -> str:
    """Format UUIDs as a PostgreSQL array literal."""
    return "{" + ",".join(value.hex for value in ids) + "}"
