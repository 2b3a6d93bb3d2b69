"""When a worker repeats a request that has failed. See "A well-behaved client" in `docs/reference/protocol.md`."""

import random
import time

MAX_SECONDS = 15
"""A worker is back this soon after the dashboard, and tries several times before it stops counting as live."""
MAX_SHUTDOWN_SECONDS = 2
MAX_RETRY_AFTER_SECONDS = 60
"""A proxy's maintenance page may ask for hours, however soon the dashboard is back."""
MAX_SHUTDOWN_RETRY_AFTER_SECONDS = 3
"""Docker kills a container ten seconds after asking it to stop, and the spool may go with it."""


class Backoff:
    """The wait of one kind of request. It doubles with each failure, and is random so that workers drift apart."""

    def __init__(self, max_seconds: float = MAX_SECONDS, max_retry_after: float = MAX_RETRY_AFTER_SECONDS) -> None:
        self.max_seconds, self.max_retry_after = max_seconds, max_retry_after
        self.reset()

    def reset(self) -> None:
        self.interval = self.next_attempt = self.next_attempt_at_shutdown = 0.0

    def add_failure(self, retry_after: float = 0) -> None:
        """Start the next wait. `retry_after` is the number of seconds that the response has asked for."""
        now = time.monotonic()
        retry_after = min(retry_after, self.max_retry_after)
        self.interval = min(2 * self.interval or 1, self.max_seconds)
        self.next_attempt_at_shutdown = now + min(retry_after, MAX_SHUTDOWN_RETRY_AFTER_SECONDS)
        jitter = random.uniform(0, self.interval / 2)  # noqa: S311
        self.next_attempt = now + max(retry_after, self.interval / 2) + jitter

    def begin_shutdown(self) -> None:
        """Shorten the current wait and the later ones. Further calls change nothing."""
        if self.max_seconds > MAX_SHUTDOWN_SECONDS:
            self.max_seconds, self.max_retry_after = MAX_SHUTDOWN_SECONDS, MAX_SHUTDOWN_RETRY_AFTER_SECONDS
            self.next_attempt = self.next_attempt_at_shutdown

    @property
    def is_failing(self) -> bool:
        return self.interval > 0

    @property
    def seconds_left(self) -> float:
        return max(self.next_attempt - time.monotonic(), 0)
