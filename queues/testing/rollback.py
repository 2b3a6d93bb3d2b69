"""Roll back everything that a block writes through Django's database connections."""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, transaction
from django.db.backends.signals import connection_created

_COMMIT = re.compile(r"\s*(COMMIT|END|ROLLBACK(?!\s+TO)|ABORT)\b", re.IGNORECASE)
_FAIL_ON_COMMIT = "DECLARE replay CURSOR WITH HOLD FOR SELECT current_setting('A replay cannot commit.')"
"""PostgreSQL runs this query when the transaction commits, and it fails. That covers commits that `_COMMIT` misses."""
_SAVEPOINT = re.compile(
    r"\s*(?P<command>SAVEPOINT|RELEASE|ROLLBACK\s+TO)\s+(?:SAVEPOINT\s+)?\W?(?P<name>\w+)", re.IGNORECASE
)


@contextmanager
def roll_back_writes(*, is_atomic: bool) -> Iterator[None]:
    """Run a block in one transaction for each database and thread, and commit none. `on_commit()` has no effect.

    Args:
        is_atomic: The block expects a transaction on the default database. Otherwise it expects autocommit mode, in
            which it can continue after a failed query. Django refuses `atomic(durable=True)` in both cases.
    """

    def begin(connection: Any) -> Any:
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
        if connections[connection.alias] is connection:
            begin(connection)
            stack.callback(connection.connection.close)  # Only its own thread could leave the atomic block.

    thread_connections = connections.all()
    with ExitStack() as stack:
        for connection in thread_connections:
            with suppress(OperationalError, ImproperlyConfigured):  # If it comes back, `on_connect` covers it.
                stack.push(begin(connection))
                stack.callback(transaction.set_rollback, True, connection.alias)
        connection_created.connect(on_connect)
        stack.callback(connection_created.disconnect, on_connect)
        yield


def check_deferred_constraints() -> None:
    """Raise the error that committing this thread's PostgreSQL transactions would raise."""
    for connection in connections.all(initialized_only=True):
        if connection.vendor == "postgresql" and connection.in_atomic_block and not connection.closed_in_transaction:
            connection.check_constraints()


def _refuse_commit(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
    if _COMMIT.match(str(sql)):
        raise transaction.TransactionManagementError("A replay cannot end its transaction.")
    return execute(sql, params, many, context)


class _AutocommitEmulation:
    """An execute wrapper that lets a query fail on its own, unless the block has an open savepoint.

    The block's own transactions are savepoints here. Django has no public list of them, so this follows its statements.
    """

    def __init__(self) -> None:
        self.savepoints: list[str] = []

    def __call__(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
        if match := _SAVEPOINT.match(str(sql)):
            result = execute(sql, params, many, context)
            self._track_savepoint(match["command"].upper(), match["name"])
            return result
        if self.savepoints:
            return execute(sql, params, many, context)

        connection = context["connection"]
        if connection.in_atomic_block:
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
