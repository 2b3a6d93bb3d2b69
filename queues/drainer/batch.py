"""One claim, run to its end: groups that share a commit, runs that stand alone, the rest given back."""

import math
import time
from bisect import bisect
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import accumulate
from operator import attrgetter
from typing import Any
from uuid import UUID

import structlog
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connection, connections, transaction

from queues import circuits
from queues.conf import conf
from queues.core.exceptions import ClaimLost
from queues.core.outcomes import OutcomeKind
from queues.core.sources import Queue
from queues.drainer import recording
from queues.drainer.runners import turns_of
from queues.drainer.runs import (
    Result,
    drop_session,
    failed,
    given_back,
    is_nobodys_fault,
    run_atomic,
    run_plain,
)
from queues.drainer.savepoints import ConnectionBroken, SharedTransaction
from queues.drainer.speed import is_slow, note_duration
from queues.drainer.turns import Turn, Work
from queues.drainer.verdicts import before_run, before_run_alone
from queues.drainer.watch import Watch
from queues.runfile import RunFile
from queues.store import claims
from queues.store.bodies import Body, bodies
from queues.store.claims import Claimed, Held

log = structlog.get_logger(__name__)

_SUCCESS = OutcomeKind.SUCCESS
_BYTES = attrgetter("body_bytes")
AHEAD_AT_MOST = 1024 * 1024
"""Bytes of bodies that are read before their batch runs."""
SAVEPOINTS_AT_MOST = 50
"""In one transaction: of more than 64 the server keeps no list at hand, which every other reader pays for."""


@dataclass
class Batch:
    """The messages of one claim, `held` and noted. `counts` says what came of those that were recorded."""

    held: Held
    rows: list[Claimed]
    run_file: RunFile
    watch: Watch
    stopping: Callable[[], bool]
    counts: Counter[OutcomeKind] = field(default_factory=Counter)
    _waiting_streams: set[UUID] = field(default_factory=set)
    _bodies: dict[int, Body] = field(default_factory=dict)
    _cursors: dict[UUID, int] = field(default_factory=dict)
    """Of streams, the versions to which their cursors have moved since the bodies were read."""
    _settled: set[int] = field(default_factory=set)
    """Their positions."""
    _claimed_at: float = field(default_factory=time.monotonic)

    def run(self) -> None:
        """Run what can run, and give the rest back."""
        self.watch.hold(self.held)
        try:
            self._run_all()
            circuits.write()
        finally:
            self.watch.hold(None)
            left = [row.message_id for row in self.rows if row.position not in self._settled]
            replace(self.held, messages=tuple(left)).release()

    @property
    def queue(self) -> Queue:
        return self.held.queue

    @property
    def token(self) -> UUID:
        return self.held.token

    @property
    def is_full(self) -> bool:
        """Say whether there may be more to claim."""
        return len(self.rows) == conf().claim_batch

    @property
    def went_well(self) -> bool:
        """Say whether each message was handled, and none was given back for the time that the others took."""
        return self.counts[_SUCCESS] == len(self.rows)

    def read_ahead(self) -> None:
        """Read the first bodies before the batch runs; one that cannot be read is met again then.

        Large ones wait until they are needed, lest there are two portions of them in memory.
        """
        if sum(map(_BYTES, self.rows)) <= AHEAD_AT_MOST:
            with suppress(DatabaseError):
                self._bodies = self._read(self._portion(0))

    def give_back(self) -> None:
        """Give everything back without running anything."""
        self.held.release()

    def _run_all(self) -> None:
        waiting = deque(turns_of(self.queue, self.rows))
        while waiting and not self._must_stop(waiting[0]):
            if waiting[0].runs_alone:
                self._run_alone(waiting.popleft())
            elif not self._run_group(waiting):
                return

    def _must_stop(self, turn: Turn) -> bool:
        """Stop when asked, and when what is left has waited so long that others should have it."""
        return self.stopping() or (
            turn.index > 0 and time.monotonic() - self._claimed_at > conf().release_unstarted_seconds
        )

    # --- groups

    def _run_group(self, waiting: deque[Turn]) -> bool:
        """Run messages off the queue under one commit; False = the connection went, nothing more can run."""
        taken: list[Turn] = []
        try:
            self._settle(self._commit_group(waiting, taken))
        except Exception as exc:
            if broke := _broke_in(exc):
                self._after_broken_connection(broke)
                return False
            log.warning("group_rerun", queue=self.queue.name, messages=len(taken), error=str(exc)[:200])
            drop_session()
            self._forget()
            for turn in taken:
                self._run_alone(turn)
        return True

    def _commit_group(self, waiting: deque[Turn], taken: list[Turn]) -> list[Result]:
        results: list[Result] = []
        held_back = set(self._waiting_streams)
        with transaction.atomic(), SharedTransaction(connections[DEFAULT_DB_ALIAS]) as shared:
            run = partial(run_atomic, shared)
            for turn in self._members(waiting, results):
                taken.append(turn)  # also one that waits: if the group runs again, it comes before those behind it
                if turn.row.stream_id in held_back:
                    continue
                result = self._turn(turn, run)
                if result is not None:
                    results.append(result)
                    if result.kind is not _SUCCESS:
                        held_back |= _held_back_by(result)
            recording.write(results, self.token)
            _make_callbacks_robust()
        return results

    def _members(self, waiting: deque[Turn], results: list[Result]) -> Iterator[Turn]:
        """Take messages off the queue until the group is full, is long, or the next one should not be in it."""
        at_most, size = conf().commit_batch_size, _Size()
        while waiting and len(results) < at_most and not waiting[0].runs_alone:
            if results and (self.stopping() or size.is_full(results[-1]) or size.is_kept_waiting_by(waiting[0])):
                return
            yield waiting.popleft()

    # --- alone

    def _run_alone(self, turn: Turn) -> None:
        """Run one message in a transaction of its own, its start recorded first."""
        if turn.row.stream_id in self._waiting_streams:
            return
        certain = self._certain_or_failed(turn)
        if isinstance(certain, Result):
            self._record(certain)
        elif certain is not None and self._start(turn):
            self._run_started(turn, certain)

    def _certain_or_failed(self, turn: Turn) -> Work | Result | None:
        """Return what is certain; that the database cannot read the message is the message's own failure."""
        try:
            return self._certain(turn, before_run_alone)
        except DatabaseError as exc:
            if not connection.is_usable():
                raise
            log.warning("body_not_read", message_id=str(turn.row.message_id), error=str(exc)[:200])
            return Result(turn=turn, attempts=turn.row.attempts + 1, started=time.time(), **failed(turn, exc))

    def _start(self, turn: Turn) -> bool:
        is_held = claims.start(self.queue, token=self.token, message_id=turn.row.message_id)
        if not is_held:
            log.warning("claim_lost", queue=self.queue.name, message_id=str(turn.row.message_id))
        return is_held

    def _run_started(self, turn: Turn, work: Work) -> None:
        assert turn.runner is not None
        if not turn.runner.atomic:
            result = self._run(turn, work, run_plain)
            connection.close_if_unusable_or_obsolete()
            self._record(result)
            return
        ran: list[Result] = []
        try:
            with transaction.atomic(), SharedTransaction(connections[DEFAULT_DB_ALIAS]) as shared:
                ran.append(self._run(turn, work, partial(run_atomic, shared)))
                recording.write(ran, self.token)
                _make_callbacks_robust()
        except ClaimLost:
            self._forget()
            log.warning("claim_lost", queue=self.queue.name, message_id=str(turn.row.message_id))
        except Exception as exc:
            self._forget()
            if broke := _broke_in(exc):
                self._after_broken_connection(broke)
                return
            if not ran:  # nothing was run: the fault is the database's or ours, and the recorded start says the rest
                raise
            log.warning("not_recorded", message_id=str(turn.row.message_id), error=str(exc)[:200])
            drop_session()
            self._record(_when_recording_failed(ran[0], exc))
        else:
            self._settle(ran)

    # --- one message

    def _turn(self, turn: Turn, run: Callable[[Turn, Work], Result]) -> Result | None:
        """Return what comes of one message, run or not; None = its row is gone."""
        certain = self._certain(turn, before_run)  # nothing that is spent or was lost is in a group
        return certain if certain is None or isinstance(certain, Result) else self._run(turn, certain, run)

    def _certain(self, turn: Turn, before: Callable[[Turn, Body], Work | Result]) -> Work | Result | None:
        body = self._body(turn)
        if body is None:
            return None
        moved_to = self._cursors.get(turn.row.stream_id) if turn.row.stream_id else None
        return before(turn, body if moved_to is None else body._replace(cursor=moved_to))

    def _run(self, turn: Turn, work: Work, run: Callable[[Turn, Work], Result]) -> Result:
        assert turn.runner is not None
        try:
            with self.run_file.running(turn.index):
                self.watch.begins(turn.row, turn.runner.time_limit)
                result = run(turn, work)
        except ConnectionBroken as exc:
            raise _Broke(turn, exc.__cause__ or exc, exc.started) from exc
        finally:
            self.watch.ends()
        note_duration(turn.kind, result.duration_ms or 0)
        return result

    def _body(self, turn: Turn) -> Body | None:
        """Return the body, fetching it with those behind it under a byte budget; None = the row is gone."""
        if turn.row.position not in self._bodies:
            self._bodies = self._read(self._portion(turn.index))
        return self._bodies.get(turn.row.position)

    def _forget(self) -> None:
        """Forget what was read and done since: it was rolled back."""
        self._bodies.clear()
        self._cursors.clear()

    def _read(self, message_ids: list[UUID]) -> dict[int, Body]:
        """Read bodies; if that fails, the first one only. A failure in a group is the group's: it runs again alone."""
        try:
            return bodies(self.queue.source, message_ids)
        except DatabaseError:
            if connection.in_atomic_block:
                raise
            return bodies(self.queue.source, message_ids[:1])

    def _portion(self, start: int) -> list[UUID]:
        """Return the ids of as many rows from there on as fit the byte budget, one at least."""
        rows = self.rows[start : start + conf().commit_batch_size]
        fitting = bisect(list(accumulate(map(_BYTES, rows))), conf().claim_bytes)
        return [row.message_id for row in rows[: max(fitting, 1)]]

    # --- afterwards

    def _settle(self, results: list[Result]) -> None:
        """Take note of what was committed."""
        if any(result.changed_session for result in results):
            drop_session()
        self.counts.update([result.kind for result in results])
        self._settled.update([result.turn.row.position for result in results])
        for result in results:
            if result.kind is not _SUCCESS:
                self._waiting_streams |= _held_back_by(result)

    def _record(self, result: Result) -> None:
        """Record one result in a transaction of its own; a death that cannot be recorded waits and is reported."""
        try:
            with transaction.atomic():
                recording.write([result], self.token)
        except ClaimLost:
            log.warning("claim_lost", queue=self.queue.name, message_id=str(result.turn.row.message_id))
            return
        except Exception as exc:
            if result.dead is None:
                self._note_unrecorded(result)
                raise
            log.exception("dead_letter_move_failed", message_id=str(result.turn.row.message_id), error=str(exc)[:200])
            self._record(replace(result, dead=None))
            return
        self._settle([result])

    def _note_unrecorded(self, result: Result) -> None:
        """Leave a run that counts, and that the database could not be told of, to the next sweep."""
        if result.ran and result.kind is not OutcomeKind.RELEASED:
            self.run_file.unrecorded(self.rows.index(result.turn.row))

    def _after_broken_connection(self, broke: "_Broke") -> None:
        """Charge the message that was running when the connection went; the others are given back."""
        drop_session()
        log.warning("connection_lost_in_handler", message_id=str(broke.turn.row.message_id))
        turn = broke.turn
        attempts, outcome = turn.row.attempts + 1, failed(turn, broke.cause)
        self._record(Result(turn=turn, attempts=attempts, started=broke.started, **outcome))


class _Broke(Exception):
    """A handler took the connection with it."""

    def __init__(self, turn: Turn, cause: BaseException, started: float) -> None:
        super().__init__(str(cause))
        self.turn, self.cause, self.started = turn, cause, started


def _broke_in(exc: BaseException | None) -> _Broke | None:
    """Return the break behind an error: what leaves a transaction connects again, and raises its own when it cannot."""
    while exc is not None and not isinstance(exc, _Broke):
        exc = exc.__context__
    return exc


def _when_recording_failed(result: Result, exc: Exception) -> Result:
    """Return what a run comes to whose recording failed, so that its work is rolled back.

    What it reported stands. A success does not: a deadlock is nobody's fault, anything else the run's.
    """
    if result.kind is not OutcomeKind.SUCCESS:
        return result
    if is_nobodys_fault(exc):
        return given_back(result.turn)
    return replace(result, **failed(result.turn, exc))


def _held_back_by(result: Result) -> set[UUID]:
    """Return the stream that waits behind a message which has not succeeded, unless it is dead and holds nothing."""
    holds = result.dead is None or result.turn.holds
    stream = result.turn.row.stream_id
    return {stream} if holds and stream is not None else set()


class _Size:
    """What the runs of a group have come to so far."""

    def __init__(self) -> None:
        self._last: Result | None = None
        self._until, self._savepoints, self._quick = math.inf, 0, ""

    def is_full(self, last: Result) -> bool:
        """Count the last run; say whether the group should be committed before another one."""
        if last is not self._last:
            if self._last is None:
                self._until = time.monotonic() + (conf().commit_batch_ms - (last.duration_ms or 0)) / 1000
            self._last = last
            self._savepoints += last.used_savepoint
        return last.changed_session or self._savepoints >= SAVEPOINTS_AT_MOST or time.monotonic() > self._until

    def is_kept_waiting_by(self, turn: Turn) -> bool:
        """Say whether a run may outlast the group; asked again only when that may have changed since the last one."""
        if self._quick != turn.row.message_type or (self._last is not None and self._last.duration_ms):
            if is_slow(turn.kind):
                return True
            self._quick = turn.row.message_type
        return False


def _make_callbacks_robust() -> None:
    """Let each on-commit callback of the group fail for itself: the others still run, and it is logged."""
    pending: list[Any] = connection.run_on_commit  # (savepoints, callback, robust); the stubs know only two
    robust: list[Any] = [(entry[0], partial(_call_back, entry[1]), True) for entry in pending]
    connection.run_on_commit = robust


def _call_back(callback: Callable[[], object]) -> None:
    try:
        callback()
    except BaseException as exc:  # the group is committed: nothing that a callback raises may end the drain
        log.exception("on_commit_failed", error=str(exc)[:200])
