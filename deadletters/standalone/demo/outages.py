"""The demo's time-based failures: simulated service outages, and a bug in every second simulated release.

Both depend only on the clock. Recovering a letter fails while the problem lasts, and succeeds afterwards.
"""

import time

OUTAGE_EVERY_MINUTES = 6
OUTAGES = {"loyalty service": range(3), "warehouse north": range(2, 3), "fraud model": range(4, 5)}
"""The minutes of every six-minute period during which each service is down. `range(3)` is the first three minutes."""

RELEASE_MINUTES = 4
FIRST_RELEASE = "2026.11"


def is_down(upstream: str, now: float | None = None) -> bool:
    """Return True if the service `upstream` is down at `now` (Unix time, by default the current time)."""
    minute = int(_now(now) // 60)
    return minute % OUTAGE_EVERY_MINUTES in OUTAGES[upstream]


def get_release(now: float | None = None) -> tuple[str, bool]:
    """Return the name of the simulated release at `now`, and whether it has the bug in `print_invoice`.

    A new release starts every `RELEASE_MINUTES`, and those with odd numbers have the bug.
    """
    number = int(_now(now) // 60 // RELEASE_MINUTES) % 1000
    return f"{FIRST_RELEASE}.{number}", number % 2 == 1


def _now(now: float | None) -> float:
    return time.time() if now is None else now
