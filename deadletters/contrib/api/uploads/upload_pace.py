"""Tell the workers of a busy remote source to upload their failures less often, and so in larger batches.

Each web process keeps an exponential moving average of each source's uploads per second. Above `FREE_RATE`, the
response to an upload asks the worker to wait before the next one. At 30 uploads per second, the wait is 2 seconds.
"""

import math
import threading
import time

FREE_RATE = 10
"""The number of uploads per second that a source can send before its workers are asked to wait."""
WINDOW_SECONDS = 2
"""The time constant of the moving average: an upload's weight falls to 1/e after this many seconds."""
MAX_UPLOAD_SECONDS = 5

_lock = threading.Lock()
# Maps each source to (uploads per second, the `time.monotonic()` at which that rate was computed).
_rates: dict[str, tuple[float, float]] = {}


def get_upload_seconds(source: str) -> float:
    """Return how many seconds each of the source's workers should wait between uploads of failures, or 0 for none."""
    excess_rate = max(_get_rate(source) - FREE_RATE, 0)
    return round(min(excess_rate / FREE_RATE, MAX_UPLOAD_SECONDS), 2)


def count_upload(source: str) -> None:
    """Add one upload to the source's moving average of uploads per second."""
    with _lock:
        rate = _get_rate(source) + 1 / WINDOW_SECONDS
        _rates[source] = (rate, time.monotonic())


def _get_rate(source: str) -> float:
    """Return the source's current uploads per second, by decaying the saved rate for the time that has passed."""
    rate, measured_at = _rates.get(source, (0, -math.inf))
    return rate * math.exp((measured_at - time.monotonic()) / WINDOW_SECONDS)
