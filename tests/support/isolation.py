"""Keep a test's query plans independent of the tests that ran before it."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import connection


@contextmanager
def fresh_tables(*tables: str) -> Iterator[None]:
    """Truncate `tables` before the `with` block, and run ANALYZE on them after the block has filled them.

    Otherwise, query plans would depend on the dead rows and statistics that earlier tests have left.
    """
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {', '.join(tables)} CASCADE")
        yield
        cursor.execute(f"ANALYZE {', '.join(tables)}")
