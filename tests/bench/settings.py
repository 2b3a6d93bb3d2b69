"""The stand-alone settings, with the benchmarks' app. `harness.temporary_project` sets BENCH_DIR."""

import os
from pathlib import Path

from deadletters.standalone import settings as standalone
from deadletters.standalone.settings import *  # noqa: F403

BENCH_DIR = Path(os.environ["BENCH_DIR"])

INSTALLED_APPS = ["tests.bench", *standalone.INSTALLED_APPS]
QUEUES = {**standalone.QUEUES, "JOURNAL_DIR": BENCH_DIR / "journal"}
if "BENCH_MAX_CONNECTIONS" in os.environ:
    QUEUES["MAX_CONNECTIONS"] = int(os.environ["BENCH_MAX_CONNECTIONS"])
LOG_LEVEL = os.environ.get("BENCH_LOG_LEVEL", "WARNING")
LOGGING = {**standalone.LOGGING, "root": {"handlers": ["console"], "level": LOG_LEVEL}}
if "BENCH_DELAYED" in os.environ:
    CELERY_DB_REUSE_MAX = 1_000_000  # Like a handler, a plain task keeps its database connection.
# Django would print two lines for each task. Neither plain handlers nor the peer print any.
LOGGING["loggers"] = {**LOGGING["loggers"], "django.tasks": {"level": LOG_LEVEL}}
TASKS = {
    alias: {
        "BACKEND": "queues.task_backend.QueuesBackend",
        "OPTIONS": {"MODULES": ["tests.bench.task_functions"], **options},
    }
    for alias, options in {"default": {}, "atomic": {"ATOMIC": True}}.items()
}
STATIC_ROOT = BENCH_DIR
STORAGES = {**standalone.STORAGES, "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}}

# The broker may be shared with other processes. A key prefix keeps the wake-ups separate.
if standalone.CELERY_BROKER_URL.startswith("redis"):
    CELERY_BROKER_TRANSPORT_OPTIONS = {**standalone.CELERY_BROKER_TRANSPORT_OPTIONS, "global_keyprefix": BENCH_DIR.name}
