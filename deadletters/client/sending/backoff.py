"""Decide when a worker repeats a failed request. See "A well-behaved client" in `docs/reference/protocol.md`."""

import random
import time

MAX_SECONDS = 15
"""The longest back-off.

It is short enough for a worker to reconnect soon after an outage, and to retry several times before the dashboard stops
counting it as live.
"""
MAX_SHUTDOWN_SECONDS = 2
"""The longest back-off while the worker is shutting down."""
MAX_RETRY_AFTER_SECONDS = 60
"""The longest `Retry-After` that is obeyed. A proxy's maintenance page may ask for hours, even in a short outage."""
MAX_SHUTDOWN_RETRY_AFTER_SECONDS = 3
"""The longest `Retry-After` that is obeyed during a shutdown.

Docker kills a stopping container after ten seconds, and its spool may be lost.
"""


class Backoff:
    """Exponential back-off for one kind of request, with random jitter so that workers do not retry together.

    Attributes:
        max_seconds: The highest value of `interval`.
        max_retry_after: The longest wait, in seconds, that a response can ask for.
        interval: The current back-off in seconds. It is 0 after a success, and doubles from 1 with each failure.
        next_attempt: The monotonic time at which the request may be repeated.
        next_attempt_at_shutdown: An earlier time, which replaces `next_attempt` if the worker begins to shut down.
    """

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
        """Shorten the current wait and all later waits, because the worker is stopping. Safe to call repeatedly."""
        if self.max_seconds > MAX_SHUTDOWN_SECONDS:
            self.max_seconds, self.max_retry_after = MAX_SHUTDOWN_SECONDS, MAX_SHUTDOWN_RETRY_AFTER_SECONDS
            self.next_attempt = self.next_attempt_at_shutdown

    @property
    def is_failing(self) -> bool:
        return self.interval > 0

    @property
    def seconds_left(self) -> float:
        return max(self.next_attempt - time.monotonic(), 0)
