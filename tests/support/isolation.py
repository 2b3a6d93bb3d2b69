"""Keep a test independent of the tests that ran before it."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connection


@contextmanager
def fresh_tables(*tables: str) -> Iterator[None]:
    """Truncate tables, and analyze them once the block has filled them.

    Query plans otherwise depend on the dead rows and the statistics that earlier tests have left.
    """
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {', '.join(tables)} CASCADE")
        yield
        cursor.execute(f"ANALYZE {', '.join(tables)}")
