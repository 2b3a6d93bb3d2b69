"""Tasks that run while their worker loses its connection to the broker. See Celery's bug report 7185."""

import re
import signal

import pytest

from deadletters.common.failures.warnings import WarningCode
from deadletters.letters import services
from deadletters.models import DeadLetter, RecoveryStatus
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow

SPAWNED = Setup("prefork", reporting="http", start_method="spawn")


def reconnect(project):
    log = project.deployment.directory / "worker.log"
    project.deployment.signal_worker(signal.SIGUSR2)
    eventually(lambda: log.read_text().count("Connected to") > 1, "the worker reconnects")


def test_reconnect_keeps_a_failure_a_success_and_a_receipt(deploy):
    project = Project(deploy, SPAWNED)
    project.release()
    recovered = project.send("wait_for_release", kwargs={"fails": True})
    letter = project.wait_for_letter(recovered)
    (project.deployment.directory / "released").unlink()
    project.deployment.fix()
    assert services.recover(dead_letter_id=letter.pk, user=project.user).is_sent
    succeeding, failing = project.send("wait_for_release"), project.send("fail_after_release")
    project.wait_for("acknowledged", recovered, times=2)
    project.wait_for("acknowledged", succeeding)
    project.wait_for("acknowledged", failing)

    reconnect(project)
    project.release()
    # Celery can discard a result that is on its way when the shutdown begins.
    letter = project.wait_for_letter(failing)
    project.wait_for_letter(recovered, recovery_status=RecoveryStatus.RECOVERED)
    project.wait_for("finished", project.send("succeed"))
    project.deployment.stop_worker()

    assert dict(DeadLetter.objects.values_list("origin__identity", "recovery_status")) == {
        recovered: RecoveryStatus.RECOVERED,
        failing: RecoveryStatus.PENDING,
    }
    assert ("ValueError" in letter.error_text, letter.warnings) == (True, None)


@pytest.mark.parametrize(
    ("setup", "cancels"),
    [(SPAWNED, True), (Setup("prefork"), False), (Setup("prefork"), True), (Setup("gevent", "classic"), True)],
    ids=str,
)
def test_only_the_failed_task_gets_a_letter(deploy, setup, cancels):
    project = Project(deploy, setup, CELERY_WORKER_CANCEL_LONG_RUNNING_TASKS_ON_CONNECTION_LOSS=cancels)
    project.wait_for("started", project.send("wait_for_release_late"))
    succeeding, failing = project.send("wait_for_release"), project.send("fail_after_release")
    project.wait_for("acknowledged", succeeding)
    project.wait_for("acknowledged", failing)

    reconnect(project)
    project.release()

    assert "ValueError" in project.wait_for_letter(failing).error_text
    project.wait_for("finished", project.send("succeed"))
    project.deployment.stop_worker()
    assert DeadLetter.objects.count() == 1


@pytest.mark.parametrize(
    "setup", [SPAWNED, Setup("prefork", "classic", start_method="spawn"), Setup("threads")], ids=str
)
def test_letter_of_an_unacknowledged_task_warns_of_another_delivery(deploy, setup):
    project = Project(deploy, setup)
    task_id = project.send("wait_for_release_late", kwargs={"fails": True})
    project.wait_for("started", task_id)
    project.wait_for("acknowledged", project.send("succeed"))  # The main process now knows of the start too.

    reconnect(project)
    project.release()

    project.wait_for_letter(task_id)
    project.wait_for("finished", project.send("succeed"))
    project.deployment.stop_worker()
    letter = DeadLetter.objects.get()
    assert letter.occurrence_count == project.count("started", task_id)
    assert {WarningCode.IN_FLIGHT, WarningCode.MAY_HAVE_RUN}.intersection(
        each.code for each in letter.get_warning_details()
    )


@pytest.mark.parametrize(("setup", "returns"), [(SPAWNED, True), (SPAWNED, False), (Setup("prefork"), False)], ids=str)
def test_outcomes_survive_an_outage_of_the_broker(deploy, setup, returns, settings, tmp_path_factory):
    link = tmp_path_factory.mktemp("s") / "v"
    link.symlink_to(valkey := settings.CELERY_BROKER_URL.removeprefix("redis+socket://"))
    project = Project(deploy, setup, CELERY_BROKER_URL=f"redis+socket://{link}")
    late = project.send("wait_for_release_late", kwargs={"fails": True})
    project.wait_for("started", late)
    succeeding, failing = project.send("wait_for_release"), project.send("fail_after_release")
    project.wait_for("acknowledged", succeeding)
    project.wait_for("acknowledged", failing)

    link.unlink()
    project.deployment.signal_worker(signal.SIGUSR2)
    log = project.deployment.directory / "worker.log"
    # Celery may shut down if it cannot give an unacknowledged message back to Redis.
    eventually(lambda: re.search("Cannot connect|Unrecoverable", log.read_text()), "the worker notices the outage")
    project.release()
    if returns:
        link.symlink_to(valkey)
        project.deployment.restart_worker()
        project.wait_for_letter(late)
        project.wait_for("finished", project.send("succeed"))
    project.deployment.stop_worker()

    letters = DeadLetter.objects.all()
    warnings = {str(letter.source_id): [each.code for each in letter.get_warning_details()] for letter in letters}
    assert {task_id: bool(codes) for task_id, codes in warnings.items()} == {failing: False, late: True}
