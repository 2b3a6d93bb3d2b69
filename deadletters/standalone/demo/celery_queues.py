"""A Celery queue of the demo shop that no worker consumes."""

from datetime import timedelta

from celery.app import app_or_default

from deadletters.client.messaging.brokers import describe_broker
from deadletters.connectors.registry import get_connectors
from deadletters.models import CeleryQueue
from deadletters.standalone.demo.tasks import build_sales_report
from queues.store.controls import database_now

QUEUE = "reports"
MINUTES = 40
TASKS_PER_MINUTE = 3


def create_backlog() -> None:
    """Send tasks to `QUEUE` once, and store samples as if they had piled up over the last `MINUTES`.

    The workers continue these samples only if they start within `MAX_SAMPLE_AGE`, so call this function last.
    """
    if "celery" not in get_connectors() or CeleryQueue.objects.filter(source="celery", name=QUEUE).exists():
        return
    now = database_now()
    queue = CeleryQueue(source="celery", broker=describe_broker(app_or_default()), name=QUEUE, covered_at=now)
    for minute in range(1, MINUTES + 1):
        for _ in range(TASKS_PER_MINUTE):
            build_sales_report.apply_async(["CH"], queue=QUEUE)
        queue.add_sample(minute * TASKS_PER_MINUTE, at=now - timedelta(minutes=MINUTES - minute))
    queue.save()
