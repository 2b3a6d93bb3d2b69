"""A timer that a loop polls, in order to do something at a fixed interval."""

import time


class Timer:
    """A timer that is due every `interval` seconds. It is first due after `first` seconds, by default one interval."""

    def __init__(self, interval: float, *, first: float | None = None) -> None:
        self.interval = interval
        self.due_at = time.monotonic() + (interval if first is None else first)

    def is_due(self) -> bool:
        """Return True and restart the timer if it is due."""
        if time.monotonic() < self.due_at:
            return False
        self.due_at = time.monotonic() + self.interval
        return True
