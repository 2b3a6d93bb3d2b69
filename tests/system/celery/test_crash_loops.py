"""Tasks that kill their worker on every delivery."""

import signal

import pytest

from deadletters.common.failures.warnings import BROKER_HAS_TASK_WARNING
from deadletters.models import DeadLetter, RecoveryStatus
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow


def supervise_until(project, condition):
    return eventually(lambda: condition() or project.deployment.supervise(), "the restarts have their effect")


def wait_for_exit(project):
    project.deployment.stop_worker(None)


@pytest.mark.parametrize(
    "setup",
    [
        Setup("prefork", "classic", reporting="http"),
        Setup("solo"),
        pytest.param(Setup("gevent", "classic", reporting="http"), marks=pytest.mark.exhaustive),
        pytest.param(Setup("threads", "quorum"), marks=pytest.mark.exhaustive),
    ],
    ids=str,
)
def test_task_is_removed_from_the_broker_at_the_cap_and_can_be_recovered(deploy, setup, tmp_path):
    # Each worker that starts then restores the unacknowledged messages.
    options = {"global_keyprefix": str(tmp_path), "visibility_timeout": 0, "unacked_mutex_expire": 0.1}
    changes = {} if setup.is_rabbitmq else {"CELERY_BROKER_TRANSPORT_OPTIONS": options}
    project = Project(deploy, setup, max_worker_deaths=2, **changes)
    task_id = project.send("crash_until_fixed")

    supervise_until(project, lambda: project.count("acknowledged", task_id))

    letter = project.wait_for_letter(task_id, source_reason="crash_loop")
    project.wait_for("task_failure", task_id)
    assert (project.count("started", task_id), DeadLetter.objects.count()) == (2, 1)
    assert BROKER_HAS_TASK_WARNING.text not in letter.get_warnings()
    project.deployment.fix()
    assert project.recover(task_id).recovery_status == RecoveryStatus.RECOVERED


def test_loop_without_a_cap_is_one_letter_until_a_retry_of_the_task_succeeds(deploy):
    project = Project(deploy, Setup("solo", "classic", reporting="http"), has_routes=True)
    task_id = project.send("crash_until_fixed", kwargs={"retries": 1})
    for _ in range(2):
        wait_for_exit(project)
        project.deployment.restart_worker()
    wait_for_exit(project)

    letter = DeadLetter.objects.get()  # Although no worker has outlived its first task.
    assert (letter.occurrences.count(), BROKER_HAS_TASK_WARNING.text in letter.get_warnings()) == (2, True)

    project.deployment.fix()
    project.deployment.restart_worker()
    project.wait_for_letter(task_id, recovery_status=RecoveryStatus.RECOVERED)
    assert not list(project.deployment.directory.rglob("*.deaths"))


def test_task_that_is_requeued_after_killing_its_pool_process_reaches_the_cap(deploy):
    project = Project(deploy, Setup("prefork", reporting="http"), max_worker_deaths=2, CELERY_WORKER_LOST_WAIT=0.1)
    task_id = project.send("crash_until_fixed", kwargs={"kills_worker": False})

    project.wait_for_letter(task_id, source_reason="crash_loop")

    assert project.count("started", task_id) == 2


def test_running_neighbours_reach_the_cap_and_a_prefetched_task_does_not(deploy):
    project = Project(deploy, Setup("prefork", "classic", reporting="http"), max_worker_deaths=1)
    *running, waiting = [project.send("wait_for_release_late") for _ in range(4)]
    for task_id in running:
        project.wait_for("started", task_id)
    project.wait_for("received", waiting)

    project.deployment.kill_worker()
    project.deployment.restart_worker()

    project.wait_for("started", waiting)
    assert all(project.wait_for_letter(task_id, source_reason="crash_loop") for task_id in running)
    assert DeadLetter.objects.count() == 3


@pytest.mark.parametrize(("pool", "remap"), [("solo", ""), ("prefork", "SIGQUIT")])
def test_crash_after_sigterm_is_not_counted(deploy, pool, remap):
    options = {"variables": {"REMAP_SIGTERM": remap}, "CELERY_WORKER_SOFT_SHUTDOWN_TIMEOUT": 600}
    project = Project(deploy, Setup(pool, "classic", reporting="http"), max_worker_deaths=1, **options)
    task_id = project.send("wait_for_release_late")
    project.wait_for("started", task_id)
    project.deployment.signal_worker(signal.SIGTERM)
    eventually(lambda: "\nworker: " in project.deployment.read_log("worker"), "the shutdown begins")

    project.deployment.kill_worker()
    project.deployment.restart_worker()

    project.wait_for("started", task_id, times=2)
    project.wait_for_letter(task_id, source_reason="worker_died")
