"""Test settings: the stand-alone product's settings with fast password hashing and unhashed static files."""

import atexit
import os
import shutil
import tempfile
from pathlib import Path

os.environ["DEADLETTERS_DEMO"] = "on"  # The demo has tests too.
os.environ.setdefault("DEADLETTERS_CAPTURE_CELERY", "off")  # Tests configure their own connectors.

from deadletters.standalone import settings as standalone
from deadletters.standalone.settings import *  # noqa: F403
from deadletters.standalone.settings import QUEUES as STANDALONE_QUEUES
from queues.core import tuning

PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.InMemoryStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
}

# Each test process has its own database, so it needs its own crash journal.
JOURNAL_DIR = Path(tempfile.mkdtemp(prefix="deadletters-test-"))
atexit.register(shutil.rmtree, JOURNAL_DIR, ignore_errors=True)
QUEUES = {
    **STANDALONE_QUEUES,
    "JOURNAL_DIR": JOURNAL_DIR,
    "DIAGNOSTICS": "warnings",  # The default, which the demo raises.
}
tuning.WAKEUP_DEBOUNCE_MS = 0  # Debouncing would carry state between tests.

# Tests configure their own links.
DEADLETTERS = {**standalone.DEADLETTERS, "LINKS": [], "SUBJECT_LINKS": {}}

# WhiteNoise warns if this directory does not exist.
STATIC_ROOT = JOURNAL_DIR

# Test processes share one broker. A key prefix keeps their wake-ups separate.
if standalone.CELERY_BROKER_URL.startswith("redis"):
    CELERY_BROKER_TRANSPORT_OPTIONS = {
        **standalone.CELERY_BROKER_TRANSPORT_OPTIONS,
        "global_keyprefix": f"{os.environ.get('PYTEST_XDIST_WORKER', 'only')}-",
    }
