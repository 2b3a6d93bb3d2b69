"""Slow down the uploads of a source that sends many, so that its batches grow. Each web process has its own view."""

import math
import threading
import time

FREE_RATE = 10
"""The uploads of failures per second above which a source is under load."""
WINDOW_SECONDS = 2
"""The time constant of that rate's moving average."""
MAX_UPLOAD_SECONDS = 5

_lock = threading.Lock()
_rates: dict[str, tuple[float, float]] = {}


def get_upload_seconds(source: str) -> float:
    """Return the least time between two uploads of failures by one of the source's workers."""
    excess_rate = max(_get_rate(source) - FREE_RATE, 0)
    return round(min(excess_rate / FREE_RATE, MAX_UPLOAD_SECONDS), 2)


def count_upload(source: str) -> None:
    with _lock:
        rate = _get_rate(source) + 1 / WINDOW_SECONDS
        _rates[source] = (rate, time.monotonic())


def _get_rate(source: str) -> float:
    rate, measured_at = _rates.get(source, (0, -math.inf))
    return rate * math.exp((measured_at - time.monotonic()) / WINDOW_SECONDS)
