"""The next claim, made while the last one runs: the server and this process work at the same time."""

import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from threading import Lock
from types import TracebackType
from typing import Self

import structlog
from django.db import Error as DatabaseError
from django.db import connection

from queues.conf import conf
from queues.drainer.batch import Batch
from queues.drainer.lanes import Lanes
from queues.drainer.watch import Watch

log = structlog.get_logger(__name__)


class Ahead:
    """Makes the claims of a drain; one ahead, by a thread and a connection of its own, when it was asked to.

    claim: makes a claim of a queue; None = nothing is due. What was claimed ahead and is not wanted soon is given back,
    so that a handler that turns out to be slow keeps nobody else's messages.
    """

    def __init__(self, claim: Callable[[Lanes], Batch | None], watch: Watch) -> None:
        self._claim = claim
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="queues-ahead")
        self._taking = Lock()
        self._batch: Future[Batch | None] | None = None
        self._lanes: Lanes | None = None
        self._since = 0.0
        watch.meanwhile = self._give_back_if_late

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Give back what was not taken, and let the thread and its connection go."""
        try:
            _give_back(self._take())
        finally:
            if self._lanes is not None:
                self._thread.submit(_leave)
            self._thread.shutdown()

    def start(self, lanes: Lanes) -> None:
        """Begin to claim from the queue; not inside a test's transaction, whose rows nobody else sees."""
        if not connection.in_atomic_block:
            self._lanes, self._since = lanes, time.monotonic()
            self._batch = self._thread.submit(self._claim_and_read, lanes)

    def next(self, lanes: Lanes) -> Batch | None:
        """Return the next batch of the queue; None = nothing is due. Raises what a claim ahead has raised."""
        batch = self._take()
        if batch is not None and self._lanes is not lanes:
            _give_back(batch)
            batch = None
        return batch or self._claim(lanes)

    def _take(self) -> Batch | None:
        with self._taking:
            batch, self._batch = self._batch, None
        return None if batch is None else batch.result()

    def _claim_and_read(self, lanes: Lanes) -> Batch | None:
        try:
            batch = self._claim(lanes)
            if batch is not None:
                batch.read_ahead()
            return batch
        finally:
            connection.close_if_unusable_or_obsolete()

    def _give_back_if_late(self) -> None:
        """Do so in the thread that watches, which waits for no claim: one that is being made is looked at again."""
        with self._taking:
            batch = self._batch
            is_late = time.monotonic() - self._since > conf().release_unstarted_seconds
            if batch is None or not is_late or not batch.done() or batch.exception() is not None:
                return
            try:
                _give_back(batch.result())
            except DatabaseError as exc:  # then it is run, if it is still held
                log.warning("not_given_back", error=str(exc)[:200])
                connection.close()
            else:
                self._batch = None


def _give_back(batch: Batch | None) -> None:
    if batch is not None:
        batch.give_back()


def _leave() -> None:
    connection.close()  # of the thread that runs this
