"""The throughput of successful Celery tasks, with and without the Celery connector.

One prefork worker with one pool process works through a backlog of tasks that do nothing, which is the worst case for
any overhead. The time runs from the first task to the last, so it excludes the worker's start.
"""

from functools import partial

from celery import current_app

from tests.bench import work
from tests.bench.harness import Bench, Sample, execute
from tests.bench.tasks import ping
from tests.bench.workers import Workers, celery_worker


def celery_capture(bench: Bench) -> None:
    count = bench.size(3_000)
    rates = bench.measure("tasks/s", {f"capture {state}": partial(measure, state, count) for state in ("off", "on")})
    bench.check("capture on / off", rates["capture on"] / rates["capture off"], at_least=0.95)


def measure(state: str, count: int) -> Sample:
    execute("DELETE FROM deadletters_connector_states")
    work.clear_marks()
    with current_app.producer_or_acquire() as producer:
        for batch in work.build_backlog(count):
            for payload in batch:
                ping.apply_async([payload], producer=producer)
    command = (*celery_worker(processes=1), "--prefetch-multiplier", "4")  # Celery's default.
    with Workers(command, DEADLETTERS_CAPTURE_CELERY=state) as workers:
        workers.wait_until(lambda: len(work.read_marks()) == 2, interval=0.2)
    assert bool(execute("SELECT 1 FROM deadletters_connector_states")) == (state == "on")
    first, last = work.read_marks()
    return Sample((count - 1) / (last.time - first.time))
