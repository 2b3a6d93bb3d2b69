"""A small version of the `fleet_outage` benchmark. It ages the database's rows instead of waiting for minutes."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta

import pytest
from django.db.models import DateTimeField, F

from deadletters.connectors.celery.running import find_lost_tasks
from deadletters.connectors.remote.tokens import issue_token
from deadletters.contrib.alerts.conditions import find_silent_connectors
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.models import Reception, RemoteSource, SourceWorker, TaskDelivery
from deadletters.standalone.embedded.services import temporary_data_dir
from queues.store.controls import database_now
from tests.bench.fleet.deployment import Fleet, run_process
from tests.bench.fleet.ledger import LETTERS_SQL, SOURCE, Letter, check_letters
from tests.bench.harness import execute
from tests.bench.workers import ROOT
from tests.support.launcher import get_free_port, get_web_command, is_healthy, run_broker
from tests.support.workers import database_url, eventually

WORKERS = 20
CHECK_INTERVAL = timedelta(seconds=20)
CHECKS = 9
"""Three minutes, which is enough to find a crash."""


@contextmanager
def serve(fleet: Fleet) -> Iterator[None]:
    """Run the web servers, and then kill them, perhaps between a commit and its response."""
    variables = {"DJANGO_SETTINGS_MODULE": "tests.settings", "DATABASE_URL": database_url(), "PYTHONPATH": str(ROOT)}
    with ExitStack() as stack:
        for port in fleet.ports:
            log = fleet.directory / f"web-{port}.log"
            stack.enter_context(run_process(get_web_command(port), log, os.environ | variables, signal.SIGKILL))
        eventually(lambda: all(is_healthy(f"http://127.0.0.1:{port}/") for port in fleet.ports), "the servers answer")
        yield


@pytest.fixture(params=[1, 2], ids=["one web server", "two web servers"])
def fleet(request, transactional_db, tmp_path) -> Iterator[Fleet]:
    token, ports = (
        issue_token(RemoteSource.objects.create(name=SOURCE)),
        [get_free_port() for _ in range(request.param)],
    )
    with (
        temporary_data_dir() as data,
        run_broker(data) as broker_url,
        Fleet(tmp_path, ports=ports, token=token, broker_url=broker_url) as fleet,
    ):
        yield fleet


def run_next_check(silent_workers) -> None:
    """Let one interval pass, in which only the other workers report. Then check for crashes and for a silent source."""
    for rows in (silent_workers, TaskDelivery.objects.all(), Reception.objects.all()):
        names = [field.name for field in rows.model._meta.get_fields() if isinstance(field, DateTimeField)]
        rows.update(**{name: F(name) - CHECK_INTERVAL for name in names})
    find_lost_tasks()
    rule = AlertRule(kind=AlertKind.CONNECTOR_SILENT, source=SOURCE, minutes=1)
    assert {finding.key for finding in find_silent_connectors(rule, database_now())} <= {f"{SOURCE}:behind"}


def read_letters() -> list[Letter]:
    return [Letter(*row) for row in execute(LETTERS_SQL)]


@pytest.mark.slow
def test_outage_in_a_storm_leaves_one_letter_for_each_failure_and_no_false_crash(fleet):
    with serve(fleet):
        fleet.start(WORKERS, seconds=0)
        running = fleet.start_endless_tasks(WORKERS)
        eventually(lambda: TaskDelivery.objects.running().count() == running, "the running tasks are reported")
        for _ in range(CHECKS):
            run_next_check(SourceWorker.objects.none())
        fleet.call("start_storm", failures_per_second=20)
        eventually(lambda: len(read_letters()) >= WORKERS, "the storm has begun")

    killed, stopped_at = fleet.kill_victim(), database_now()
    silent = SourceWorker.objects.filter(last_seen_at__lt=stopped_at)
    fleet.call("fail_tasks", count=5 * WORKERS, workers=WORKERS)
    for _ in range(CHECKS):
        run_next_check(silent)

    with serve(fleet):
        run_next_check(silent)  # Most workers are still backing off.
        fleet.call("end_storm")
        eventually(lambda: silent.count() == 1, "all live workers are back")
        eventually(
            lambda: {each.task_id for each in read_letters()} >= set(fleet.read_failures()), "the backlog is stored"
        )
        for _ in range(CHECKS):
            run_next_check(silent)

    assert not list(check_letters(read_letters(), failed=fleet.read_failures(), killed=[killed]))


FAILURE, CRASH = Letter("failed", "task_raised", 1), Letter("killed", "worker_died", 1)


@pytest.mark.parametrize(
    "letters",
    [
        pytest.param([CRASH], id="lost failure"),
        pytest.param([FAILURE], id="missed crash"),
        pytest.param([FAILURE, FAILURE, CRASH], id="two letters"),
        pytest.param([FAILURE._replace(occurrences=2), CRASH], id="two occurrences"),
        pytest.param([FAILURE, CRASH, FAILURE._replace(task_id="other")], id="invented failure"),
        pytest.param([FAILURE, CRASH, CRASH._replace(task_id="other")], id="false crash"),
    ],
)
def test_ledger_reports_a_broken_guarantee(letters):
    assert len(list(check_letters(letters, failed=["failed"], killed=["killed"]))) == 1
