"""Kill whole workers. Every task that the ledger saw start but not end has a letter, and no other has an open one."""

import shutil
import signal
from itertools import product

import pytest
from redis import Redis

from deadletters.common.failures.warnings import BROKER_HAS_TASK_WARNING
from deadletters.models import DeadLetter, RecoveryStatus, SourceWorker, TaskDelivery
from tests.support.launcher import get_free_port
from tests.support.protocol import check_workers
from tests.support.workers import eventually
from tests.system.celery.deployment import serve_dashboard, stop_database
from tests.system.celery.setups import DIMENSIONS, Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow

POOLS = [*DIMENSIONS["pool"], "eventlet"]
SETUPS = [Setup(pool, reporting=route) for pool, route in product(POOLS, DIMENSIONS["reporting"])]
OPEN_LETTERS = DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING)


def in_setups(*in_ci, setups=SETUPS):
    """Run a test in every set-up, and in CI only in those that are named as "pool-route"."""
    exhaustive = [setup for setup in setups if f"{setup.pool}-{setup.reporting}" not in in_ci]
    cases = [pytest.param(setup, marks=pytest.mark.exhaustive if setup in exhaustive else ()) for setup in setups]
    return pytest.mark.parametrize("setup", cases, ids=str)


class DoomedProject(Project):
    def start_tasks(self, *names, **options):
        """Finish a short task, and start long ones. A solo worker starts only one, and acknowledges it afterwards."""
        is_solo = self.deployment.setup.pool == "solo"
        self.wait_for("task_postrun", self.send("succeed"))
        task_ids = [self.send(name, **options) for name in names[: 1 if is_solo else None]]
        for name, task_id in zip(names, task_ids, strict=False):
            self.wait_for("started", task_id)
            if not (is_solo or name.endswith("_late")):
                self.wait_for("acknowledged", task_id)
        return task_ids

    def wait_until_reported(self, task_ids):
        eventually(lambda: TaskDelivery.objects.running().count() == len(task_ids), "the dashboard knows what runs")

    def lose_disk(self):
        shutil.rmtree(self.deployment.directory / "spool")

    def check_ledger(self):
        records = self.deployment.ledger.read()
        started, finished = (
            {each["id"] for each in records if each["event"] == name} for name in ("started", "finished")
        )
        expected = sorted(started - finished)
        eventually(
            lambda: sorted(str(letter.source_id) for letter in OPEN_LETTERS.all()) == expected,
            "exactly the unfinished tasks have open letters",
        )

    def check_crashes(self):
        self.check_ledger()
        for letter in OPEN_LETTERS.all():
            assert (letter.source_reason, letter.occurrence_count, letter.next_recovery_at) == ("worker_died", 1, None)
            assert SourceWorker.objects.filter(name=letter.worker_name).exists()
            is_queued = not self.count("acknowledged", str(letter.source_id))
            assert (BROKER_HAS_TASK_WARNING.text in letter.get_warnings()) == is_queued


@in_setups("prefork-direct", "threads-http", "gevent-direct", "solo-http")
def test_journal_gives_letters_that_can_be_recovered(deploy, setup):
    project = DoomedProject(deploy, setup, report_running=False)
    early, *_late = project.start_tasks("wait_for_release", "wait_for_release_late", args=["ü", 1.5])

    project.deployment.kill_worker()
    project.deployment.restart_worker()

    project.check_crashes()
    project.release()
    assert project.recover(early).recovery_status == RecoveryStatus.RECOVERED
    first, second = (
        each for each in project.deployment.ledger.read() if (each["event"], each["id"]) == ("started", early)
    )
    assert first["arguments"] == second["arguments"]
    project.check_ledger()


@in_setups("prefork-http", "threads-direct", "gevent-http", "solo-direct")
def test_only_worker_gets_letters_although_it_never_returns_with_its_disk(deploy, setup):
    project = DoomedProject(deploy, setup)
    task_ids = project.start_tasks("wait_for_release", "wait_for_release_late")
    project.wait_until_reported(task_ids)

    project.deployment.kill_worker()
    project.lose_disk()
    check_workers(8)

    project.check_crashes()
    assert not TaskDelivery.objects.running().exists()


@in_setups("prefork-http")
def test_end_of_a_grace_period_is_one_crash_even_if_the_journal_turns_up(deploy, setup):
    project = DoomedProject(deploy, setup)
    task_ids = project.start_tasks("wait_for_release", "wait_for_release")
    project.deployment.signal_worker(signal.SIGTERM)
    project.wait_until_reported(task_ids)

    project.deployment.kill_worker()
    check_workers(8)

    project.check_ledger()
    latest = TaskDelivery.objects.latest("reported_at").reported_at
    project.deployment.restart_worker()
    repeated = TaskDelivery.objects.filter(reported_at__gt=latest)
    eventually(lambda: repeated.count() == len(task_ids), "the journal has been imported")
    assert [letter.occurrence_count for letter in DeadLetter.objects.all()] == [1] * len(task_ids)


@in_setups("prefork-direct", "gevent-http")
def test_frozen_worker_corrects_its_letters_when_it_resumes(deploy, setup):
    project = DoomedProject(deploy, setup)
    succeeding = project.start_tasks("wait_for_release")
    failing = project.start_tasks("wait_for_release", kwargs={"fails": True}) if setup.pool != "solo" else []
    project.wait_until_reported(succeeding + failing)
    with project.deployment.freeze_worker():
        check_workers(8)
        project.check_crashes()

    project.release()
    project.deployment.stop_worker()

    project.check_ledger()
    assert project.wait_for_letter(succeeding[0]).recovery_status == RecoveryStatus.RECOVERED
    assert [(each.source_reason, each.get_warnings()) for each in OPEN_LETTERS.all()] == [("task_raised", [])] * len(
        failing
    )


@pytest.mark.parametrize("is_disk_kept", [True, False])
@in_setups("prefork-http", setups=[*(setup._replace(broker="classic") for setup in SETUPS), Setup("prefork")])
def test_redelivered_task_that_succeeds_leaves_no_open_letter(deploy, setup, is_disk_kept, settings):
    project = DoomedProject(deploy, setup)
    (task_id,) = project.start_tasks("wait_for_release_late")
    if not is_disk_kept:
        project.wait_until_reported([task_id])
    project.deployment.kill_worker()
    if not is_disk_kept:
        project.lose_disk()
    if setup.broker == "valkey":  # Let the visibility timeout pass.
        with Redis(unix_socket_path=settings.CELERY_BROKER_URL.removeprefix("redis+socket://")) as valkey:
            index = f"{project.deployment.name}-unacked_index"
            valkey.zadd(index, dict.fromkeys(valkey.zrange(index, 0, -1), 1))
    project.deployment.restart_worker()
    if is_disk_kept:
        project.check_crashes()

    project.release()
    project.wait_for("acknowledged", task_id)
    project.deployment.stop_worker()
    check_workers(8)

    assert [each.recovery_status for each in DeadLetter.objects.all()] == [RecoveryStatus.RECOVERED] * is_disk_kept
    assert not TaskDelivery.objects.running().exists()


def test_outage_of_the_web_server_or_its_database_is_not_a_crash(deploy):
    port = get_free_port()
    with serve_dashboard(port) as url:
        project = DoomedProject(deploy, Setup("threads", reporting="http"), variables={"DEADLETTERS_URL": url})
        project.wait_until_reported(project.start_tasks("wait_for_release"))
    check_workers(8)
    with stop_database(), serve_dashboard(port):
        check_workers(5)
    project.release()

    with serve_dashboard(port):
        check_workers(1)
        project.deployment.stop_worker()
        check_workers(8)

    assert (DeadLetter.objects.count(), TaskDelivery.objects.running().count()) == (0, 0)


def test_outage_of_a_shared_database_is_not_a_crash(deploy):
    project = DoomedProject(deploy, Setup("prefork"))
    (task_id,) = project.start_tasks("wait_for_release")
    project.wait_until_reported([task_id])
    with stop_database():
        project.release()
        project.wait_for("task_postrun", task_id)
        check_workers(1, seconds=3_600)  # After the outage, the periodic work reconnects before the worker does.

    project.deployment.stop_worker()
    check_workers(8)

    assert (DeadLetter.objects.count(), TaskDelivery.objects.running().count()) == (0, 0)
