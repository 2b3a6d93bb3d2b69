"""Workers and measured Celery queues, for the tests of the pages and alerts that show them."""

from collections.abc import Sequence
from datetime import timedelta
from uuid import uuid4

from deadletters.common.heartbeats import MEASURES_QUEUES
from deadletters.connectors.registry import get_connectors
from deadletters.models import CeleryQueue, RemoteSource, SourceWorker
from queues.store.controls import database_now

BROKER = "redis://localhost:6379/0"


def add_worker(source: str, *queues: str, **fields: object) -> SourceWorker:
    """Add a live worker that consumes `queues` and can measure. A source that is not configured is added as remote."""
    if source not in get_connectors():
        RemoteSource.objects.get_or_create(name=source)
    defaults = {"destinations": list(queues), "brokers": [BROKER], "checks": [MEASURES_QUEUES]}
    return SourceWorker.objects.create(source=source, worker_id=uuid4(), **defaults | fields)


def add_samples(
    source: str,
    name: str,
    lengths: Sequence[int],
    *,
    consumers: int | None = None,
    broker: str = BROKER,
    age: timedelta = timedelta(0),
) -> CeleryQueue:
    """Store one sample for each minute, of which the last is `age` old."""
    end = database_now() - age
    row, _ = CeleryQueue.objects.get_or_create({"covered_at": end}, source=source, broker=broker, name=name)
    for index, length in enumerate(lengths, start=1):
        row.add_sample(length, at=end - timedelta(minutes=len(lengths) - index), consumers=consumers)
    row.save()
    return row
