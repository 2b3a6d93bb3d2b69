"""Keep a test independent of the tests that ran before it."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from django.db import connection

from queues import circuits
from tests.support.factories import reset_clock


@pytest.fixture(autouse=True)
def reset_process_state() -> None:
    """Forget earlier failures of destinations, which would suspend them, and restart the factories' clock."""
    circuits.reset()
    reset_clock()


@contextmanager
def fresh_tables(*tables: str) -> Iterator[None]:
    """Truncate tables, and analyze them once the block has filled them.

    Query plans otherwise depend on the dead rows and the statistics that earlier tests have left.
    """
    with connection.cursor() as cursor:
        cursor.execute(f"TRUNCATE {', '.join(tables)} CASCADE")
        yield
        cursor.execute(f"ANALYZE {', '.join(tables)}")
