"""Settings of the recovery test."""

import os

from tests.bench import settings as bench
from tests.bench.settings import *  # noqa: F403

INSTALLED_APPS = ["tests.bench.recovery", *bench.INSTALLED_APPS]
QUEUES = {
    **bench.QUEUES,
    "GENERATION": os.environ.get("RECOVERY_BUILD", "build-1"),
    "MAX_ATTEMPTS": 2,
    "BACKOFF_BASE_SECONDS": 0.1,
    "POLL_INTERVAL_SECONDS": 1,
}
