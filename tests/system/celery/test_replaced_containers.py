"""A worker's container is replaced, and its spool lost, while the dashboard is down."""

import json
import shutil
import socket
from contextlib import contextmanager

import pytest
from kombu import Connection, Queue
from redis import Redis

from deadletters.client.sending import parking
from deadletters.connectors.remote.tokens import issue_token
from deadletters.models import DeadLetter, RemoteSource, SourceWorker
from tests.support.launcher import run_broker
from tests.support.workers import TIMEOUT, eventually
from tests.system.celery.deployment import serve_dashboard, stop_database
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project
from tests.system.embedded.conftest import shared_tmp  # noqa: F401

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


def replace_containers(project, count, failure_count, **variables):
    """Start workers with spools of their own, let tasks fail, and then stop all the workers at the same moment."""
    deployment = project.deployment
    root, ready_count = deployment.directory / "containers", deployment.count("ready")
    workers = [deployment.add_worker(DEADLETTERS_SPOOL_DIR=f"{root}/{n}", **variables) for n in range(count)]
    eventually(lambda: deployment.count("ready") == ready_count + count, "the workers are ready")
    for _ in range(failure_count):
        project.send("fail", args=["x" * (parking.MESSAGE_BYTES // 2)])  # Each failure needs its own message.

    def count_failures():
        return sum(b'"kind": "failure"' in path.read_bytes() for path in root.glob("*/*/*.json"))

    eventually(lambda: count_failures() == failure_count, "the tasks have failed")
    for worker in workers:
        worker.terminate()
    for worker in workers:
        worker.wait(TIMEOUT)
    shutil.rmtree(root)


@pytest.mark.parametrize("broker", ["valkey", "classic"])
def test_twenty_replaced_containers_share_one_limit_and_their_failures_survive_a_new_address(
    deploy, broker, request, settings
):
    setup = Setup("solo", broker, reporting="http")
    project = Project(deploy, setup, spool_dir=None, shutdown_seconds=0, CELERY_WORKER_PREFETCH_MULTIPLIER=1)
    deployment = project.deployment
    deployment.stop_worker()

    for _ in range(4):  # The last round reaches the limit.
        replace_containers(project, 5, parking.MAX_MESSAGES // 4 + 8, DEADLETTERS_URL="http://127.0.0.1:1/")

    url = request.getfixturevalue("rabbitmq4_url") if setup.is_rabbitmq else settings.CELERY_BROKER_URL
    with Connection(url, transport_options={"global_keyprefix": f"{deployment.name}-"}) as connection:
        queue = Queue(parking.name_queue("shop", "shop", f"{deployment.name}-default"), channel=connection.channel())
        messages = list(iter(queue.get, None))
        for message in messages:
            message.requeue()
    assert parking.MAX_MESSAGES <= len(messages) <= parking.MAX_MESSAGES + 5  # Only five workers park at a time.
    assert max(len(message.body) for message in messages) <= parking.MESSAGE_BYTES
    task_ids = [record["id"] for message in messages for record in json.loads(message.body)]

    deployment.add_worker(DEADLETTERS_TOKEN=issue_token(RemoteSource.objects.get()))

    eventually(lambda: DeadLetter.objects.count() >= len(task_ids), "the parked failures are letters")
    assert_one_letter_each(project, task_ids)


def test_failures_are_parked_again_after_valkey_has_restarted_without_its_data(deploy, shared_tmp):  # noqa: F811
    link = shared_tmp / "valkey"

    @contextmanager
    def run_empty_valkey(name):
        with run_broker(shared_tmp / name) as url:
            link.unlink(missing_ok=True)
            link.symlink_to(url.removeprefix("redis+socket://"))
            with Redis(unix_socket_path=str(link)) as client:
                yield lambda: any(client.scan_iter("*deadletters-parked-*", _type="list"))

    with run_empty_valkey("first") as has_parked:
        variables = {"DEADLETTERS_URL": "http://127.0.0.1:1/"}
        setup = Setup("solo", reporting="http")
        project = Project(deploy, setup, variables=variables, CELERY_BROKER_URL=f"redis+socket://{link}")
        task_id = project.send("fail")
        eventually(has_parked, "the failure is parked")

    with run_empty_valkey("second") as has_parked:
        eventually(has_parked, "the failure is parked again")
        project.deployment.kill_worker()
        shutil.rmtree(project.deployment.directory / "spool")
        project.deployment.restart_worker()

        assert_one_letter_each(project, [task_id])
