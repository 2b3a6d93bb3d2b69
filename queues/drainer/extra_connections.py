"""Look after the connections that handlers open besides the one that the drainer gives them.

Django opens a connection for each thread and database, and checks these connections only between requests. A worker has
no requests, and its threads outlive a message. So a connection that was lost in a restart, or left in a transaction,
would affect every later message that uses it.
"""

from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any
from weakref import WeakValueDictionary

import psycopg
from django.db import Error, connections
from django.db.backends.signals import connection_created
from django.dispatch import receiver

_opened: WeakValueDictionary[int, Any] = WeakValueDictionary()
"""The connections that Django has opened in any thread. Unlike a `WeakSet`, this can be listed without a lock."""


@receiver(connection_created)
def _remember(connection: Any, **_: Any) -> None:
    # The drainer's own connections have copies of the settings. They must not reconnect unnoticed, because their errors
    # tell the drainer about an outage.
    if connection.settings_dict is connections.settings.get(connection.alias):
        _opened[id(connection)] = connection


def request_health_checks() -> None:
    """Make each thread test its connections before its next query, and reconnect if necessary.

    This is Django's CONN_HEALTH_CHECKS. It also reaches threads that belong to the project, such as those of its own
    executor, whose connections no other thread may close.
    """
    for reference in _opened.valuerefs():
        connection = reference()
        # A transaction must not continue on a new connection.
        if connection is not None and connection.autocommit:
            connection.health_check_enabled = True
            connection.health_check_done = False


def close_old(thread_connections: Iterable[Any]) -> None:
    """Apply CONN_MAX_AGE to connections of this thread, and discard those that were left in a transaction."""
    for connection in thread_connections:
        with suppress(Error):
            if is_in_transaction(connection):
                # A new connection is needed, because Django offers no way to exit an `atomic` block from outside.
                connections[connection.alias] = connections.create_connection(connection.alias)
                connection.close()
            else:
                connection.close_if_unusable_or_obsolete()


def is_in_transaction(connection: Any) -> bool:
    """Return True if a transaction is open or autocommit is off. Without a PostgreSQL session, look for `atomic`."""
    raw = connection.connection
    if not isinstance(raw, psycopg.Connection) or raw.closed:
        return bool(connection.in_atomic_block)
    return not raw.autocommit or raw.info.transaction_status != psycopg.pq.TransactionStatus.IDLE


class ClosingExecutor(ThreadPoolExecutor):
    """An executor that closes a thread's connections after each function, because the thread may stay idle for long."""

    def submit[**P, T](self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        def call() -> T:
            try:
                return function(*args, **kwargs)
            finally:
                close_old(connections.all(initialized_only=True))
                connections.close_all()

        return super().submit(call)
