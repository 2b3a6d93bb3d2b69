"""Savepoints that are set only when a run first sends something over the connection that it shares.

Most of what a savepoint costs is its round trips, and many runs have nothing to roll back.
"""

import re
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self

from django.db import Error as DatabaseError
from psycopg.pq import ExecStatus, TransactionStatus

from queues.core.exceptions import QueuesError
from queues.drainer.turns import Work

_NAME = "queues_run"
_SET = f"SAVEPOINT {_NAME}".encode()
_KEEP = f"SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED; RELEASE SAVEPOINT {_NAME}"
_UNDO = f"ROLLBACK TO SAVEPOINT {_NAME}; RELEASE SAVEPOINT {_NAME}"

_CONTROL = re.compile(r"\s*(COMMIT|END|ABORT|ROLLBACK(?!\s+TO\b)|BEGIN|START\s+TRANSACTION)\b", re.IGNORECASE)
_SETS = re.compile(r"(^|;)\s*(SET|RESET)\s+(?!CONSTRAINTS\b)|\bset_config\s*\(", re.IGNORECASE)


# As numbers: an enumeration takes five times as long to compare, which each message does.
_IDLE, _IN_TRANSACTION = int(TransactionStatus.IDLE), int(TransactionStatus.INTRANS)


class ConnectionBroken(QueuesError):
    """The database connection or its transaction was lost while a handler ran."""

    started: float
    """When the run had begun, in seconds since the epoch."""


class ConnectionClosed(QueuesError):
    """The handler closed the database connection, and its transaction with it."""


class TransactionLeftOpen(QueuesError):
    """The handler left a transaction open."""


class TransactionControl(QueuesError):
    """A handler may not begin or end the transaction that it shares; one that must is declared atomic=False."""


def sets_something(sql: Any) -> bool:
    """Say whether a statement changes the session for those that come after it."""
    return isinstance(sql, str) and _SETS.search(sql) is not None


class SharedTransaction:
    """An open transaction that runs share, one after the other, while the block lasts; each can be undone alone.

    wrapper: Django's of the connection. Of the last run, `was_used` says that it has sent something, and
    `is_changed` that it set what others must not see.
    """

    def __init__(self, wrapper: Any) -> None:
        self.was_used = self.is_changed = False
        self._wrapper, self._raw = wrapper, wrapper.connection
        self._blocks = len(wrapper.atomic_blocks)
        self._depth = len(wrapper.savepoint_ids)
        self._is_running = False
        self._cursor: Any = None
        """Of all runs: to make one takes a third of the time of such a statement."""

    def __enter__(self) -> Self:
        self._wrapper.execute_wrappers.append(self._watch)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._wrapper.execute_wrappers.remove(self._watch)
        vars(self._raw).pop("wait", None)
        if self._cursor is not None:
            self._cursor.close()

    def run(self, work: Work) -> object:
        """Run work and return what it returns; what it wrote stays only when it succeeds.

        Deferred constraints are checked at once. Work that swallowed a database error or left an atomic block open has
        failed. Raises ConnectionBroken when the connection went with it, or the transaction was ended.
        """
        mark = self._begin()
        try:
            came_of_it = work()
            self._keep()
            if self._is_broken():
                raise ConnectionBroken
        except BaseException as exc:
            self._undo(mark)
            if self._is_broken():
                raise ConnectionBroken from exc
            raise
        return came_of_it

    def _begin(self) -> int:
        """Begin a run; return the mark to which `_undo` goes back.

        From now on a savepoint is set before anything is sent, be it by the ORM, by a cursor or by psycopg itself:
        all of them wait for the server by the `wait` of psycopg's connection.
        """
        if self._raw.pgconn.transaction_status == _IDLE:
            self._execute("SELECT")  # psycopg begins a transaction with its first statement only
        self.was_used = self.is_changed = False
        self._raw.wait = self._set_and_wait
        self._is_running = True
        return len(self._wrapper.run_on_commit)

    def _keep(self) -> None:
        self._is_running = False
        if self._wrapper.closed_in_transaction:
            raise ConnectionClosed
        if len(self._wrapper.savepoint_ids) > self._depth:
            raise TransactionLeftOpen
        if self.was_used:
            self._execute(_KEEP)
        self._wrapper.validate_no_broken_transaction()

    def _undo(self, mark: int) -> None:
        """Undo what the run wrote, its on-commit callbacks and the atomic blocks that it left open."""
        self._is_running = False
        wrapper = self._wrapper
        del wrapper.savepoint_ids[self._depth :], wrapper.atomic_blocks[self._blocks :]
        del wrapper.run_on_commit[mark:]
        if wrapper.closed_in_transaction:
            return  # the server undoes all of it
        wrapper.needs_rollback = False
        if self.was_used:
            try:
                self._execute(_UNDO)
            except DatabaseError:
                wrapper.needs_rollback = True

    def _is_broken(self) -> bool:
        """Say whether the connection, or the transaction itself, is gone."""
        raw = self._wrapper.connection
        return raw is None or raw.pgconn.transaction_status != _IN_TRANSACTION

    def _execute(self, statement: str) -> None:
        if self._cursor is None:
            self._cursor = self._wrapper.cursor()
        self._cursor.execute(statement)

    def _watch(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
        """Note a run's statements that set something, and refuse a COMMIT by hand.

        It would commit the neighbours' work without their records.
        """
        if self._is_running:
            if isinstance(sql, str) and _CONTROL.match(sql):
                raise TransactionControl
            self.is_changed = self.is_changed or sets_something(sql)
        return execute(sql, params, many, context)

    def _set_and_wait(self, *args: Any, **options: Any) -> Any:
        """Set the savepoint below psycopg, which is waiting already with its lock held; then wait as it would."""
        del self._raw.wait
        if self._is_running:
            self.was_used = self._raw.pgconn.exec_(_SET).status == ExecStatus.COMMAND_OK
        return self._raw.wait(*args, **options)
