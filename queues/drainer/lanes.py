"""Lanes: the message types, destinations and perspectives that a drainer schedules independently of each other."""

from collections import deque
from concurrent.futures import Future
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING

from queues.conf import conf
from queues.core import tuning
from queues.core.registry import Handler
from queues.core.sources import Queue
from queues.store.claims import ClaimedMessage, ClaimKind

if TYPE_CHECKING:
    from queues.drainer.claim import Job

PREFETCH_SECONDS = 0.2
"""A lane claims no more than it expects to start within this time. The rest is left to other drainers."""


@dataclass(eq=False)
class Lane:
    """The state of one lane during a drain.

    Attributes:
        handler: None if no worker handles the lane, in which case its overdue messages are dead-lettered.
        due: The kinds of claim that the last poll found work for. They take turns.
        ready: Claimed jobs that no worker thread has taken yet.
        workers: The threads that are executing jobs of this lane.
        seconds_per_message: A moving average of recent deliveries, or None before the first.
        longest_seconds: The longest time for which one of the lane's claims has occupied the process.
        last_claimed: The next claim starts after this row, which skips the index entries of deleted rows.
    """

    queue: Queue
    name: str
    handler: Handler | None
    due: deque[ClaimKind] = field(default_factory=deque)
    ready: deque["Job"] = field(default_factory=deque)
    workers: set[Future[object]] = field(default_factory=set)
    seconds_per_message: float | None = None
    longest_seconds: float = 0
    last_claimed: ClaimedMessage | None = None

    @property
    def concurrency(self) -> int:
        return self.handler.concurrency if self.handler else 1

    @property
    def is_atomic(self) -> bool:
        """True if each of the lane's workers needs a database connection the whole time."""
        return self.handler is None or self.handler.atomic

    @property
    def min_overdue(self) -> timedelta:
        """How long a message must have been due before it is claimed."""
        return timedelta(seconds=0 if self.handler else conf().unhandled_grace_seconds)

    @property
    def prefetch_per_worker(self) -> int:
        """The number of messages that one worker is expected to finish within PREFETCH_SECONDS."""
        return int(PREFETCH_SECONDS / self.seconds_per_message) if self.seconds_per_message else 0

    def observe(self, seconds_per_message: float) -> None:
        """Update the moving average with the duration of a finished job."""
        previous = self.seconds_per_message or seconds_per_message
        self.seconds_per_message = 0.75 * previous + 0.25 * seconds_per_message

    def get_claim_limit(self, idle_workers: int) -> int:
        """Return how many messages to claim now, given the number of workers that could be started."""
        target = idle_workers + (len(self.workers) + idle_workers) * self.prefetch_per_worker
        target = min(target, 2 * tuning.CLAIM_BATCH)
        waiting = sum(len(job.deliveries) for job in self.ready.copy())
        # Refilling at the halfway point keeps the workers busy with few claims.
        return min(target - waiting, tuning.CLAIM_BATCH) if waiting <= target // 2 else 0
