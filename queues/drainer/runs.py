"""One message's turn: what is known before it runs, the run, and what came of it."""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import Any

from django.db import connection
from psycopg.pq import TransactionStatus

from queues import heartbeat
from queues.conf import classifiers, conf
from queues.core.exceptions import NotReady
from queues.core.failures.failure import Failure, attribution
from queues.core.introspect import as_plain_str, safe_getattr
from queues.core.outcomes import Cause, Decision, FailureReason, OutcomeKind, Skipped, classify_error, decide
from queues.core.sources import OUTBOX
from queues.drainer.savepoints import ConnectionBroken, SharedTransaction, TransactionLeftOpen, sets_something
from queues.drainer.turns import Turn, Work
from queues.store.claims import Claimed
from queues.store.outcomes import Event, append_log

_SUCCESS = OutcomeKind.SUCCESS
LOST_MESSAGE = "exceeded retry limit"
DEADLOCK, SERIALIZATION_FAILURE = "40P01", "40001"


@dataclass(slots=True)  # not frozen, which costs each message more than making it
class Result:
    """What came of one turn. `attempts` counts this run if there was one.

    `started`: when its run began, in seconds since the epoch; a time would cost six times as much. `was_applied`: its
    effect was there already, so that it did nothing. `move`: of the cursor, which is recorded with it.
    `used_savepoint`: it used the database that it shares, and `changed_session`: it set what others must not see.
    """

    turn: Turn
    kind: OutcomeKind
    attempts: int
    started: float | None = None
    duration_ms: int | None = None
    dead: Cause | None = None
    reason: FailureReason = FailureReason.UNKNOWN
    failure: Failure | None = None
    last_reported: str | None = None
    delay: timedelta | None = None
    changed_session: bool = False
    skip_reason: str | None = None
    used_savepoint: bool = False

    @property
    def ran(self) -> bool:
        return self.started is not None

    def note(self, came_of_it: object) -> None:
        """Note what the work returned, if it says anything."""
        self.skip_reason = came_of_it.reason if isinstance(came_of_it, Skipped) else None


def run_atomic(shared: SharedTransaction, turn: Turn, work: Work) -> Result:
    """Run the handler in a transaction that it shares; raises ConnectionBroken when the connection went with it."""
    result = _run(turn, work, shared.run)
    if shared.was_used:
        result.used_savepoint, result.changed_session = True, shared.is_changed
    return result


def run_plain(turn: Turn, work: Work) -> Result:
    """Run the handler outside any transaction; one that leaves a transaction open has failed."""
    session = _Session()
    result = _run(turn, work, partial(_call_outside, session))
    result.changed_session = session.is_changed
    return result


def _run(turn: Turn, work: Work, call: Callable[[Work], object]) -> Result:
    result, clock = Result(turn, _SUCCESS, turn.row.attempts + 1, time.time()), time.monotonic()
    try:
        came_of_it = call(work)
        if came_of_it is not None:
            result.note(came_of_it)
    except ConnectionBroken as exc:
        exc.started = result.started or 0
        raise
    except BaseException as exc:  # a handler that calls sys.exit() has failed; it must not end the drain uncharged
        result = replace(result, **(_uncharged(turn, exc) or failed(turn, exc)))
    result.duration_ms = round((time.monotonic() - clock) * 1000)
    return result


class _Session:
    """A session of which a run has all. `is_changed`: it set something that others must not see."""

    is_changed = False

    def watch(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
        """Note statements that set something."""
        self.is_changed = self.is_changed or sets_something(sql)
        return execute(sql, params, many, context)


def _call_outside(session: _Session, work: Work) -> object:
    was_inside = connection.in_atomic_block  # a test's transaction
    try:
        with connection.execute_wrapper(session.watch):
            came_of_it = work()
        if not was_inside and _is_in_transaction():
            raise TransactionLeftOpen
        return came_of_it
    finally:
        if not was_inside and (session.is_changed or _is_in_transaction()):
            connection.in_atomic_block = False
            connection.close()


def _is_in_transaction() -> bool:
    raw = connection.connection
    is_open = raw is not None and not raw.closed and raw.info.transaction_status != TransactionStatus.IDLE
    return connection.in_atomic_block or is_open or not connection.get_autocommit()


def drop_session() -> None:
    """Close the connection with whatever a handler left in its session; the next statement opens another.

    Inside somebody's transaction, as in a test, there is nothing to close.
    """
    if not connection.in_atomic_block:
        connection.close()


def failed(turn: Turn, exc: BaseException) -> dict[str, Any]:
    """Return what a run that raised comes to, as fields of a Result."""
    ruling = classify_error(exc, classifiers())
    row = turn.row
    decision = decide(ruling, attempts=row.attempts + 1, delays=row.delays, releases=turn.releases, budget=turn.budget)
    return _decided(decision, attribution(exc))


def lost(turn: Turn, *, last_reported: str | None = None) -> Result:
    """Return what a run whose process was lost comes to; its charge is in the row's attempts already."""
    return Result(
        turn=turn,
        kind=OutcomeKind.WORKER_LOST,
        attempts=turn.row.attempts,
        dead=Cause.WORKER_LOST if turn.is_spent else None,
        reason=FailureReason.LEASE_EXPIRED,
        failure=Failure(message=LOST_MESSAGE) if turn.is_spent else None,
        last_reported=last_reported,
    )


def log_loss(turn: Turn) -> None:
    """Write a lost run to the delivery log when the message runs on; a death writes its own."""
    if not turn.is_spent:
        log_without_run(turn.source, [turn.row], OutcomeKind.WORKER_LOST)


def log_without_run(source: str, rows: Sequence[Claimed], outcome: OutcomeKind) -> None:
    """Write an event for rows whose handler did not report; when the log is off, only for rows under recovery."""
    logs_all = conf().log_mode(source) != "off"
    events = [
        Event(
            message_id=row.message_id,
            cycle=row.cycle,
            attempt=row.attempts,
            outcome=outcome,
            failure=None,
            started_at=None,
            duration_ms=None,
        )
        for row in rows
        if logs_all or row.dead_letter_id is not None
    ]
    append_log(source, events, worker=heartbeat.get_instance().id, generation=conf().generation)


def given_back(turn: Turn) -> Result:
    """Return a run that counts for nothing, through no fault of the message. It waits, lest it spins."""
    wait = timedelta(seconds=conf().backoff_base_seconds)
    return Result(turn=turn, kind=OutcomeKind.RELEASED, attempts=turn.row.attempts + 1, delay=wait)


def _uncharged(turn: Turn, exc: BaseException) -> Mapping[str, Any] | None:
    """Return what a run comes to that ended through no fault of the message; None = the message is charged."""
    wait = timedelta(seconds=conf().backoff_base_seconds)
    if is_nobodys_fault(exc):
        return {"kind": OutcomeKind.RELEASED, "delay": wait}
    if turn.source == OUTBOX and isinstance(exc, NotReady):
        return {"kind": OutcomeKind.RELEASED, "delay": max(exc.wait, wait)}
    return None


def is_nobodys_fault(exc: BaseException) -> bool:
    """Say whether the database ended a transaction for the sake of another one, which may happen to any run."""
    states = {as_plain_str(safe_getattr(error, "sqlstate")) for error in (exc, safe_getattr(exc, "__cause__"))}
    return not states.isdisjoint((DEADLOCK, SERIALIZATION_FAILURE))


def _decided(decision: Decision, failure: Failure) -> dict[str, Any]:
    return {
        "kind": decision.kind,
        "dead": decision.dead,
        "reason": decision.reason,
        "delay": decision.delay,
        "failure": failure,
    }
