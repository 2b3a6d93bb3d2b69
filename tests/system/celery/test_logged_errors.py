"""Tasks that catch and log their errors, at first or in a recovery."""

import pytest
from celery import signature

from deadletters.letters import services
from deadletters.letters.queries.detail import get_letter
from deadletters.models import DeadLetter, RecoveryStatus
from deadletters.monitoring.logged_errors import list_logged_errors
from tests.support.factories import create_user
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project


@pytest.mark.slow
@pytest.mark.parametrize(
    "setup",
    [Setup("prefork", backend="redis", start_method="spawn"), Setup("prefork", backend="redis", reporting="http")],
    ids=str,
)
def test_a_workflow_continues_once_however_later_recoveries_end(deploy, setup):
    deployment, user = deploy(setup, CELERY_WORKER_LOST_WAIT=0.1), create_user("lea", "Leads")
    deployment.wait_until_ready()
    behaviour = deployment.directory / "raises"
    behaviour.touch()
    links = {name: signature("errback", task_id=name) for name in ("link", "link_error")}
    deployment.call("send_task", "catch", "mail", {**links, "eta": "2020-01-01T09:00:00+00:00"})
    eventually(DeadLetter.objects.exists, "the failure is imported")

    def recover(name):
        nonlocal behaviour
        behaviour = behaviour.rename(behaviour.with_name(name))
        services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=user, acknowledge_warnings=True)
        deployment.call("publish_recoveries")
        eventually(DeadLetter.objects.exclude(recovery_status=RecoveryStatus.RECOVERING).exists, "the recovery ends")
        return DeadLetter.objects.values_list("recovery_status", "source_reason").get()

    assert recover("retries") == (RecoveryStatus.HELD, "recovery_logged_error")
    assert recover("dies") == (RecoveryStatus.PENDING, "worker_lost")
    deployment.fix()
    assert recover("retries")[0] == RecoveryStatus.RECOVERED

    deployment.call("send_marker", "marker")
    eventually(lambda: DeadLetter.objects.count() == 2, "the worker has taken all earlier tasks")
    deployment.stop_worker()
    starts = [record for record in deployment.ledger.read() if record["event"] == "started"]
    assert sorted(start["id"] for start in starts if start["id"] in links) == ["link", "link_error"]
    assert {start["eta"][:4] for start in starts if start["id"] == "mail" and not start["retries"]} == {"2020"}


@pytest.mark.slow
def test_a_task_that_only_logged_a_warning_runs_again_after_reopening(deploy):
    deployment = deploy(Setup("prefork", backend="redis"), CELERY_WORKER_DEDUPLICATE_SUCCESSFUL_TASKS=True)
    user = create_user("lea", "Leads")
    deployment.wait_until_ready()
    (deployment.directory / "raises").touch()
    deployment.call("send_task", "catch_late", "mail", {"link": signature("errback", task_id="link")})
    eventually(DeadLetter.objects.exists, "the failure is imported")
    letter = DeadLetter.objects.get()

    def recover():
        services.recover(dead_letter_id=letter.pk, user=user, acknowledge_warnings=True)
        deployment.call("publish_recoveries")
        eventually(DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED).exists, "the task returns")
        return get_letter(letter.pk).logged_warning

    (deployment.directory / "locked").touch()
    assert recover() == "The mailbox is locked"
    services.change_letter(dead_letter_id=letter.pk, user=user, action="reopen_recovered", reason="Stale lock")
    assert len(letter.get_warnings()) == 2  # About the work, and about the workflow.
    (deployment.directory / "locked").unlink()
    deployment.fix()
    assert recover() == ""

    deployment.call("send_marker", "marker")
    eventually(lambda: DeadLetter.objects.count() == 2, "the worker has taken all earlier tasks")
    deployment.stop_worker()
    starts = [record["id"] for record in deployment.ledger.read() if record["event"] == "started"]
    assert (starts.count("mail"), starts.count("link")) == (3, 1)


@pytest.mark.slow
@pytest.mark.parametrize("setup", [Setup("prefork", reporting="http"), Setup("threads")], ids=str)
def test_a_task_that_logs_an_exception_gets_a_letter_only_if_the_option_names_it(deploy, setup):
    project = Project(deploy, setup, logged_errors={"catch": "exceptions"})
    for name in ("mail.send", "log_without_exception", "catch"):
        project.wait_for("task_postrun", task_id := project.send(name))

    letter = project.wait_for_letter(task_id)
    assert (letter.source_reason, [each["code"] for each in letter.warnings]) == ("exception_logged", ["may_have_run"])
    assert "CardDeclined" in letter.error_text
    project.deployment.fix()
    assert project.recover(task_id).recovery_status == RecoveryStatus.RECOVERED

    project.deployment.stop_worker()
    (errors,) = list_logged_errors(letter.source_table)
    assert (DeadLetter.objects.count(), errors.option) == (1, {"catch": "exceptions"})
    assert [row.task for row in errors.tasks] == ["log_without_exception", "mail.send"]
