"""A drain: claim, run and record until the source is empty or the time is up."""

import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from random import randrange
from uuid import UUID, uuid4

import structlog

from queues import heartbeat, hooks, perspectives
from queues.conf import conf
from queues.core.outcomes import OutcomeKind
from queues.core.sources import INBOX, PERSPECTIVES, SOURCES
from queues.drainer.ahead import Ahead
from queues.drainer.batch import Batch
from queues.drainer.interpreter import tuned
from queues.drainer.lanes import Lanes
from queues.drainer.losses import sweep
from queues.drainer.runners import queues_of
from queues.drainer.runs import drop_session
from queues.drainer.watch import Watch
from queues.runfile import RunFile
from queues.store import claims
from queues.store.claims import Claimed, Held

log = structlog.get_logger(__name__)


@dataclass(frozen=True, kw_only=True)
class Report:
    """What a drain did. `more`: it stopped while messages were due."""

    counts: Counter[OutcomeKind] = field(default_factory=Counter)
    more: bool = False

    @property
    def messages(self) -> int:
        return self.counts.total()


def drain(
    source: str,
    *,
    seconds: float | None,
    at_most: int | None = None,
    stopping: Callable[[], bool] = lambda: False,
) -> Report:
    """Drain the source for at most `seconds` (None = until nothing is due), or until asked to stop.

    at_most: do nothing when so many other processes drain the source already. Raises ValueError for no source.
    """
    if source not in SOURCES:
        raise ValueError(f"{source} is no source; one of {', '.join(SOURCES)} is drained")
    place = _Place(source, at_most)
    sweep(conf().journal_dir)
    if source == PERSPECTIVES:
        perspectives.subscribe()
    if source == INBOX:
        hooks.subscribe()
    counts: Counter[OutcomeKind] = Counter()
    with _ALONE:
        if not place.take():
            return Report()
        with _at_work(place) as (run_files, watch):
            until = math.inf if seconds is None else time.monotonic() + seconds
            must_stop = partial(_must_stop, stopping, until)
            claim = partial(_claim, run_files=run_files, watch=watch, stopping=stopping, must_stop=must_stop)
            with tuned(), Ahead(claim, watch) as ahead:
                more = _drain(ahead, place, counts, must_stop)
    if counts:
        log.info("drained", source=source, **{str(kind): count for kind, count in counts.items()})
    return Report(counts=counts, more=more)


_ALONE = threading.Lock()
"""A process notes one run at a time, so drains in threads of one process take turns."""


class _Place:
    """The drain's place among those of its source."""

    def __init__(self, source: str, at_most: int | None) -> None:
        self.source, self._at_most = source, at_most
        self.is_taken = False

    def take(self) -> bool:
        """Return whether this drain has a place, taking one unless it has."""
        self.is_taken = self.is_taken or heartbeat.take_place(self.source, self._at_most)
        return self.is_taken

    def give_up(self) -> None:
        heartbeat.give_up_place()
        self.is_taken = False


@contextmanager
def _at_work(place: _Place) -> Iterator[tuple[deque[RunFile], Watch]]:
    """Note and watch what runs. After an error what could not be settled is left to the next sweep.

    There is a file for the claim that runs, and one for the claim that is made meanwhile.
    """
    folder, instance_id, capacity = conf().journal_dir, heartbeat.get_instance().id, conf().claim_batch
    run_files = deque(RunFile(folder, instance_id, capacity, number=number) for number in (1, 2))
    watch = Watch()
    watch.start()
    try:
        yield run_files, watch
        watch.stop()
        if place.is_taken:
            place.give_up()
    except BaseException:
        watch.stop()
        drop_session()
        for run_file in run_files:
            run_file.leave()
        raise
    for run_file in run_files:
        run_file.close()


def _drain(ahead: Ahead, place: _Place, counts: Counter[OutcomeKind], must_stop: Callable[[], bool]) -> bool:
    """Take batches of the source's queues in turn, so that none starves, until a whole round finds nothing.

    The last round goes without a place: a wake-up that still found all places taken has ended, and what was sent
    with it is found by this round, since it was committed before the place was given up. Returns whether
    messages may be due still.
    """
    waiting = deque(Lanes(queue) for queue in queues_of(place.source))
    waiting.rotate(randrange(len(waiting) or 1))  # noqa: S311 - short drains do not all begin with the same queue
    idle, goes_well = 0, False
    while waiting:
        if must_stop():
            return True
        batch = ahead.next(waiting[0])
        waiting.rotate(-1)
        if batch is not None:
            idle = 0
            if not place.take():
                batch.give_back()
                return True
            if goes_well and batch.is_full:
                ahead.start(waiting[0])
            batch.run()
            counts.update(batch.counts)
            goes_well = batch.went_well
        elif (idle := idle + 1) == len(waiting):
            if not place.is_taken:
                return False
            place.give_up()
            idle = 0
    return False


def _must_stop(stopping: Callable[[], bool], until: float) -> bool:
    return stopping() or time.monotonic() >= until


def _claim(
    lanes: Lanes,
    *,
    run_files: deque[RunFile],
    watch: Watch,
    stopping: Callable[[], bool],
    must_stop: Callable[[], bool],
) -> Batch | None:
    """Claim a batch, or return None when nothing is due."""
    token, run_file = uuid4(), run_files[0]
    run_files.rotate()  # the next claim may be made while this one runs
    run_file.claiming(lanes.queue, token)
    rows = _first_rows(lanes, token, must_stop)
    if not rows and lanes.renewed():
        rows = _rows(lanes, token, lanes.due())
    if not rows:
        return None
    held = Held.of(lanes.queue, token, rows)
    run_file.claimed(held)
    return Batch(held=held, rows=rows, run_file=run_file, watch=watch, stopping=stopping)


def _first_rows(lanes: Lanes, token: UUID, must_stop: Callable[[], bool]) -> list[Claimed] | None:
    """Claim, passing by a crowd of streams that may not run now, or that have still to be admitted."""
    limit = conf().claim_batch * 2
    while True:
        has_more = claims.admit(lanes.queue, limit) == limit
        rows = _rows(lanes, token, lanes.due())
        if rows or must_stop() or (rows is not None and not has_more):
            return rows


def _rows(lanes: Lanes, token: UUID, due: Sequence[str]) -> list[Claimed] | None:
    return claims.claim(
        lanes.queue,
        instance_id=heartbeat.get_instance().id,
        token=token,
        limit=conf().claim_batch,
        per_stream=conf().claim_per_stream,
        lease=conf().lease,
        generation=conf().generation,
        lanes=due,
        marks=lanes.marks,
    )
