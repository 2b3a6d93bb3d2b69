"""Work that would be lost without a trace: tasks that expire, and workers without a temporary directory."""

from datetime import UTC, datetime

import pytest

from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.models import DeadLetter, FailureGroup, RecoveryStatus
from tests.support.notifications import check_alerts, get_gist
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow

SETUPS = [Setup("prefork", backend="redis", reporting="http"), Setup("prefork", start_method="spawn")]


@pytest.mark.essential
@pytest.mark.parametrize("setup", [*SETUPS, Setup("prefork", "classic")], ids=str)
def test_tasks_that_expire_while_the_worker_is_busy_are_announced_and_can_be_recovered(deploy, settings, setup):
    alerts = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:1"}}
    settings.DEADLETTERS = {**settings.DEADLETTERS, **alerts}
    create_default_alert_rules()
    project = Project(deploy, setup)
    for _ in range(3):
        project.wait_for("started", project.send("wait_for_release"))
    project.deployment.call("send_backlog", "succeed", 10, {"expires": 3})
    sent_at = datetime.now(UTC)
    eventually(lambda: (datetime.now(UTC) - sent_at).seconds >= 3, "the tasks have expired")

    project.release()

    eventually(lambda: DeadLetter.objects.filter(source_reason="expired").count() == 10, "each task has a letter")
    assert [get_gist(each.title)[0] for each in check_alerts()] == ["succeed"]
    assert FailureGroup.objects.count() == 1
    assert project.recover("succeed-7").recovery_status == RecoveryStatus.RECOVERED
    assert project.count("started", "succeed-7") == 1


@pytest.mark.parametrize("setup", SETUPS, ids=str)
def test_expired_run_of_beat_gets_no_letter(deploy, setup):
    project = Project(deploy, setup)

    project.deployment.call("send_as_beat", "succeed", "periodic", {"expires": -1})
    project.wait_for("received", "periodic")
    project.wait_for_letter(other := project.send("succeed", expires=-1))

    assert [letter.origin["identity"] for letter in DeadLetter.objects.all()] == [other]


# Celery's prefork pool can need a temporary directory itself.
@pytest.mark.parametrize("setup", [Setup("threads", reporting="http"), Setup("threads")], ids=str)
def test_worker_with_a_read_only_root_captures_into_its_spool(deploy, setup):
    project = Project(deploy, setup, variables={"READ_ONLY_ROOT": "1"})

    assert "CardDeclined" in project.wait_for_letter(project.send("fail")).error_text
