"""Exponential backoff with jitter."""

from datetime import timedelta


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
