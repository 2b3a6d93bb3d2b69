"""Settings of the soak test. Short waits let failing messages reach the dead letters quickly."""

import os

from tests.bench import settings as bench
from tests.bench.settings import *  # noqa: F403

INSTALLED_APPS = ["tests.bench.soak", *bench.INSTALLED_APPS]
BROKER = os.environ["SOAK_BROKER"]
QUEUES = {
    **bench.QUEUES,
    "ROUTES": {"soak.*": {"transport": "kombu", "url": BROKER} if BROKER else "inbox"},
    "HOLD_OUTBOX_TYPES": [],  # Nobody recovers the letters, so the streams must continue without them.
    "MAX_ATTEMPTS": 3,
    "BACKOFF_BASE_SECONDS": 0.1,
    "BACKOFF_MAX_SECONDS": 1,
    "DRAIN_SECONDS": 2,
    "POLL_INTERVAL_SECONDS": 0.5,
}
