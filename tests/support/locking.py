"""How tests have somebody else hold a table."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import psycopg
from django.db import connection


@contextmanager
def lock_table(table: str) -> Iterator[None]:
    """Have somebody else hold a table so that nobody can read it; what waits for the end of that fails."""
    known = connection.settings_dict
    with psycopg.connect(
        dbname=known["NAME"], host=known["HOST"], port=known["PORT"] or None, user=known["USER"],
        password=known["PASSWORD"],
    ) as other:  # fmt: skip
        other.execute("SET idle_in_transaction_session_timeout = '60s'")
        other.execute(f"LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE")
        yield
        other.execute("SELECT 1")


def run_concurrently(*actions: Callable[[], Any]) -> list[Any]:
    """Run actions in threads that start together, each on a connection of its own; return what they returned."""
    barrier = threading.Barrier(len(actions), timeout=20)

    def run(action: Callable[[], Any]) -> Any:
        try:
            connection.ensure_connection()
            barrier.wait()
            return action()
        finally:
            connection.close()

    with ThreadPoolExecutor(len(actions)) as pool:
        return list(pool.map(run, actions, timeout=60))


def wait_for_lock_waiter() -> None:
    """Return once a session of this database waits for another's lock; the deadline is for a lock that is not there."""
    until = time.monotonic() + 10
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    count = 0
    while not count:
        assert time.monotonic() < until, "nobody waits for a lock"
        with connection.cursor() as cursor:
            cursor.execute(waiting)
            (count,) = cursor.fetchone()
