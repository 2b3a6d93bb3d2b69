"""Compute the delay before a failed message is retried.

By default, the delay grows exponentially (`backoff`). A handler can list its own delays with `@handles(backoff=...)`
instead (`choose_handler_delay`). Both add random jitter, to spread out the messages that failed together.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from queues.core.exceptions import InvalidSetting

MAX_HANDLER_DELAY = timedelta(days=30)
HANDLER_JITTER = 0.1
"""The largest fraction that is added to a handler's delay, so that messages which failed together spread out."""


def backoff(failures: int, *, base: timedelta, factor: float, cap: timedelta, spread: float) -> timedelta:
    """Return the delay before the next attempt.

    Args:
        failures: The number of failed attempts so far.
        base: The delay after the first failure.
        factor: The multiplier for each further failure.
        cap: The maximum delay.
        spread: A random number in [0, 1), which scales the delay to between 50% and 100%.
    """
    try:
        # A huge float power overflows immediately, whereas a huge integer power would be computed in full.
        delay = min(base * float(factor) ** (max(failures, 1) - 1), cap)
    except OverflowError:
        delay = cap
    return delay * (0.5 + spread / 2)


def parse_handler_delays(value: object) -> tuple[timedelta, ...]:
    """Convert the `backoff` argument of `handles` to its delays. None gives an empty tuple.

    Raises:
        InvalidSetting: The value is neither a usable delay nor a non-empty list or tuple of them.
    """
    if value is None:
        return ()
    expected = (
        "a delay or a non-empty list of delays, such as 30 or [60, 600, 3600]. A delay is a number of seconds or a"
        f" timedelta, greater than 0 and at most {MAX_HANDLER_DELAY.days} days"
    )
    items: Sequence[Any] = value if isinstance(value, list | tuple) else [value]
    if not items:
        raise InvalidSetting("backoff", value, expected)
    delays = []
    for item in items:
        seconds = item.total_seconds() if isinstance(item, timedelta) else item
        if type(seconds) not in (int, float) or not 0 < seconds <= MAX_HANDLER_DELAY.total_seconds():
            raise InvalidSetting("backoff", value, expected)
        delays.append(timedelta(seconds=seconds))
    return tuple(delays)


def choose_handler_delay(failures: int, delays: Sequence[timedelta], *, spread: float) -> timedelta:
    """Return the delay before the next attempt, from the list that a handler gave as `backoff`.

    Args:
        failures: The number of failed attempts so far. 1 selects the first delay. The last delay repeats.
        delays: The handler's delays.
        spread: A random number in [0, 1), which adds up to 10%. The delay is never shortened, because it may have been
            chosen to respect a rate limit.
    """
    number = min(max(failures, 1), len(delays))
    return delays[number - 1] * (1 + spread * HANDLER_JITTER)
