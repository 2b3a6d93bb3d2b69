"""The Celery app of both the real and the simulated workers. It has no Django."""

import os
import time
from pathlib import Path
from typing import Any

from celery import Celery, Task

from deadletters.client import connect
from tests.bench.fleet import ledger

QUEUES = ("orders", "billing", "mail", "search", "reports")
"""Only simulated workers serve these, so no real worker can publish their recoveries."""
VERBS = ("create", "update", "cancel", "validate", "notify", "export", "import", "archive", "reconcile", "refresh")
TASK_NAMES = {queue: [f"shop.{queue}.tasks.{verb}" for verb in VERBS] for queue in QUEUES}

app = Celery("fleet", set_as_current=False)  # It reads CELERY_BROKER_URL.
app.conf.broker_connection_retry_on_startup = True


def process_order(order_id: int, customer: dict[str, Any], *, depth: int = 8) -> None:
    """Fail with a traceback of a usual length, and with a message that is different for each order."""
    if depth:
        process_order(order_id, customer, depth=depth - 1)
    raise ConnectionError(f"payments.example refused the connection for order {order_id} of {customer['email']}")


@app.task(name="shop.fail", bind=True)
def fail(task: Task, order_id: int) -> None:
    ledger.add_failure(Path(os.environ["FLEET_LEDGER"]), task.request.id)
    process_order(order_id, {"email": "olga@example.com"})


@app.task(name="shop.wait")
def wait(seconds: float) -> None:
    time.sleep(seconds)


for queue, names in TASK_NAMES.items():
    for name in names:
        app.task(name=name, queue=queue, shared=False)(process_order)

if "FLEET_LEDGER" in os.environ:
    connect(app, warn_if_temporary=False)
