"""Capture works whether a worker forks its processes, or spawns them as it does on macOS."""

import signal
from itertools import product

import pytest
from redis import Redis

from deadletters.client import check_task
from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.models import DeadLetter, RecoveryStatus
from queues.workers.schedule import get_tick
from tests.support.workers import eventually
from tests.system.celery.setups import DIMENSIONS, Setup
from tests.system.celery.test_incidents import Project

SETUPS = [
    Setup("prefork", reporting=reporting, start_method=method)
    for reporting, method in product(DIMENSIONS["reporting"], ("fork", "spawn"))
]

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("setup", SETUPS, ids=str)]


def test_replacements_of_killed_and_retired_processes_capture_and_recover(deploy, setup):
    project = Project(deploy, setup, CELERY_WORKER_MAX_TASKS_PER_CHILD=1)
    for _ in range(2):  # Two of the three processes are busy, so each further task gets a replacement.
        project.wait_for("started", project.send("wait_for_release"))

    crashed = project.send("crash")
    assert project.wait_for_letter(crashed).source_reason == "worker_lost"
    checked = project.send(check_task.NAME, args=["now"])  # The project itself does not import this task.

    assert "ExpectedFailure" in project.wait_for_letter(checked).error_text
    assert project.recover(checked).recovery_status == RecoveryStatus.RECOVERED


def test_warm_shutdown_records_the_outcomes_of_a_replacement_process(deploy, setup):
    project = Project(deploy, setup)
    crashed = project.send("crash")
    project.wait_for_letter(crashed)
    succeeding = project.send("wait_for_release")
    failing = [project.send(name, kwargs={"fails": True}) for name in ("wait_for_release", "wait_for_release_late")]
    for task_id in (succeeding, *failing):
        project.wait_for("started", task_id)

    project.deployment.signal_worker(signal.SIGTERM)
    eventually(lambda: "Warm shutdown" in project.deployment.read_log("worker"), "the shutdown begins")
    project.release()
    project.deployment.stop_worker(None)

    reasons = {str(letter.source_id): letter.source_reason for letter in DeadLetter.objects.all()}
    assert reasons == {crashed: "worker_lost", **dict.fromkeys(failing, "task_raised")}


def test_only_the_killed_one_of_two_workers_on_a_host_gets_letters(deploy, setup):
    project = Project(deploy, setup, report_running=False)
    deployment = project.deployment
    surviving = project.send("wait_for_release")
    project.wait_for("acknowledged", surviving)
    deployment.upgrade(1, is_rolling=True, CELERY_WORKER_QUEUES="other")
    lost = project.send("wait_for_release", queue="other")
    project.wait_for("started", lost)
    project.wait_for("acknowledged", lost)

    deployment.kill_worker()
    deployment.restart_worker()

    assert project.wait_for_letter(lost).source_reason == "worker_died"
    project.release()
    project.wait_for("finished", surviving)
    assert DeadLetter.objects.count() == 1


def test_embedded_beat_marks_its_tasks_and_sends_the_tick(deploy, setup, settings):
    schedule = {"often": {"task": "succeed", "schedule": 0.2}}
    deployment = Project(deploy, setup, has_beat=True, CELERY_BEAT_SCHEDULE=schedule).deployment

    eventually(lambda: deployment.count("started"), "beat sends a task")

    started = next(record for record in deployment.ledger.records if record["event"] == "started")
    assert PERIODIC_HEADER in started["headers"]
    if not setup.is_remote:
        with Redis(unix_socket_path=settings.CELERY_BROKER_URL.removeprefix("redis+socket://")) as valkey:
            eventually(lambda: valkey.exists(f"{deployment.name}-{get_tick().queue}"), "beat sends the tick")
