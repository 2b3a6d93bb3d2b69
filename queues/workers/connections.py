"""Divide MAX_CONNECTIONS among the threads of a worker process.

Handlers and periodic jobs can keep a database connection for minutes. They must not delay each other, or the renewal of
the lease that a worker holds on its messages. So each purpose has connections of its own:

- The drain loop has one, on which it claims messages and renews their leases.
- Short queries share one. These are polls, heartbeats and the lease renewals of periodic jobs.
- Periodic jobs have two, or one if MAX_CONNECTIONS is low.
- Handlers share the rest, in Django's connection pool. If the project configures its own pool, that size applies.

The connections for short queries and periodic jobs never come from a pool. That is because Celery's main process needs
them too, and the processes that it forks must not inherit a pool. They are closed after each use, unless a short query
sets `keep_seconds`.
"""

import os
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.dispatch import receiver

from queues.conf import conf
from queues.db import use_unpooled_connection
from queues.logs import get_logger

log = get_logger(__name__)

IDLE_SECONDS = 25
"""The drain loop and the handlers' pool close an unused connection within this time."""
FALLBACK_SECONDS = 3
"""How long a short query waits for its own connection, before it tries to borrow one from the periodic jobs."""
MAIN_PROCESS_FALLBACK_SECONDS = 15
"""FALLBACK_SECONDS for Celery's main process. It is longer so that this process normally needs only one connection."""
MAX_WAIT_SECONDS = 30
"""How long a short query waits for any connection, before it raises `NoFreeConnection`."""
HANDOVER_SECONDS = 0.25
"""How long a periodic job waits for a connection. The previous job may have just ended, and still be closing it."""
MAX_RUN_SECONDS = 600
"""After this time, a periodic job counts as hanging. It loses its connection, and its lease is no longer renewed."""
CLOSE_SECONDS = 1
"""How long to wait, after closing a connection, for the server to close its end."""
LOW_LIMIT = 7
"""Up to this value of MAX_CONNECTIONS, periodic jobs have one connection instead of two."""
PSYCOPG_POOL_SIZE = 4
"""The default size of a psycopg connection pool."""


class NoFreeConnection(OperationalError):
    """Other threads of this process are using all the connections that the caller may use."""


def count_periodic_connections() -> int:
    """Return the number of connections for periodic jobs, which is how many jobs a process can run at once."""
    return 1 if conf().max_connections <= LOW_LIMIT else 2


def count_reserved_connections() -> int:
    """Return the number of a process's connections that handlers cannot use."""
    drain_loop = short_queries = 1
    return drain_loop + short_queries + count_periodic_connections()


def get_project_pool_size() -> int | None:
    """Return the maximum size of the pool that the project configures in DATABASES, or None if it has none."""
    options: Any = connections.settings[DEFAULT_DB_ALIAS]["OPTIONS"].get("pool")
    if not options:
        return None
    if options is True:
        return PSYCOPG_POOL_SIZE
    return int(options.get("max_size") or options.get("min_size") or PSYCOPG_POOL_SIZE)


def count_handler_connections() -> int:
    """Return how many database connections the handlers of one process share."""
    return get_project_pool_size() or conf().max_connections - count_reserved_connections()


def count_usable_by_one_type(free: int, *, is_running: bool) -> int:
    """Return how many more database connections the handlers of one message type may take from the pool.

    A slow type must not hold up all the others. So the last free connection is kept for a type that has none yet.

    Args:
        free: The number of unused connections in the pool.
        is_running: Whether a message of this type is already running.
    """
    if free == 1 and not is_running:
        return 1
    return max(free - 1, 0)


@contextmanager
def connect_for_short_queries(*, fallback_seconds: float = FALLBACK_SECONDS, keep_seconds: float = 0) -> Iterator[None]:
    """Run a block on the database connection that this process reserves for short queries, such as heartbeats.

    Another thread may be using that connection, and may be stuck waiting for a lock. That must not stop the heartbeats.
    So after waiting for `fallback_seconds`, the block borrows a free connection from the periodic jobs instead.

    With `keep_seconds`, the connection stays open that long, for the short queries of any thread. A new session must
    compile and plan each SQL function again, which can cost more than the queries themselves.

    Raises:
        NoFreeConnection: No connection became free within about MAX_WAIT_SECONDS.
    """
    if _is_in_transaction():
        yield
        return
    slots = _get_slots()
    semaphore = _acquire_for_short_queries(slots, fallback_seconds)
    try:
        is_borrowed = semaphore is slots.periodic_work
        with _use_new_connection() if is_borrowed else slots.use_short_connection(keep_seconds):
            yield
    finally:
        semaphore.release()


@contextmanager
def connect_for_periodic_work() -> Iterator[None]:
    """Run a block on one of the database connections that this process reserves for periodic jobs.

    Python cannot stop a thread that hangs. So if the block is still running after MAX_RUN_SECONDS, its database
    connection is cut, and another job may open a connection in its place.

    Raises:
        NoFreeConnection: Other periodic jobs are using all of these connections.
    """
    if _is_in_transaction():
        yield
        return
    semaphore = _get_slots().periodic_work
    if not semaphore.acquire(timeout=HANDOVER_SECONDS):
        raise NoFreeConnection("Periodic jobs are using all of their database connections in this process.")
    has_released = threading.Lock()  # An atomic flag, because both the timer and this thread call `release_once`.

    def release_once() -> None:
        if has_released.acquire(blocking=False):
            semaphore.release()

    def cut_connection(connection: Any) -> None:
        log.error("periodic_work_hangs", seconds=MAX_RUN_SECONDS)
        with suppress(OSError), _duplicate_socket(connection) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)
        release_once()

    try:
        with _use_new_connection() as connection:
            timer = threading.Timer(MAX_RUN_SECONDS, cut_connection, [connection])
            timer.daemon = True
            timer.start()
            try:
                yield
            finally:
                timer.cancel()
    finally:
        release_once()


class _Slots:
    """The semaphores that limit how many connections a process opens for short queries and for periodic jobs."""

    def __init__(self) -> None:
        self.short_queries = threading.Semaphore(1)
        self.periodic_work = threading.Semaphore(count_periodic_connections())
        self.kept: BaseDatabaseWrapper | None = None
        """The idle connection for short queries. Only the holder of `short_queries` may touch it."""
        self.kept_until = 0.0

    @contextmanager
    def use_short_connection(self, keep_seconds: float) -> Iterator[None]:
        """Make the kept connection, or a new one, the thread's default. The caller must hold `short_queries`."""
        previous = connections[DEFAULT_DB_ALIAS]
        connection, self.kept = self.kept, None
        if connection is not None and not connection.is_usable():  # The server or a pooler has closed it.
            _close_and_wait(connection)
            connection = None
        if connection is None:
            connection = use_unpooled_connection()
            connection.inc_thread_sharing()
        connections[DEFAULT_DB_ALIAS] = connection
        try:
            yield
            if keep_seconds:
                self.kept_until = time.monotonic() + keep_seconds
                timer = threading.Timer(keep_seconds, self.close_kept, [self.kept_until])
                timer.daemon = True
                timer.start()
            if time.monotonic() < self.kept_until:
                self.kept = connection
        finally:
            connections[DEFAULT_DB_ALIAS] = previous
            if self.kept is None:
                _close_and_wait(connection)

    def close_kept(self, deadline: float) -> None:
        """Close the kept connection, unless a later block has extended its `deadline`."""
        with self.short_queries:
            if self.kept_until != deadline:
                return
            connection, self.kept, self.kept_until = self.kept, None, 0.0
            if connection is not None:
                _close_and_wait(connection)


_slots_by_process: dict[int, _Slots] = {}
"""The semaphores by process ID.

A forked process needs new ones. It could inherit a semaphore that is held, but not the thread that would release it.
"""


def _get_slots() -> _Slots:
    return _slots_by_process.setdefault(os.getpid(), _Slots())


@receiver(setting_changed)
def _reset_slots(*, setting: str, **_: Any) -> None:
    if setting == "QUEUES":
        _slots_by_process.clear()


def _is_in_transaction() -> bool:
    """Return True if this thread is in a transaction, which usually means a test.

    The thread must then keep its connection, because a new connection would not see its uncommitted changes.
    """
    return connections[DEFAULT_DB_ALIAS].in_atomic_block


def _acquire_for_short_queries(slots: _Slots, fallback_seconds: float) -> threading.Semaphore:
    """Wait for the right to open a connection, and return the semaphore that the caller must release afterwards."""
    deadline = time.monotonic() + MAX_WAIT_SECONDS
    while time.monotonic() < deadline:
        if slots.short_queries.acquire(timeout=fallback_seconds):
            return slots.short_queries
        if slots.periodic_work.acquire(blocking=False):
            return slots.periodic_work
    raise NoFreeConnection(f"No database connection of this process became free within {MAX_WAIT_SECONDS} seconds.")


@contextmanager
def _use_new_connection() -> Iterator[Any]:
    """Replace the thread's default connection during a block. The new one is opened by the block's first query."""
    previous = connections[DEFAULT_DB_ALIAS]
    connection = use_unpooled_connection()
    try:
        yield connection
    finally:
        connections[DEFAULT_DB_ALIAS] = previous
        _close_and_wait(connection)


def _close_and_wait(connection: Any) -> None:
    """Close a connection, and wait until the server has closed its end of the socket.

    Until then, the session still counts towards the server's limits, and the next connection could be one too many.
    """
    with suppress(OSError), _duplicate_socket(connection) as duplicate:
        connection.close()
        duplicate.settimeout(CLOSE_SECONDS)
        while duplicate.recv(1024):  # With TLS, the server first sends a closing message.
            pass
    connection.close()  # The block above is skipped if the socket cannot be duplicated.


def _duplicate_socket(connection: Any) -> socket.socket:
    """Return a second handle on the socket of a Django connection. Raises OSError if the connection is not open."""
    session = connection.connection
    if session is None or session.closed:
        raise ConnectionError("The connection is not open.")
    return socket.socket(fileno=os.dup(session.fileno()))
