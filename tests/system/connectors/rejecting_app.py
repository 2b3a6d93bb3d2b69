"""The Celery app of the worker in `test_rejected_tasks.py`. Its task succeeds once the file `fixed` exists."""

import json
import os
from pathlib import Path

from celery import Celery
from celery.exceptions import Reject
from kombu import Queue

DIRECTORY = Path(os.environ["TEST_DIR"])

app = Celery()
app.conf.update(json.loads(os.environ["TEST_SETTINGS"]))
app.conf.task_queues = [Queue(app.conf.task_default_queue, no_declare=True)]


@app.task(name="charge", acks_late=True, acks_on_failure_or_timeout=False)
def charge(name):
    if not (DIRECTORY / "fixed").exists():
        raise Reject("Declined", requeue=False) if name == "rejected" else ValueError("Declined")
    with (DIRECTORY / "runs").open("a") as file:
        file.write(f"{name}\n")
