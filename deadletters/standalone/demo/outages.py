"""Time-based failures: one-minute service outages, and a bug in every second release.

Recovery fails while the problem lasts and succeeds afterwards.
"""

import time

OUTAGE_EVERY_MINUTES = 6
OUTAGES = {"loyalty service": 1, "warehouse north": 2, "fraud model": 4}
"""The minute of each period during which a service is down."""

RELEASE_MINUTES = 4
FIRST_RELEASE = "2026.11"


def is_down(upstream: str, now: float | None = None) -> bool:
    """Return True if the service is down at `now` (Unix time, by default the current time)."""
    minute = int(_now(now) // 60)
    return minute % OUTAGE_EVERY_MINUTES == OUTAGES[upstream]


def get_release(now: float | None = None) -> tuple[str, bool]:
    """Return the current release name and whether it has the invoice bug."""
    number = int(_now(now) // 60 // RELEASE_MINUTES) % 1000
    return f"{FIRST_RELEASE}.{number}", number % 2 == 1


def _now(now: float | None) -> float:
    return time.time() if now is None else now
