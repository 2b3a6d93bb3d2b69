"""Decide which lane goes first when a process cannot run all of its due lanes at once.

The lane that has recently used the least time goes first. Taking turns by message would not be fair: beside a backlog
of one-minute reports, only one email would be sent each minute.
"""

import random
import time
from collections.abc import Iterable
from typing import NamedTuple

from queues.core.sources import Queue
from queues.drainer.lanes import Lane

HALF_LIFE_SECONDS = 5
"""Used time counts half as much after this long, so a lane that has to wait always comes first in the end."""
FORGET_AFTER_SECONDS = 3600


class _Usage(NamedTuple):
    seconds: float
    measured_at: float


class RecentUsage:
    """The time for which the worker threads of each lane have recently run.

    A process keeps this between drains. One slow handler can outlast a drain, and must not come first in each new one.
    """

    def __init__(self) -> None:
        self._by_lane: dict[tuple[Queue, str], _Usage] = {}
        self._measured_at = time.monotonic()

    def measure(self, lanes: Iterable[Lane]) -> None:
        """Add the time since the previous call to the lanes, once for each of their worker threads."""
        now = time.monotonic()
        elapsed = now - self._measured_at
        self._measured_at = now
        for lane in lanes:
            if lane.workers:
                seconds = self._get_seconds(lane) + elapsed * len(lane.workers)
                self._by_lane[lane.queue, lane.name] = _Usage(seconds, now)

    def sort(self, lanes: Iterable[Lane]) -> list[Lane]:
        """Return the lanes, starting with the one that has used the least time."""
        shuffled = list(lanes)
        random.shuffle(shuffled)  # Celery may replace the process after each drain, and then all lanes are equal.
        return sorted(shuffled, key=self._get_seconds)

    def forget_idle_lanes(self) -> None:
        """Drop the lanes that have not run for FORGET_AFTER_SECONDS. An outbox can have any number of destinations."""
        cutoff = time.monotonic() - FORGET_AFTER_SECONDS
        self._by_lane = {key: usage for key, usage in self._by_lane.items() if usage.measured_at > cutoff}

    def _get_seconds(self, lane: Lane) -> float:
        usage = self._by_lane.get((lane.queue, lane.name))
        if usage is None:
            return 0
        half_lives = (self._measured_at - usage.measured_at) / HALF_LIFE_SECONDS
        return float(usage.seconds * 0.5**half_lives)
