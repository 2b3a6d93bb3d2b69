"""Helpers for tests of concurrency and database locks."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import psycopg
from django.db import connection, transaction


def open_connection() -> psycopg.Connection:
    """Open a second connection to the test database. An idle transaction times out, so a test cannot hang on it."""
    database = connection.settings_dict
    return psycopg.connect(
        dbname=database["NAME"],
        host=database["HOST"],
        port=database["PORT"] or None,
        user=database["USER"],
        password=database["PASSWORD"],
        options="-c idle_in_transaction_session_timeout=60s",
    )


@contextmanager
def lock_table(table: str) -> Iterator[None]:
    """Hold an exclusive lock on `table` from a second connection, so that the test's reads and writes of it block."""
    with open_connection() as session:
        session.execute(f"LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE")
        yield
        session.execute("SELECT 1")  # Fails if the test finished only because this session timed out.


def run_concurrently(*actions: Callable[[], Any]) -> list[Any]:
    """Start the actions together, each with its own thread and connection. Return their results in order."""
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
    """Wait until a database session is blocked on a lock. Fail after ten seconds."""
    deadline = time.monotonic() + 10
    query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    count = 0
    while not count:
        assert time.monotonic() < deadline, "no session is waiting for a lock"
        with connection.cursor() as cursor:
            cursor.execute(query)
            (count,) = cursor.fetchone()


def run_in_lock_order(first, second):
    """Call `first` and `second` in two threads, so that `second` has to wait for a lock that `first` has taken.

    `first` runs in a transaction. `second` starts when `first` has returned, and the transaction commits only once
    `second` is blocked. Return both results.
    """
    has_begun = threading.Event()

    def run_first():
        with transaction.atomic():
            result = first()
            has_begun.set()
            wait_for_lock_waiter()
        return result

    def run_second():
        assert has_begun.wait(20)
        return second()

    return run_concurrently(run_first, run_second)
