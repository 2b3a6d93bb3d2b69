"""Divide MAX_CONNECTIONS among the threads of a worker process.

Handlers and periodic work can keep a connection for minutes. So that they cannot delay a lease renewal or each other,
each purpose has connections of its own:

- The drain loop has one, on which it claims messages and renews their leases.
- Short queries share one. These are polls, heartbeats and the lease renewals of periodic work.
- Periodic work has two, or one if the limit is low.
- Handlers share the rest, in Django's connection pool.

The connections for short queries and periodic work are closed after each use, and never come from a pool. Celery's main
process needs them too, and the processes that it forks must not inherit a pool.
"""

import os
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import cycle
from typing import Any

from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections
from django.dispatch import receiver

from queues.conf import conf
from queues.db import use_unpooled_connection

IDLE_SECONDS = 25
"""The time within which the drain loop and the handlers' pool close the connections that they no longer use."""
FALLBACK_SECONDS = 3
"""How long a thread waits for its usual connection, before it tries one that is reserved for another purpose."""
MAX_WAIT_SECONDS = 30
CLOSE_SECONDS = 1
"""The longest wait for the server to end a session."""
LOW_LIMIT = 8
"""If MAX_CONNECTIONS is lower than this, handlers get the second connection of periodic work."""
PSYCOPG_POOL_SIZE = 4
"""The size of a pool whose options give none."""


class NoFreeConnection(OperationalError):
    """Other threads of this process are using all the connections that the caller may use."""


def count_periodic_connections() -> int:
    """Return how many pieces of periodic work a process can run at once."""
    return 1 if conf().max_connections < LOW_LIMIT else 2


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
    """Return the size of the handlers' pool."""
    return get_project_pool_size() or conf().max_connections - count_reserved_connections()


def count_usable_by_one_type(free: int, *, is_running: bool) -> int:
    """Return how many of the pool's `free` connections one message type may take for its atomic handlers.

    The last connection only goes to a type that has none, so that a slow type cannot hold up all others.
    """
    if free == 1 and not is_running:
        return 1
    return max(free - 1, 0)


def connect_for_short_queries() -> AbstractContextManager[None]:
    """Run a block on the connection for short queries.

    A query that waits for a lock must not stop the heartbeats. So if that connection stays occupied, the block takes a
    free connection of periodic work instead.

    Raises:
        NoFreeConnection: No connection became free within MAX_WAIT_SECONDS.
    """
    slots = _get_slots()
    return _connect([slots.short_queries, slots.periodic_work], MAX_WAIT_SECONDS)


def connect_for_periodic_work(*, wait_seconds: float) -> AbstractContextManager[None]:
    """Run a block on a connection for periodic work.

    Raises:
        NoFreeConnection: No connection became free within `wait_seconds`.
    """
    return _connect([_get_slots().periodic_work], wait_seconds)


class _Slots:
    """The semaphores of a process. A thread holds one of them for as long as its connection may be open."""

    def __init__(self) -> None:
        self.short_queries = threading.Semaphore(1)
        self.periodic_work = threading.Semaphore(count_periodic_connections())


_slots_by_process: dict[int, _Slots] = {}
"""A forked process needs new semaphores, because the threads that held its parent's do not exist in it."""


def _get_slots() -> _Slots:
    return _slots_by_process.setdefault(os.getpid(), _Slots())


@receiver(setting_changed)
def _reset_slots(*, setting: str, **_: Any) -> None:
    if setting == "QUEUES":
        _slots_by_process.clear()


@contextmanager
def _connect(semaphores: Sequence[threading.Semaphore], wait_seconds: float) -> Iterator[None]:
    """Replace the thread's default connection during a block. The new one is opened by the block's first query."""
    previous = connections[DEFAULT_DB_ALIAS]
    if previous.in_atomic_block:  # The caller, usually a test, has changes that another connection would not see.
        yield
        return
    semaphore = _acquire_any(semaphores, wait_seconds)
    try:
        connection = use_unpooled_connection()
        try:
            yield
        finally:
            _close_and_wait(connection)
    finally:
        connections[DEFAULT_DB_ALIAS] = previous
        semaphore.release()


def _acquire_any(semaphores: Sequence[threading.Semaphore], wait_seconds: float) -> threading.Semaphore:
    """Wait for each semaphore in turn, and return the one that was acquired."""
    deadline = time.monotonic() + wait_seconds
    for semaphore in cycle(semaphores):
        if semaphore.acquire(timeout=min(wait_seconds, FALLBACK_SECONDS)):
            return semaphore
        if time.monotonic() >= deadline:
            break
    raise NoFreeConnection(f"No database connection of this process became free within {wait_seconds:g} seconds.")


def _close_and_wait(connection: Any) -> None:
    """Close a connection, and wait until the server has closed its end of the socket.

    Until then, the session still counts towards the server's limits, and the next connection could be one too many.
    """
    session = connection.connection
    try:
        if session is not None and not session.closed:
            with suppress(OSError), socket.socket(fileno=os.dup(session.fileno())) as duplicate:
                session.close()
                duplicate.settimeout(CLOSE_SECONDS)
                while duplicate.recv(1024):  # With TLS, the server first sends a closing message.
                    pass
    finally:
        connection.close()
