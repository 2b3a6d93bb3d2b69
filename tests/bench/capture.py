"""The cost of capturing Celery tasks: for tasks that succeed, for tasks that fail, and for recovering those.

One prefork worker with two pool processes runs tasks that do nothing, which is the worst case for any overhead. No time
includes the worker's start. Inside the project, the same worker also runs the recovery. Over HTTP, the worker has no
Django, and the dashboard's web server and worker run beside it in every case of a comparison.
"""

import math
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

from celery import current_app
from django.conf import settings
from django.contrib.auth.models import User
from django.test import override_settings

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.connectors.remote.tokens import issue_token
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.letters import search_index
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    RecoveryRun,
    RecoveryStatus,
    RemoteSource,
    RunState,
    SourceWorker,
)
from deadletters.recovery import services
from deadletters.recovery.plan import Plan
from tests.bench import cpu, service, tasks, work
from tests.bench.harness import Bench, Sample, execute
from tests.bench.inbox import get_peak_memory, wait_until_ready
from tests.bench.letters import TABLES
from tests.bench.subject_rules import use_rules
from tests.bench.workers import Workers, celery_worker
from tests.support.launcher import get_free_port, get_web_command, is_healthy
from tests.support.notifications import check_alerts, get_gist

RULES = ("args[0].number", "arguments.payload.text", "headers.id", "headers.origin", "properties.correlation_id")
TASKS = 2_000
RECOVERED_TASKS = 5_000
"""A run starts with a few canaries, which take seconds. With fewer tasks, that time would dominate."""
TIMEOUT_SECONDS = 600


class Project:
    """The stand-alone product, whose worker captures its own tasks."""

    app = current_app
    success_ms, failure_ms, recovery_ratio = 0.65, 4.0, 0.32
    """The recorded results with empty tasks, which guard against regression."""

    def create_worker(self, *, captures: bool, is_failing: bool = False) -> Workers:
        command = (*celery_worker(processes=2), "--prefetch-multiplier", "4")  # Celery's default.
        return Workers(
            command,
            DEADLETTERS_CAPTURE_CELERY=str(captures),
            BENCH_FAIL="1" if is_failing else "",
        )

    def wait_until_ready(self, workers: Workers) -> None:
        wait_until_ready(workers)

    def send_tasks(self, count: int, **options: Any) -> None:
        task = self.app.tasks[tasks.fail_on_request.name]
        with self.app.producer_or_acquire() as producer:
            for batch in work.build_backlog(count):
                for payload in batch:
                    task.apply_async([payload], producer=producer, **options)


class Service(Project):
    """A service that reports to the dashboard at `url`."""

    app = service.app
    success_ms, failure_ms, recovery_ratio = 0.6, 1.7, 0.42

    def __init__(self, url: str) -> None:
        self.url, self.token = url, issue_token(RemoteSource.objects.get_or_create(name="bench")[0])

    def create_worker(self, *, captures: bool, is_failing: bool = False) -> Workers:
        options = "-A tests.bench.service worker -c 2 --without-mingle --without-gossip"
        return Workers(
            (sys.executable, "-m", "celery", *options.split()),
            DJANGO_SETTINGS_MODULE="",
            DEADLETTERS_URL=self.url,
            DEADLETTERS_TOKEN=self.token if captures else "",
            BENCH_FAIL="1" if is_failing else "",
        )

    def wait_until_ready(self, workers: Workers) -> None:
        work.clear_marks()
        self.app.send_task(tasks.ping.name, [work.build_payload(0, mark=True)])
        workers.wait_until(work.read_marks)


@contextmanager
def run_dashboard() -> Iterator[Service]:
    port = get_free_port()
    url = f"http://127.0.0.1:{port}/"
    commands = get_web_command(port), celery_worker(processes=1)
    with Workers(*commands, DEADLETTERS_CAPTURE_CELERY="off") as dashboard:
        dashboard.wait_until(partial(is_healthy, url))
        wait_until_ready(dashboard)
        yield Service(url)


def celery_capture(bench: Bench, project: Project | None = None) -> None:
    """Successful tasks, with capture on against off."""
    project = project or Project()
    guard_added_time(bench, project, is_failing=False, recorded_ms=project.success_ms)


def celery_failures(bench: Bench, project: Project | None = None) -> None:
    """Fail and store, against failing without capture."""
    project = project or Project()
    guard_added_time(bench, project, is_failing=True, recorded_ms=project.failure_ms)


def guard_added_time(bench: Bench, project: Project, *, is_failing: bool, recorded_ms: float) -> None:
    """Guard the time that capture adds to each task. A ratio would trip whenever Celery itself became faster."""
    run = partial(run_backlog, project, bench.size(TASKS), is_failing=is_failing)
    cases = {"capture off": partial(run, captures=False), "capture on": partial(run, captures=True)}
    rates = bench.measure("tasks/s", cases)
    added_ms = max(1_000 / rates["capture on"] - 1_000 / rates["capture off"], 0.01)
    bench.guard("added to each task", added_ms, recorded=recorded_ms, is_cost=True, unit="ms")


def celery_cpu(bench: Bench) -> None:
    """The CPU time that capture adds to a task with 200 IDs, and to each of two failures a second."""
    project = Project()
    ids = {"ids": [str(uuid4()) for _ in range(200)]}

    def measure(count: int, *, interval: float, is_failing: bool, captures: bool) -> Sample:
        clear_letters()
        with project.create_worker(captures=captures, is_failing=is_failing) as workers:
            project.wait_until_ready(workers)
            for size in (4, count):  # The first tasks load the code of capture.
                work.clear_marks()
                start = cpu.read(workers)
                for number in range(size):
                    payload = work.build_payload(number, mark=True) | ({} if is_failing else ids)
                    tasks.fail_on_request.delay(payload)
                    time.sleep(interval)
                workers.wait_until(lambda size=size: len(work.read_marks()) == size, interval=0.1)
            return Sample(sum(cpu.read(workers).since(start, per=count)))

    cases = {
        "200 IDs": partial(measure, bench.size(TASKS), interval=0, is_failing=False),
        "two failures a second": partial(measure, bench.size(20), interval=0.5, is_failing=True),
    }
    for name, run in cases.items():
        runs = {f"{name}, off": partial(run, captures=False), f"{name}, on": partial(run, captures=True)}
        without, with_capture = bench.measure("ms", runs).values()
        bench.report(f"{name}, added", "ms", [Sample(with_capture - without)])


def celery_recovery(bench: Bench, project: Project | None = None) -> None:
    """Recover and confirm with the default plan, against sending and running the same tasks."""
    count, project = bench.size(RECOVERED_TASKS), project or Project()
    user, _ = User.objects.get_or_create(username="bench", is_superuser=True)

    def send_and_run() -> Sample:
        with project.create_worker(captures=True) as workers:
            project.wait_until_ready(workers)
            work.clear_marks()
            started = time.monotonic()
            project.send_tasks(count)
            workers.wait_until(lambda: len(work.read_marks()) == 2, timeout=TIMEOUT_SECONDS, interval=0.2)
            return Sample(count / (work.read_marks()[1].time - started), get_peak_memory(*list_processes(workers)))

    def recover() -> Sample:
        run_backlog(project, count, captures=True, is_failing=True)
        with project.create_worker(captures=True) as workers:
            project.wait_until_ready(workers)
            search_index.update_index(TIMEOUT_SECONDS)  # Otherwise the worker would index during the recovery.
            scope = Matching(filters=LetterFilter(type=tasks.fail_on_request.name, status="open"))
            run = RecoveryRun.objects.filter(pk=services.prepare(user=user, scope=scope))
            workers.wait_until(run.filter(state=RunState.READY).exists)
            started = time.monotonic()
            services.start(user=user, run_id=run.get().pk, plan=Plan(), count=count)
            workers.wait_until(run.filter(state=RunState.FINISHED).exists, timeout=TIMEOUT_SECONDS, interval=0.1)
            sample = Sample(count / (time.monotonic() - started), get_peak_memory(*list_processes(workers)))
        assert DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).count() == count
        return sample

    rates = bench.measure("tasks/s", {"send and run": send_and_run, "recover and confirm": recover})
    bench.guard(
        "recovery / sending", rates["recover and confirm"] / rates["send and run"], recorded=project.recovery_ratio
    )


def client_capture(bench: Bench) -> None:
    with run_dashboard() as project:
        celery_capture(bench, project)


def client_failures(bench: Bench) -> None:
    with run_dashboard() as project:
        celery_failures(bench, project)
        run = partial(run_backlog, project, bench.size(TASKS), captures=True, is_failing=True)
        rates = bench.measure("tasks/s", {"no rules": run, "five rules": use_rules(*RULES)(run)})
    bench.guard("five rules / no rules", rates["five rules"] / rates["no rules"], recorded=0.84)


def client_expired(bench: Bench) -> None:
    """A backlog of tasks that have expired. Alerts are checked as often as possible while it arrives."""
    count, notifications = bench.size(10_000), []

    def is_stored() -> bool:
        was_stored = DeadLetter.objects.count() >= count
        notifications.extend(check_alerts())
        return was_stored

    alerts = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:1"}}
    with run_dashboard() as project, override_settings(DEADLETTERS=settings.DEADLETTERS | alerts):
        clear_letters()
        create_default_alert_rules()
        project.send_tasks(count, expires=0.001)
        started = time.monotonic()
        with project.create_worker(captures=True) as workers:
            workers.wait_until(is_stored, timeout=TIMEOUT_SECONDS, interval=1)
            bench.report("from the worker's start", "tasks/s", [Sample(count / (time.monotonic() - started))])
    letters = DeadLetter.objects.filter(source_reason="expired").count()
    bench.check("letters", letters, at_least=count, at_most=count, unit="letters")
    bench.check("groups", FailureGroup.objects.count(), at_least=1, at_most=1, unit="groups")
    # An incident is announced once, and again whenever it has grown tenfold, to 100 letters or more.
    events = [get_gist(notification.title)[1] for notification in notifications]
    growths = events.count("Incident grew")
    bench.check("notices of growth", growths, at_most=max(0, int(math.log10(count)) - 1), unit="notifications")
    bench.check("other notifications", len(events) - growths, at_least=1, at_most=1, unit="notifications")


def client_recovery(bench: Bench) -> None:
    with run_dashboard() as project:
        celery_recovery(bench, project)


def client_memory(bench: Bench) -> None:
    with run_dashboard() as project:
        celery_memory(bench, project)


def celery_memory(bench: Bench, project: Project | None = None) -> None:
    """The memory of a worker's processes together after 100 failures, with the client against without it."""
    project = project or Project()

    def measure(*, captures: bool) -> Sample:
        clear_letters()
        project.send_tasks(100)
        with project.create_worker(captures=captures, is_failing=True) as workers:
            workers.wait_until(lambda: len(work.read_marks()) == 2 and DeadLetter.objects.count() == 100 * captures)
            # The proportional set size counts a page once, although the forked processes share it.
            reports = [Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in list_processes(workers)]
            kibibytes = sum(int(re.findall(r"^Pss:\s+(\d+)", report, re.MULTILINE)[0]) for report in reports)
            return Sample(kibibytes * 1024 / 1e6, get_peak_memory(*list_processes(workers)))

    cases = {"capture off": partial(measure, captures=False), "capture on": partial(measure, captures=True)}
    sizes = bench.measure("MB", cases)
    bench.check("added by the client", sizes["capture on"] - sizes["capture off"], at_most=20, unit="MB")


def run_backlog(project: Project, count: int, *, captures: bool, is_failing: bool) -> Sample:
    """Return the rate from the first task to the last or, if failures are captured, until the last is stored."""
    clear_letters()
    project.send_tasks(count)
    with project.create_worker(captures=captures, is_failing=is_failing) as workers:
        workers.wait_until(lambda: len(work.read_marks()) == 2, timeout=TIMEOUT_SECONDS, interval=0.05)
        first, last = work.read_marks()
        ended = last.time
        if is_failing and captures:
            workers.wait_until(lambda: DeadLetter.objects.count() == count, interval=0.05)
            ended = time.monotonic()
        sample = Sample((count - 1) / (ended - first.time), get_peak_memory(*list_processes(workers)))
    assert SourceWorker.objects.exists() == captures
    return sample


def clear_letters() -> None:
    execute(f"TRUNCATE {TABLES}, deadletters_recovery_tokens, deadletters_source_workers CASCADE")
    work.clear_marks()


def list_processes(workers: Workers) -> list[int]:
    """Return the IDs of the worker's main process, which captures, and of its pool processes."""
    (main,) = workers.processes
    children = [pid for path in Path(f"/proc/{main.pid}/task").glob("*/children") for pid in path.read_text().split()]
    return [main.pid, *map(int, children)]
