"""A Celery app without Django, which reports over HTTP if DEADLETTERS_TOKEN is set."""

import os
from pathlib import Path

from celery import Celery

app = Celery("service", include=["tests.bench.tasks"], set_as_current=False)  # It reads CELERY_BROKER_URL.
app.conf.update(
    broker_transport_options={"global_keyprefix": Path(os.environ["BENCH_DIR"]).name},
    broker_connection_retry_on_startup=True,
    task_default_queue="service",
)

if os.environ.get("DEADLETTERS_TOKEN"):
    from deadletters.client import connect

    connect(app, spool_dir=Path(os.environ["BENCH_DIR"]) / "spool", logged_errors={"bench.send_receipt": "exceptions"})
