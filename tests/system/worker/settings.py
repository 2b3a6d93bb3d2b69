"""Settings of the processes that the worker tests start."""

import json
import os
from pathlib import Path

from tests import settings as base
from tests.settings import *  # noqa: F403

INSTALLED_APPS = ["tests.system.worker.shop", *base.INSTALLED_APPS]
QUEUES = {
    **base.QUEUES,
    "JOURNAL_DIR": Path(os.environ["TEST_DIR"], "journal"),
    "BACKOFF_BASE_SECONDS": 0.000001,
    "BACKOFF_FACTOR": 1,
    "ROUTES": {"here": "inbox"},
    **json.loads(os.environ.get("TEST_QUEUES", "{}")),
}
if "TEST_CONNECTORS" in os.environ:
    DEADLETTERS = {**base.DEADLETTERS, "CONNECTORS": json.loads(os.environ["TEST_CONNECTORS"])}
CELERY_WORKER_POOL_START_METHOD = os.environ.get("TEST_START_METHOD", "fork")
