"""A worker's container is replaced, and its spool lost, while the dashboard is down."""

import shutil
import socket

import pytest

from deadletters.models import DeadLetter, SourceWorker
from tests.support.workers import eventually
from tests.system.celery.deployment import serve_dashboard, stop_database
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow


def fail_and_lose_the_worker(project):
    """Let three tasks fail. Once they are parked, kill the worker and delete its spool. Return the tasks' IDs."""
    spool = project.deployment.directory / "spool"
    task_ids = [project.send("fail") for _ in range(3)]

    def are_all_parked():
        ledger = "".join(path.read_text() for path in spool.glob("*/parked-records"))
        parked = "".join(path.read_text() for path in spool.glob("*/*.json") if path.stem in ledger)
        return all(task_id in parked for task_id in task_ids)

    eventually(are_all_parked, "the failures are parked")
    project.deployment.kill_worker()
    shutil.rmtree(spool)
    return task_ids


def assert_one_letter_each(project, task_ids):
    assert all(map(project.wait_for_letter, task_ids))
    letters = DeadLetter.objects.values_list("origin__identity", "occurrence_count")
    assert sorted(letters) == sorted((task_id, 1) for task_id in task_ids)


@pytest.mark.parametrize(
    "setup",
    [
        pytest.param(Setup("prefork"), marks=pytest.mark.essential),
        Setup("prefork", reporting="http", start_method="spawn"),
        Setup("prefork", "classic", start_method="spawn"),
        Setup("gevent", "quorum", reporting="http"),
        Setup("threads", "sqs", reporting="http"),
    ],
    ids=str,
)
def test_failures_during_an_outage_become_one_letter_each(deploy, setup):
    project = Project(deploy, setup)
    eventually(SourceWorker.objects.exists, "the worker has reported")
    with stop_database():
        task_ids = fail_and_lose_the_worker(project)
    assert not DeadLetter.objects.exists()

    project.deployment.restart_worker()

    assert_one_letter_each(project, task_ids)
    assert not SourceWorker.objects.exclude(warnings=[]).exists()


def test_failures_are_parked_while_a_request_to_the_dashboard_hangs(deploy):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        variables = {"DEADLETTERS_URL": f"http://127.0.0.1:{port}"}
        project = Project(deploy, Setup("solo", reporting="http"), variables=variables)
        task_ids = fail_and_lose_the_worker(project)
        assert "cannot be reached" not in project.deployment.read_log("worker")  # The request has not timed out.

    with serve_dashboard(port):
        project.deployment.upgrade(1, **variables)

        assert_one_letter_each(project, task_ids)
