"""Decide which lane goes first when a process cannot run them all.

The lane that has recently used the least thread time goes first. Taking turns by message would not be fair: beside a
backlog of one-minute reports, only one email would be sent each minute.
"""

import random
import time
from collections.abc import Iterable
from typing import NamedTuple

from queues.core.sources import Queue
from queues.drainer.lanes import Lane

HALF_LIFE_SECONDS = 5
"""A lane's recorded usage halves in this time, so a lane that is kept waiting eventually comes first."""
FORGET_AFTER_SECONDS = 3600


class _Usage(NamedTuple):
    seconds: float
    measured_at: float


class RecentUsage:
    """Tracks how many seconds the worker threads of each lane have recently run, with exponential decay.

    A process keeps one instance for all its drains. If each drain started from zero, a slow lane could go first and use
    up the whole drain, again and again.
    """

    def __init__(self) -> None:
        self._by_lane: dict[tuple[Queue, str], _Usage] = {}
        self._measured_at = time.monotonic()

    def measure(self, lanes: Iterable[Lane]) -> None:
        """Charge each lane for the time since the previous call, multiplied by its number of worker threads."""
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
        # Break ties at random. If Celery replaces the process after each drain, every drain starts with a tie, and a
        # fixed order would always favour the same lane.
        random.shuffle(shuffled)
        return sorted(shuffled, key=self._get_seconds)

    def forget_idle_lanes(self) -> None:
        """Drop the lanes that have not run for FORGET_AFTER_SECONDS, so that memory use stays bounded."""
        cutoff = time.monotonic() - FORGET_AFTER_SECONDS
        self._by_lane = {key: usage for key, usage in self._by_lane.items() if usage.measured_at > cutoff}

    def _get_seconds(self, lane: Lane) -> float:
        """Return the lane's usage in seconds, decayed to the time of the latest measurement."""
        usage = self._by_lane.get((lane.queue, lane.name))
        if usage is None:
            return 0
        half_lives = (self._measured_at - usage.measured_at) / HALF_LIFE_SECONDS
        return float(usage.seconds * 0.5**half_lives)
