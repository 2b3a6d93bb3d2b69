import os

from celery import shared_task
from django.db import transaction

from tests.bench import work
from tests.support import mail


@shared_task(name="bench.ping")
def ping(payload):
    """A plain Celery task: the baseline of the latency benchmark."""
    work.noop(payload)


@shared_task(name="bench.write_and_mark")
def write_and_mark(payload):
    work.write_and_mark(payload)


@shared_task(name="bench.write_and_mark_atomically")
def write_and_mark_atomically(payload):
    with transaction.atomic():
        work.write_and_mark(payload)


@shared_task(name="bench.fail_on_request", acks_late=False)  # Celery's default, unlike that of this project.
def fail_on_request(payload):
    """A plain Celery task that fails in a worker that has BENCH_FAIL set."""
    work.noop(payload)
    if os.environ.get("BENCH_FAIL"):
        raise ValueError(f"Order {payload['number']} was declined.")


@shared_task(name="bench.call_dependency", acks_late=False)
def call_dependency(payload):
    work.call_dependency(payload)


send_receipt = shared_task(name="bench.send_receipt", acks_late=False)(mail.send_receipt)
