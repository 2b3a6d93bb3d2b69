"""Roll back everything that a block of code writes through Django's database connections.

A replay should leave the database unchanged. `roll_back_writes` therefore opens a transaction on every connection and
blocks attempts to commit it. For code that expects autocommit mode, `_AutocommitEmulation` keeps that transaction
usable after a failed query.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, transaction
from django.db.backends.signals import connection_created

_COMMIT = re.compile(r"\s*(COMMIT|END|ROLLBACK(?!\s+TO)|ABORT)\b", re.IGNORECASE)
"""Matches a statement that ends the transaction, such as "COMMIT" or "ROLLBACK", but not "ROLLBACK TO s1"."""
_FAIL_ON_COMMIT = "DECLARE replay CURSOR WITH HOLD FOR SELECT current_setting('A replay cannot commit.')"
"""Makes any commit fail, including one that `_COMMIT` does not match.

PostgreSQL runs the query of a WITH HOLD cursor when the transaction commits. This query asks for a setting that does
not exist, so it fails with an error that quotes the sentence.
"""
_SAVEPOINT = re.compile(
    r"\s*(?P<command>SAVEPOINT|RELEASE|ROLLBACK\s+TO)\s+(?:SAVEPOINT\s+)?\W?(?P<name>\w+)", re.IGNORECASE
)
"""Matches statements such as `SAVEPOINT "s1"`, `RELEASE SAVEPOINT s1` and `ROLLBACK TO s1`."""


@contextmanager
def roll_back_writes(*, is_atomic: bool) -> Iterator[None]:
    """Run a block with every database connection in a transaction, and roll all of them back afterwards.

    This includes connections that other threads open during the block. `on_commit()` callbacks never run, and Django
    refuses `atomic(durable=True)` inside the block.

    Args:
        is_atomic: True if the block expects to run in a transaction on the default database. False if it expects
            autocommit mode, in which it can continue after a failed query.
    """

    def begin(connection: Any) -> Any:
        """Open a transaction that cannot be committed, and return its entered `atomic` context manager."""
        # `is_atomic` covers only the calling thread's default connection. All other connections expect autocommit.
        expects_transaction = is_atomic and connection.alias == DEFAULT_DB_ALIAS and connection in thread_connections
        atomic = transaction.atomic(connection.alias)
        atomic.__enter__()
        if connection.vendor == "postgresql":
            with connection.cursor() as cursor:
                cursor.execute(_FAIL_ON_COMMIT)
        stack.enter_context(connection.execute_wrapper(_refuse_commit))
        if not expects_transaction:
            stack.enter_context(connection.execute_wrapper(_AutocommitEmulation()))
        return atomic

    def on_connect(connection: Any, **_: Any) -> None:
        """Start a transaction on a connection that is opened during the block, for example by another thread."""
        # `atomic` finds its connection by alias, so it cannot cover a connection that is not in `connections`.
        if connections[connection.alias] is connection:
            begin(connection)
            # The block may end on another thread, which cannot exit this `atomic`. Closing the connection rolls back.
            stack.callback(connection.connection.close)

    thread_connections = connections.all()
    with ExitStack() as stack:
        for connection in thread_connections:
            # Skip a database that is unavailable. If the block connects to it later, `on_connect` covers it.
            with suppress(OperationalError, ImproperlyConfigured):
                # The stack unwinds in reverse: it first marks the transaction for rollback, then exits the `atomic`.
                stack.push(begin(connection))
                stack.callback(transaction.set_rollback, True, connection.alias)
        connection_created.connect(on_connect)
        stack.callback(connection_created.disconnect, on_connect)
        yield


def check_deferred_constraints() -> None:
    """Check the deferred constraints of this thread's open PostgreSQL transactions, as a commit would."""
    for connection in connections.all(initialized_only=True):
        if connection.vendor == "postgresql" and connection.in_atomic_block and not connection.closed_in_transaction:
            connection.check_constraints()


def _refuse_commit(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
    if _COMMIT.match(str(sql)):
        raise transaction.TransactionManagementError("A replay cannot end its transaction.")
    return execute(sql, params, many, context)


class _AutocommitEmulation:
    """A Django execute wrapper that imitates autocommit mode: a failed query does not abort the open transaction.

    Each query gets its own savepoint, so a failure rolls back only that query.

    Queries inside the replayed code's own `atomic()` blocks are left alone, because there a failure must abort the
    block as usual. Django implements those blocks as savepoints, but has no public list of the open ones. This class
    therefore tracks them by reading the SQL statements.
    """

    def __init__(self) -> None:
        self.savepoints: list[str] = []

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
        if match := _SAVEPOINT.match(str(sql)):
            result = execute(sql, params, many, context)
            self._track_savepoint(match["command"].upper(), match["name"])
            return result
        if self.savepoints:  # The query is inside one of the replayed code's `atomic()` blocks.
            return execute(sql, params, many, context)

        connection = context["connection"]
        if connection.in_atomic_block:
            # After a failed query, the ORM may have marked the transaction for rollback, which blocks further queries.
            transaction.set_rollback(False, connection.alias)
        if connection.vendor != "postgresql":  # Other databases do not abort a transaction after an error.
            return execute(sql, params, many, context)
        with transaction.atomic(connection.alias):
            return execute(sql, params, many, context)

    def _track_savepoint(self, command: str, name: str) -> None:
        if command == "SAVEPOINT":
            self.savepoints.append(name)
        elif name in self.savepoints:  # Ending a savepoint also ends the later ones.
            del self.savepoints[self.savepoints.index(name) :]
