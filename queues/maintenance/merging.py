"""Merge a backlog of wake-ups, so that a worker gets through the backlog with a few queries a second.

Wake-ups pile up in the broker while workers are stopped or busy, and most of them then find nothing to do. Each process
remembers what it has done recently. A task that would only repeat that work sends a delayed wake-up instead. Losing
this state is harmless: a new process makes a few more queries.
"""

import math
import time
from collections import Counter
from dataclasses import dataclass, replace

from queues.maintenance.ticks import TICK_PRECISION
from queues.workers import schedule, wakeups

MAX_EMPTY_DRAINS = 10
"""After this many drains in a row have found nothing, the process is working through a backlog of wake-ups."""
MERGE_SECONDS = 0.25
"""For this long after a poll, or a drain of such a backlog, further wake-ups are merged into a single later one."""


@dataclass
class Stopwatch:
    """Measures the time since this process last did something."""

    restarted_at: float = -math.inf

    def restart(self) -> None:
        self.restarted_at = time.monotonic()

    @property
    def seconds(self) -> float:
        """The seconds since the last restart, or infinity before the first."""
        return time.monotonic() - self.restarted_at


since_poll = Stopwatch()
since_recorded_tick = Stopwatch()
_since_drain: dict[str, Stopwatch] = {}
_empty_drains: Counter[str] = Counter()
"""For each source, the number of consecutive drains that have found nothing."""


def record_drain(source: str, *, was_empty: bool) -> None:
    """Remember that this process has just drained a source."""
    _since_drain.setdefault(source, Stopwatch()).restart()
    if was_empty:
        _empty_drains[source] += 1
    else:
        _empty_drains[source] = 0


def should_merge_drain(source: str) -> bool:
    """Return True if this process keeps finding the source empty, and last did so within MERGE_SECONDS."""
    return _empty_drains[source] >= MAX_EMPTY_DRAINS and _since_drain[source].seconds < MERGE_SECONDS


def drain_later(source: str) -> None:
    """Request a drain after MERGE_SECONDS, in case the merged wake-up was sent for a new message."""
    wakeups.send(replace(wakeups.DRAIN_WAKEUPS[source], delay_seconds=MERGE_SECONDS))


def should_record_tick() -> bool:
    """Return True unless this process has recorded a tick from beat within TICK_PRECISION."""
    return since_recorded_tick.seconds >= TICK_PRECISION.total_seconds()


def should_merge_poll() -> bool:
    """Return True if this process has polled within MERGE_SECONDS."""
    return since_poll.seconds < MERGE_SECONDS


def poll_later() -> None:
    """Request a poll after MERGE_SECONDS, in case work has become due since the last poll."""
    role = schedule.get_tick().role
    wakeups.send(wakeups.Wakeup(task=wakeups.RUN_DUE_TASK, role=role, delay_seconds=MERGE_SECONDS))
