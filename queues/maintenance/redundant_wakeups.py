"""Skip redundant wake-ups, so that a worker clears a backlog of them with only a few queries a second.

Wake-ups pile up in the broker while workers are stopped or busy, and most of them then find nothing to do. So each
process remembers when it last drained and polled. A task that comes too soon afterwards is *merged*: it makes no query,
and only requests one delayed wake-up.

This state is kept in memory. Losing it is harmless: a new process makes a few more queries.
"""

import math
import time
from collections import Counter
from dataclasses import dataclass, replace

from queues.maintenance.beat_watch import TICK_PRECISION
from queues.workers import schedule, wakeups

MAX_EMPTY_DRAINS = 10
"""After this many drains in a row have found nothing, the process is working through a backlog of wake-ups."""
MERGE_SECONDS = 0.25
"""A wake-up that comes within this time after a poll or a drain may be merged."""
STALE_SECONDS = 2
"""A wake-up that is younger than this may only seem old, because its sender's clock is behind."""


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
_since_drain_start: dict[str, Stopwatch] = {}
_empty_drains: Counter[str] = Counter()
"""For each target, the number of consecutive drains that have found nothing."""


def record_drain(target: str, *, started_at: float, was_empty: bool) -> None:
    """Remember that this process has just drained a target. `started_at` is a `time.monotonic()` value."""
    _since_drain_start[target] = Stopwatch(started_at)
    _since_drain.setdefault(target, Stopwatch()).restart()
    if was_empty:
        _empty_drains[target] += 1
    else:
        _empty_drains[target] = 0


def should_merge_drain(target: str, *, sent_at: float | None) -> bool:
    """Return True if a wake-up for `target` probably announces nothing new, so that its drain can be postponed.

    That is assumed in two cases:

    - The wake-up was sent before the last drain began. While messages keep arriving, no drain is empty, so a slow
      worker would otherwise drain once for each wake-up, and fall ever further behind them.
    - For MERGE_SECONDS after a drain, if the last MAX_EMPTY_DRAINS drains were all empty.

    Args:
        sent_at: When the wake-up was sent, in seconds since the epoch on its sender's clock, if it says.
    """
    age = time.time() - sent_at if sent_at else 0
    since_drain_start = _since_drain_start.get(target, Stopwatch()).seconds
    if age > max(since_drain_start, STALE_SECONDS):
        return True
    return _empty_drains[target] >= MAX_EMPTY_DRAINS and _since_drain[target].seconds < MERGE_SECONDS


def drain_later(target: str) -> None:
    """Request a drain after MERGE_SECONDS, in case the wake-up that was skipped announced a new message."""
    wakeups.send(replace(wakeups.get_drain_wakeup(target), delay_seconds=MERGE_SECONDS))


def should_record_tick() -> bool:
    """Return True if the arrival of a tick should be saved in the database, as evidence that beat is running.

    A process saves at most one tick in each TICK_PRECISION interval.
    """
    return since_recorded_tick.seconds >= TICK_PRECISION.total_seconds()


def should_merge_poll() -> bool:
    """Return True if a poll can be postponed, because this process has polled within the last MERGE_SECONDS."""
    return since_poll.seconds < MERGE_SECONDS


def poll_later() -> None:
    """Request a poll after MERGE_SECONDS, in case a message or periodic job has become due since the last poll."""
    role = schedule.get_tick().role
    wakeups.send(wakeups.Wakeup(task=wakeups.RUN_DUE_TASK, role=role, delay_seconds=MERGE_SECONDS))
