from celery import shared_task

from tests.bench import work


@shared_task(name="bench.ping")
def ping(payload):
    """A plain Celery task: the baseline of the latency benchmark."""
    work.noop(payload)
