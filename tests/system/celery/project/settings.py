"""Settings of the sample project, as the guides describe them. TEST_PROJECT selects the set-up."""

import json
import os
import sys
import tempfile
from pathlib import Path

from kombu import Exchange, Queue
from kombu.common import Broadcast

from tests.system.celery.setups import Setup

PROJECT = json.loads(os.environ["TEST_PROJECT"])
SETUP = Setup(*PROJECT["setup"])
NAME = PROJECT["name"]
DIRECTORY = Path(PROJECT["directory"])
RELEASE = int(os.environ.get("RELEASE", "1"))

if "READ_ONLY_ROOT" in os.environ:
    # Python tries each of these for its temporary directory, and root could write to the real ones.
    tempfile.tempdir, tempfile._candidate_tempdir_list = None, lambda: ["/proc"]

SECRET_KEY = NAME
USE_TZ = True
TIME_ZONE = "UTC"
DATABASES = {"default": PROJECT["database"]}
INSTALLED_APPS = ["django_celery_results"] if SETUP.backend.startswith("django") else []
CAPTURE_OPTIONS = {"spool_dir": str(DIRECTORY / "spool"), "exclude": ["excluded.*", f"{__package__}.tasks.SoldOut"]}
CAPTURE_OPTIONS["logged_errors"] = {"mail.*": "all"}
if SETUP.is_remote:
    CAPTURE_OPTIONS["allow_pickle"] = True
CAPTURE_OPTIONS |= {name: value for name, value in PROJECT["changes"].items() if name.islower()}
CAPTURE_OPTIONS = {name: value for name, value in CAPTURE_OPTIONS.items() if value is not None}

if SETUP.is_remote:
    # Importing these now fails, as it does where only the client is installed.
    sys.modules.update(dict.fromkeys(["queues", "structlog", *([] if SETUP.has_django else ["django", "psycopg"])]))
else:
    INSTALLED_APPS += [
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "django.contrib.postgres",
        "django_htmx",
        "queues",
        "deadletters",
    ]
    QUEUES = {
        "GENERATION": f"{RELEASE}.0",
        "JOURNAL_DIR": DIRECTORY / "journal",
    }
    if "READ_ONLY_ROOT" in os.environ:
        del QUEUES["JOURNAL_DIR"]
    _CONNECTOR = {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": CAPTURE_OPTIONS}
    DEADLETTERS = {"CONNECTORS": {"celery": _CONNECTOR} if PROJECT["captures"] else {}}

CELERY_BROKER_URL = PROJECT["broker_url"]
CELERY_BROKER_CONNECTION_RETRY_ON_STARTUP = True
CELERY_BROKER_TRANSPORT_OPTIONS = {
    "valkey": {"global_keyprefix": f"{NAME}-", "polling_interval": 0.1},
    "classic": {},
    "quorum": {"confirm_publish": True},
    "sqs": {
        "region": "eu-west-1",
        "is_secure": False,
        "wait_time_seconds": 0 if SETUP.pool == "gevent" else 1,  # This pool polls one queue after another.
        "polling_interval": 0.1,
        "fetch_message_attributes": {
            "MessageSystemAttributeNames": ["ApproximateReceiveCount"],
            "MessageAttributeNames": [".*"],
        },
    },
}[SETUP.broker]
CELERY_RESULT_BACKEND = PROJECT["backend_url"]
CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS = {"retry_policy": {"max_retries": 0}}  # The default waits for 20 seconds.
CELERY_ACCEPT_CONTENT = ["json", "pickle", "msgpack"]
CELERY_WORKER_PREFETCH_MULTIPLIER = 100  # A threads worker waits for seconds each time that it reaches this limit.
CELERY_WORKER_POOL_START_METHOD = SETUP.start_method
CELERY_WORKER_PROC_ALIVE_TIMEOUT = 120  # On a busy machine, a spawned process needs more than the default 4 seconds.
CELERY_WORKER_ENABLE_REMOTE_CONTROL = SETUP.broker == "valkey"


def _build_queue(suffix: str, exchange: Exchange | None = None, routing_key: str = "") -> Queue:
    name = f"{NAME}-{suffix}"
    # Celery delays tasks in the broker if the queues are quorum queues, and needs a topic exchange for that.
    exchange = exchange or Exchange(name, "topic" if SETUP.broker == "quorum" else "direct")
    arguments = {"x-queue-type": SETUP.broker} if SETUP.is_rabbitmq else None
    return Queue(name, exchange, routing_key or name, queue_arguments=arguments)


_TOPIC, _DIRECT = Exchange(f"{NAME}-topic", "topic"), Exchange(f"{NAME}-direct", "direct")
CELERY_TASK_DEFAULT_QUEUE = f"{NAME}-default"
CELERY_TASK_QUEUES = [_build_queue("default")]
if PROJECT["has_routes"]:
    CELERY_TASK_QUEUES += [
        _build_queue("other"),
        *([_build_queue("ordered.fifo")] if SETUP.broker == "sqs" else []),
        _build_queue("invoices", _DIRECT, "invoice"),
        _build_queue("orders", _TOPIC, "order.#"),
        _build_queue("refunds", _TOPIC, "refund.#"),
        *([Broadcast(f"{NAME}-everyone")] if SETUP.broker == "valkey" else []),
    ]
BYSTANDER_QUEUE = _build_queue("bystander", _TOPIC, "*.audited")
"""Belongs to another service, which must not receive a task again because this project recovers it."""

globals().update({name: value for name, value in PROJECT["changes"].items() if name.isupper()})
if "ONLY_JSON" in os.environ:
    CELERY_ACCEPT_CONTENT = ["json"]
