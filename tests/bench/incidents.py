"""Recovery after an outage. It runs once, with beat, two worker processes and the default settings."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from celery import current_app
from django.core.management import call_command
from django.db.models import Sum

from deadletters.models import DeadLetter, RecoveryRun, RecoveryStatus
from queues import send
from queues.conf import conf
from tests.bench import tasks, work
from tests.bench.harness import Bench, Sample
from tests.bench.inbox import wait_until_ready
from tests.bench.workers import CELERY, Workers, celery_worker
from tests.support.waiting import create_policy

PROCESSES = 2


@contextmanager
def run_deployment(*worker_options: str, **environment: str) -> Iterator[Workers]:
    """Start a worker and beat on an empty database and broker. They are killed at the end, whatever they are doing."""
    call_command("flush", interactive=False, verbosity=0)
    with current_app.connection_for_write() as broker:
        for queue in ("celery", *conf().get_celery_queues()):
            broker.SimpleQueue(queue).clear()
    worker = (*celery_worker(processes=PROCESSES), *worker_options)
    with Workers(worker, (*CELERY, "beat"), **environment) as workers:
        try:
            wait_until_ready(workers)
            work.clear_marks()
            yield workers
        finally:
            workers.kill_all()


def outage(bench: Bench) -> None:
    """A dependency of 250 messages and 250 Celery tasks is down for three minutes. Policies recover them."""
    count, seconds = bench.size(250), 180
    queues = ",".join(["celery", *conf().get_celery_queues()])
    with run_deployment("-Q", queues, DEADLETTERS_CAPTURE_CELERY="on") as workers:
        create_policy(message_type="bench.*")
        create_policy(message_type="bench.*", source="celery")
        work.get_outage_path().touch()
        for number in range(count):
            send("bench.call_dependency", work.build_payload(number, mark=True))
            tasks.call_dependency.apply_async([work.build_payload(count + number, mark=True)], queue="celery")
            time.sleep(seconds / count)
        work.get_outage_path().unlink()
        returned_at = time.monotonic()
        unrecovered = DeadLetter.objects.exclude(recovery_status=RecoveryStatus.RECOVERED)
        workers.wait_until(lambda: len(work.read_marks()) >= 2 * count and not unrecovered.exists(), timeout=600)
        delay = time.monotonic() - returned_at

    if sorted(mark.number for mark in work.read_marks()) != list(range(2 * count)):
        raise AssertionError("A message was lost or repeated.")
    canaries = RecoveryRun.objects.values("group_id").annotate(count=Sum("canary_count"))
    bench.report("letters", "letters", [Sample(DeadLetter.objects.count())])
    bench.check("until all are recovered", delay, at_most=300, unit="s")
    bench.check("most canaries of a group", max(row["count"] for row in canaries), at_most=8, unit="sends")
