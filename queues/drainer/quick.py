"""Keep the wake-ups of a steady load cheap, by making most of their drains *quick*.

A thorough drain checks the subscriptions, polls every queue until none has work, and saves a heartbeat and the
handlers' counts. For a lone message, that is most of the work. So within THOROUGH_SECONDS of such a drain, the next
wake-up only polls its own source once, and runs what it finds. A message that is sent later has its own wake-up.

A quick drain becomes thorough if it lasts until its next poll, or if any of its messages does not succeed.
"""

import math
import time
from collections.abc import Collection, Iterable

from queues.core.sources import Queue
from queues.drainer.counts import HandlerCounter
from queues.drainer.lanes import Lane

THOROUGH_SECONDS = 1


class RecentDrains:
    """The state that the drains of a process leave for its next quick drain.

    Attributes:
        counter: Holds the counts of quick drains, for at most THOROUGH_SECONDS.
        seconds_per_message: The estimate of each lane, so that one claim can take all of its messages.
    """

    def __init__(self) -> None:
        self.counter = HandlerCounter()
        self.seconds_per_message: dict[tuple[Queue, str], float] = {}
        self._targets: set[str] = set()
        self._thorough_at = -math.inf

    def allows_quick(self, targets: Collection[str]) -> bool:
        return self._targets == set(targets) and time.monotonic() < self._thorough_at + THOROUGH_SECONDS

    def record(self, targets: Collection[str], lanes: Iterable[Lane], *, is_quick: bool) -> None:
        if not is_quick:
            self._targets = set(targets)
            self._thorough_at = time.monotonic()
            self.seconds_per_message = {}
        for lane in lanes:
            if lane.seconds_per_message:
                self.seconds_per_message[lane.queue, lane.name] = lane.seconds_per_message
