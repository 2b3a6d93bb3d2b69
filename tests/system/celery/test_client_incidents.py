"""Workers that report over HTTP, while the dashboard is out of reach or shared with other services."""

import os
import re
import signal
import socket

import pytest

from deadletters.models import DeadLetter, RecoveryStatus, SourceWorker
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("pool", ["solo", "gevent"])
def test_dashboard_that_never_answers_holds_up_no_task_and_loses_no_failure(deploy, pool):
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        project = Project(deploy, Setup(pool, reporting="http"), variables={"DEADLETTERS_URL": url}, shutdown_seconds=1)
        request, _ = server.accept()
        with request:
            failing = project.send("fail")
            project.wait_for("task_failure", failing)
            project.wait_for("finished", project.send("succeed"))
            project.deployment.stop_worker()
            assert "cannot be reached" not in project.deployment.read_log("worker")  # The request has not timed out.

    project.deployment.restart_worker()

    project.wait_for_letter(failing)


def test_failures_are_named_while_a_stopping_worker_waits_for_a_task_and_for_a_response(deploy):
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        project = Project(deploy, Setup("threads", reporting="http"), variables={"DEADLETTERS_URL": url})
        failing, log = project.send("fail"), project.deployment.directory / "worker.log"
        project.wait_for("task_failure", failing)
        project.wait_for("started", project.send("wait_for_release"))

        project.deployment.signal_worker(signal.SIGTERM)

        eventually(lambda: re.search(f"Not sent so far.*{failing}", log.read_text()), "the failure is named")
        project.deployment.kill_worker()
        assert "cannot be reached" not in log.read_text()  # The request has not timed out.


@pytest.mark.parametrize("token", ["a typo", f"dls_shop_{'0' * 48}"], ids=["malformed", "unknown"])
def test_wrong_token_is_logged_once_and_the_failures_arrive_after_it_is_corrected(deploy, token):
    project = Project(deploy, Setup("solo", reporting="http"), variables={"DEADLETTERS_TOKEN": token})
    task_ids = [project.send("fail") for _ in range(2)]
    project.wait_for("task_failure", task_ids[-1])
    project.deployment.stop_worker()
    log = (project.deployment.directory / "worker.log").read_text()
    assert (log.count("DEADLETTERS_TOKEN"), token in log, DeadLetter.objects.count()) == (1, False, 0)

    project.deployment.restart_worker()

    assert all(map(project.wait_for_letter, task_ids))


def test_services_that_share_a_spool_directory_send_only_their_own_records(deploy, tmp_path):
    setup, options = Setup("solo", reporting="http"), {"spool_dir": str(tmp_path / "shared"), "shutdown_seconds": 0.1}
    billing = Project(deploy, setup, source="billing", variables={"DEADLETTERS_TOKEN": "a typo"}, **options)
    charge = billing.send("fail")
    billing.wait_for("task_failure", charge)
    billing.deployment.stop_worker()

    shipping = Project(deploy, setup, source="shipping", **options)
    assert shipping.wait_for_letter(shipping.send("fail")).source_table == "shipping"
    assert DeadLetter.objects.count() == 1
    billing.deployment.fix()
    billing.deployment.restart_worker()

    letter = billing.recover(charge)
    assert (letter.source_table, letter.recovery_status) == ("billing", RecoveryStatus.RECOVERED)
    assert (billing.count("finished", charge), shipping.count("received", charge)) == (1, 0)


@pytest.mark.parametrize(
    ("setup", "has_routes"), [(Setup("prefork", reporting="http"), True), (Setup("threads"), False)], ids=str
)
def test_task_keeps_its_queue_if_the_worker_stops_consuming_it(deploy, setup, has_routes):
    project = Project(deploy, setup, has_routes=has_routes)
    task_id = project.send("wait_for_release", kwargs={"fails": True})
    project.wait_for("started", task_id)
    queue = f"{project.deployment.name}-default"

    assert project.deployment.call("cancel_consumer", queue)
    project.release()

    letter = project.wait_for_letter(task_id)
    assert (letter.destination, letter.warnings) == (queue, None)


def test_worker_reports_that_it_has_lost_its_broker(deploy, settings, tmp_path_factory):
    link, valkey = tmp_path_factory.mktemp("s") / "v", settings.CELERY_BROKER_URL.removeprefix("redis+socket://")
    link.symlink_to(valkey)
    options = {"client_name": link.parent.name + str(os.getpid())}
    changes = {"CELERY_BROKER_URL": f"redis+socket://{link}", "CELERY_BROKER_TRANSPORT_OPTIONS": options}
    project = Project(deploy, Setup("prefork", reporting="http"), **changes)
    warned = SourceWorker.objects.filter(warnings__icontains="lost its connection")
    eventually(SourceWorker.objects.exists, "the worker reports")
    assert not warned.exists()

    link.unlink()
    project.deployment.disconnect_clients(options["client_name"])
    eventually(warned.exists, "the worker warns")

    link.symlink_to(valkey)
    eventually(lambda: not warned.exists(), "the warning ends")
