"""The cost of the Celery connector: for tasks that succeed, for tasks that fail, and for recovering those.

One prefork worker with two pool processes runs tasks that do nothing, which is the worst case for any overhead. The
same worker also runs the recovery. No time includes the worker's start.
"""

import time
from functools import partial
from pathlib import Path

from celery import current_app
from django.contrib.auth.models import User

from deadletters.filters import LetterFilter
from deadletters.filters.selection import Matching
from deadletters.models import DeadLetter, RecoveryRun, RecoveryStatus, RunState
from deadletters.recovery import services
from deadletters.recovery.plan import Plan
from tests.bench import tasks, work
from tests.bench.harness import Bench, Sample, execute
from tests.bench.inbox import get_peak_memory, wait_until_ready
from tests.bench.runs import TABLES
from tests.bench.workers import Workers, celery_worker

COMMAND = (*celery_worker(processes=2), "--prefetch-multiplier", "4")  # Celery's default.
TASKS = 5_000
TIMEOUT_SECONDS = 600


def celery_capture(bench: Bench) -> None:
    """Successful tasks, with capture on against off."""
    compare_capture(bench, is_failing=False, at_least=0.95)


def celery_failures(bench: Bench) -> None:
    """Fail and store, against failing without capture."""
    compare_capture(bench, is_failing=True, at_least=0.75)


def compare_capture(bench: Bench, *, is_failing: bool, at_least: float) -> None:
    count = bench.size(TASKS)
    cases = {f"capture {state}": partial(run_backlog, count, state, is_failing=is_failing) for state in ("off", "on")}
    rates = bench.measure("tasks/s", cases)
    bench.check("capture on / off", rates["capture on"] / rates["capture off"], at_least=at_least)


def celery_recovery(bench: Bench) -> None:
    """Recover and confirm with the default plan, against sending and running the same tasks."""
    count = bench.size(TASKS)
    user, _ = User.objects.get_or_create(username="bench", is_superuser=True)

    def send_and_run() -> Sample:
        with Workers(COMMAND, DEADLETTERS_CAPTURE_CELERY="on") as workers:
            wait_until_ready(workers)
            work.clear_marks()
            started = time.monotonic()
            send_tasks(count)
            workers.wait_until(lambda: len(work.read_marks()) == 2, timeout=TIMEOUT_SECONDS, interval=0.2)
            return Sample(count / (work.read_marks()[1].time - started), get_memory(workers))

    def recover() -> Sample:
        run_backlog(count, "on", is_failing=True)
        with Workers(COMMAND, DEADLETTERS_CAPTURE_CELERY="on") as workers:
            wait_until_ready(workers)
            scope = Matching(filters=LetterFilter(type=tasks.fail_on_request.name, status="open"))
            run = RecoveryRun.objects.filter(pk=services.prepare(user=user, scope=scope))
            workers.wait_until(run.filter(state=RunState.READY).exists)
            started = time.monotonic()
            services.start(user=user, run_id=run.get().pk, plan=Plan(), count=count)
            workers.wait_until(run.filter(state=RunState.FINISHED).exists, timeout=TIMEOUT_SECONDS, interval=0.1)
            sample = Sample(count / (time.monotonic() - started), get_memory(workers))
        assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).count() == count
        return sample

    rates = bench.measure("tasks/s", {"send and run": send_and_run, "recover and confirm": recover})
    bench.check("recovery / sending", rates["recover and confirm"] / rates["send and run"], at_least=0.5)


def run_backlog(count: int, state: str, *, is_failing: bool) -> Sample:
    """Return the rate from the first task to the last or, if failures are captured, until the last is stored."""
    execute(f"TRUNCATE {TABLES}, deadletters_recovery_tokens, deadletters_connector_states CASCADE")
    work.clear_marks()
    send_tasks(count)
    with Workers(COMMAND, DEADLETTERS_CAPTURE_CELERY=state, BENCH_FAIL="1" if is_failing else "") as workers:
        workers.wait_until(lambda: len(work.read_marks()) == 2, timeout=TIMEOUT_SECONDS, interval=0.05)
        first, last = work.read_marks()
        ended = last.time
        if is_failing and state == "on":
            workers.wait_until(lambda: DeadLetter.objects.count() == count, interval=0.05)
            ended = time.monotonic()
        sample = Sample((count - 1) / (ended - first.time), get_memory(workers))
    assert bool(execute("SELECT 1 FROM deadletters_connector_states")) == (state == "on")
    return sample


def send_tasks(count: int) -> None:
    with current_app.producer_or_acquire() as producer:
        for batch in work.build_backlog(count):
            for payload in batch:
                tasks.fail_on_request.apply_async([payload], producer=producer)


def get_memory(workers: Workers) -> float | None:
    """Return the peak memory of the worker's largest process. The main process is the one that captures."""
    (main,) = workers.processes
    children = [pid for path in Path(f"/proc/{main.pid}/task").glob("*/children") for pid in path.read_text().split()]
    return get_peak_memory(main.pid, *map(int, children))
