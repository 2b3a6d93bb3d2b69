"""During an upgrade, a worker that shares the dashboard's database imports nothing, and is not taken for lost."""

import time
from unittest.mock import Mock
from uuid import uuid4

import pytest
from celery import Celery
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from django.test.utils import CaptureQueriesContext
from kombu.entity import Queue
from kombu.message import Message

from deadletters.client.sending.dashboard import DashboardMigrating
from deadletters.client.sending.parking import Ledger
from deadletters.client.sending.reporter import Reporter
from deadletters.client.storage.deliveries import Deliveries
from deadletters.common.scheduled_runs import CAPABILITY, Run, RunEvent, Step
from deadletters.connectors.celery import running, standby
from deadletters.connectors.celery.connector import LocalDashboard
from deadletters.connectors.celery.workers import summarize_workers
from deadletters.connectors.importing import importer
from deadletters.connectors.registry import get_connector
from deadletters.models import ConnectorState, DeadLetter, Schedule, SourceWorker, TaskCount, TaskDelivery
from deadletters.monitoring.schedules import entries
from queues import schema
from queues.db import execute
from queues.store.controls import database_now
from tests.support.locking import open_connection
from tests.support.protocol import check_workers, failure

pytestmark = pytest.mark.django_db

NEWER = ("queues", "9999_newer")
FUNCTIONS = ("deadletters_record_runs", "deadletters_add_task_counts", "deadletters_is_probe_due")


def upgrade(*, changes_functions=True):
    """Migrate to a made-up next release, which adds a column and may lack the functions that a worker calls."""
    MigrationRecorder(connection).record_applied(*NEWER)
    execute("ALTER TABLE deadletters_source_workers ADD COLUMN added text NOT NULL DEFAULT ''")
    for name in FUNCTIONS if changes_functions else ():
        execute(f"ALTER FUNCTION {name} RENAME TO {name}_next")


def roll_back(*, changes_functions=True):
    MigrationRecorder(connection).record_unapplied(*NEWER)
    for name in FUNCTIONS if changes_functions else ():
        execute(f"ALTER FUNCTION {name}_next RENAME TO {name}")


class Worker:
    """The reporting of one Celery worker, whose passes the test makes one at a time."""

    hostname = "celery@old"

    def __init__(self):
        self.app = Celery(set_as_current=False, fixups=[])
        self.app.conf.broker_read_url = self.app.conf.broker_write_url = "memory://"
        self.app.amqp.queues.select(["orders"])
        connector = get_connector("celery")
        self.capture, self.spool = connector.capture, connector.capture.spool
        self.dashboard = LocalDashboard(connector, self.app)
        self.deliveries = Deliveries(self.capture, self.app, self.hostname)
        self.reporter = Reporter(self.capture, self.dashboard, self)
        self.reporter.probe = Mock(get_samples=dict)
        self.reporter.parking = Mock(list_warnings=list)
        self.reporter.wait_for_work = Mock()
        self.requests = []

    def get_queues(self):
        return [Queue("orders")]

    def has_lost_broker(self):
        return False

    def step(self, *, is_last_pass=False):
        """Try every kind of request once. Return True if the reporter has finished."""
        self.reporter.next_heartbeat = 0
        for backoff in self.reporter.backoffs:
            backoff.next_attempt = 0
        return any(self.reporter.run_pass(is_last_pass=is_last_pass) for _ in range(3))

    def start_long_task(self):
        message = Message(b"[]", content_type="application/json", content_encoding="utf-8")
        self.requests.append(request := Mock(message=message, time_start=time.time() - 60))
        values = {
            "task": ("charge", str(uuid4()), None),
            "message": (b"[]", "application/json", "utf-8", {}, {}, {}),
            "queues": ["orders"],
            "retries": 0,
            "time_limits": [None, None],
            "warnings": [],
        }
        return self.deliveries.add(request, values)

    def fail(self, delivery):
        """End a task with a failure, and return the failure's record ID."""
        _, task_id, _ = delivery.values["task"]
        record_id = self.capture.failure_ids[task_id] = self.spool.add(failure(id=task_id))
        self.deliveries.end(delivery, "FAILURE")
        return record_id

    def get_row(self):
        return SourceWorker.objects.get(worker_id=self.reporter.worker_id)


@pytest.fixture(autouse=True)
def connector(settings, tmp_path, monkeypatch):
    config = {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": {"spool_dir": tmp_path}}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": {"celery": config}}
    monkeypatch.setattr("deadletters.client.sending.reporter.IDLE_CHECK_SECONDS", 0)


@pytest.fixture
def worker():
    worker = Worker()
    worker.step()
    return worker


def add_one_of_everything(worker):
    app = Celery("shop", set_as_current=False)
    app.conf.beat_schedule = {"sync": {"task": "shop.sync", "schedule": 3600}}
    entries.report(app)
    worker.spool.add(failure())
    worker.start_long_task()
    worker.capture.counter.add("charge", "succeeded")
    worker.capture.run_events.add(
        RunEvent(Run("shop", "sync", "shop.sync", database_now()), Step.SUCCEEDED, database_now())
    )


def count_imports():
    return {
        "letters": DeadLetter.objects.count(),
        "running": TaskDelivery.objects.running().count(),
        "successes": sum(TaskCount.objects.values_list("succeeded", flat=True)),
        "runs": Schedule.objects.exclude(success_sent_at=None).count(),
    }


@pytest.mark.parametrize("changes_functions", [True, False])
def test_old_worker_imports_nothing_until_the_schema_is_rolled_back(worker, changes_functions):
    add_one_of_everything(worker)
    upgrade(changes_functions=changes_functions)

    worker.step()
    worker.step()

    assert set(count_imports().values()) == {0}
    assert not ConnectorState.objects.exists()
    assert list(worker.reporter.problems) == [standby.OUTDATED]

    roll_back(changes_functions=changes_functions)
    worker.step()
    worker.step()

    assert set(count_imports().values()) == {1}
    assert worker.get_row().warnings == []
    assert CAPABILITY in worker.get_row().checks


@pytest.mark.parametrize("changes_functions", [True, False])
def test_scheduled_runs_wait_without_another_problem(worker, changes_functions):
    add_one_of_everything(worker)
    worker.deliveries.active.clear()
    upgrade(changes_functions=changes_functions)

    with pytest.raises(DashboardMigrating):
        worker.dashboard.send_urgent(worker.reporter.status, worker.deliveries, 10)

    assert worker.capture.run_events
    assert count_imports()["runs"] == 0


def test_old_worker_leaves_parked_failures_in_the_broker(worker):
    on_stored = Mock()
    upgrade()

    with pytest.raises(DashboardMigrating):
        worker.dashboard.send_parked([failure()], on_stored)

    on_stored.assert_not_called()
    assert not DeadLetter.objects.exists()


def test_import_stops_at_the_first_batch_after_the_upgrade(worker, monkeypatch):
    worker.spool.add(failure())
    monkeypatch.setattr(importer, "get_cursor", lambda _connector: MigrationRecorder(connection).record_applied(*NEWER))

    with pytest.raises(DashboardMigrating):
        worker.dashboard.send_records(worker.reporter.status, 10)

    assert not DeadLetter.objects.exists()
    assert not ConnectorState.objects.get().last_error
    assert worker.spool.has_records()


def test_failures_wait_while_migrate_runs():
    worker = Worker()
    worker.spool.add(failure())

    with open_connection() as migrate:
        migrate.execute("SELECT pg_advisory_xact_lock(%s)", [schema.MIGRATE_LOCK])
        worker.step()
        assert not DeadLetter.objects.exists()
        assert worker.get_row().warnings == [standby.NOT_MIGRATED]
    worker.step()

    assert DeadLetter.objects.count() == 1


@pytest.mark.parametrize("restarts", [False, True])
def test_heartbeat_says_that_the_worker_must_be_replaced(worker, restarts):
    worker.spool.add(failure())
    upgrade()
    if restarts:
        SourceWorker.objects.all().delete()
        worker = Worker()

    worker.step()
    worker.step()

    row = worker.get_row()
    assert row.warnings == [standby.OUTDATED]
    assert (row.name, row.destinations, row.spooled) == ("celery@old", ["orders"], 1)
    assert CAPABILITY not in row.checks
    assert summarize_workers()["celery"].warned == 1


def test_reporter_logs_nothing_about_the_upgrade(worker, monkeypatch):
    monkeypatch.setattr("deadletters.client.sending.reporter.log", log := Mock())
    add_one_of_everything(worker)
    upgrade()

    worker.step()

    assert log.mock_calls == []


@pytest.mark.parametrize("is_alive", [True, False])
def test_running_task_is_lost_only_if_the_old_worker_falls_silent(worker, is_alive):
    worker.start_long_task()
    worker.step()
    upgrade(changes_functions=False)

    for _ in range(running.MISSED_CHECKS + 1):
        check_workers(1, seconds=40)
        if is_alive:
            worker.step()

    assert DeadLetter.objects.count() == (0 if is_alive else 1)


def test_task_that_has_succeeded_is_not_lost_with_the_old_workers_spool(worker):
    finished = worker.start_long_task()
    unfinished = worker.start_long_task()
    worker.step()
    upgrade(changes_functions=False)
    worker.deliveries.end(finished, "SUCCESS")
    worker.step()

    check_workers(running.MAX_MISSED_CHECKS)

    assert str(DeadLetter.objects.get().source_id) == unfinished.values["task"][1]


@pytest.mark.parametrize("place", ["volume", "parking queue", "temporary spool"])
def test_failed_task_counts_as_running_until_its_failure_outlives_the_stopped_worker(worker, monkeypatch, place):
    monkeypatch.setattr(standby, "is_temporary", lambda _directory: place != "volume")
    delivery = worker.start_long_task()
    worker.step()
    upgrade()
    record_id = worker.fail(delivery)

    def park(**_):
        with (ledger := Ledger(worker.spool)).lock():
            ledger.add([record_id] if place == "parking queue" else [], 1, "")

    worker.reporter.parking.park = park
    worker.step()
    assert TaskDelivery.objects.running().exists()

    assert worker.step(is_last_pass=True)

    assert TaskDelivery.objects.running().exists() == (place == "temporary spool")


def test_old_worker_stops_at_once_and_its_replacement_imports_the_spool(worker):
    succeeded, failed = worker.start_long_task(), worker.start_long_task()
    worker.step()
    upgrade()
    worker.deliveries.end(succeeded, "SUCCESS")
    worker.fail(failed)

    assert worker.step(is_last_pass=True)
    assert worker.get_row().is_stopped

    roll_back()  # Stands for a worker of the next release.
    Worker().step()
    check_workers(running.MISSED_CHECKS)

    letter = DeadLetter.objects.get()
    assert str(letter.source_id) == failed.values["task"][1]
    assert letter.occurrences.count() == 1
    assert sorted(TaskDelivery.objects.values_list("state", flat=True)) == ["FAILURE", "SUCCESS"]


def test_successful_task_costs_no_query(worker):
    worker.reporter.next_heartbeat = float("inf")
    worker.capture.counter.add("charge", "succeeded")

    with CaptureQueriesContext(connection) as queries:
        worker.reporter.run_pass(is_last_pass=False)

    assert len(queries) == 0
