"""A policy keeps its limit, cancels what has not left, and outlasts a killed worker."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.urls import reverse
from django.utils import timezone
from redis import Redis

from deadletters.lifecycle.decisions import decide
from deadletters.models import DeadLetter, Decision, PolicyMode, RecoveryStatus
from deadletters.recovery import timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import RECOVERY_MODELS, advance
from tests.support.scheduling import refreshed, scan
from tests.support.waiting import MINUTE, create_policy
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow

RECOVERING = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERING)


def queue_due_letters(after):
    advance(after, only=RECOVERY_MODELS)
    scan()
    dispatch_runs(AMPLE_SECONDS)


def send_due_letters(project, after):
    queue_due_letters(after)
    project.deployment.call("publish_recoveries")


def get_decision(letter):
    return decide([letter.pk], now=timezone.now())[letter.pk]


@pytest.mark.parametrize("reporting", ["direct", pytest.param("http", marks=pytest.mark.essential)])
def test_task_that_charges_and_fails_is_sent_three_times_and_then_needs_attention(deploy, reporting):
    create_policy(source="", message_type="charge_*", max_recoveries=3)
    project = Project(deploy, Setup("threads", reporting=reporting))
    plain, retrying = project.send("charge_and_fail"), project.send("charge_and_retry")
    letters = [project.wait_for_letter(plain), project.wait_for_letter(retrying)]

    for duration in [*[10 * MINUTE] * 7, timedelta(days=1)]:
        send_due_letters(project, after=duration)
        eventually(lambda: not RECOVERING.exists(), "every recovery has an outcome")

    project.deployment.stop_worker()
    assert project.count("charged", plain) == 1 + 3
    assert project.count("charged", retrying) == (1 + 3) * 4  # Each send gets the task's three retries.
    assert {refreshed(letter).hold_reason for letter in letters} == {Decision.EXHAUSTED}
    assert all(get_decision(letter).needs_attention for letter in letters)


@pytest.mark.parametrize("reporting", ["direct", pytest.param("http", marks=pytest.mark.essential)])
def test_nothing_runs_if_the_policy_is_deleted_while_the_workers_are_down(deploy, admin_client, reporting):
    project = Project(deploy, Setup("threads", reporting=reporting))
    task_ids, marker = [project.send("fail", args=[number]) for number in range(5)], project.send("fail_late")
    policy = create_policy(source="", message_type="fail")
    for task_id in (*task_ids, marker):
        project.wait_for_letter(task_id)
    project.deployment.stop_worker()
    project.deployment.fix()
    DeadLetter.objects.filter(message_type="fail").update(next_recovery_at=timezone.now())
    for _ in task_ids:
        queue_due_letters(after=MINUTE)
    assert RECOVERING.count() == 5

    admin_client.post(reverse("admin:deadletters_recoverypolicy_delete", args=[policy.pk]), {"post": "yes"})

    project.deployment.restart_worker()
    send_due_letters(project, after=MINUTE)
    project.recover(marker)  # It is queued behind any recovery that was not cancelled.
    project.deployment.stop_worker()
    assert [project.count("started", task_id) for task_id in task_ids] == [1] * 5
    assert {get_decision(letter).decision for letter in DeadLetter.objects.filter(message_type="fail")} == {"manual"}


@pytest.mark.parametrize("reporting", ["direct", "http"])
def test_run_goes_on_without_an_operator_if_a_killed_worker_had_prefetched_its_canary(deploy, settings, reporting):
    prefix = f"{uuid4().hex}-"
    options = {"global_keyprefix": prefix, "polling_interval": 0.1, "visibility_timeout": 3 * 3600}
    create_policy(source="", message_type="fail")
    project = Project(deploy, Setup("threads", reporting=reporting), CELERY_BROKER_TRANSPORT_OPTIONS=options)
    task_ids = [project.send("fail", args=[number]) for number in range(3)]
    for task_id in task_ids:
        project.wait_for_letter(task_id)
    project.deployment.fix()
    for _ in range(3):  # These fill the pool.
        project.wait_for("acknowledged", project.send("wait_for_release"))
    send_due_letters(project, after=MINUTE)
    canary = eventually(RECOVERING.filter(redelivered_at__isnull=False).first, "the canary is published")
    recovered = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED)

    with Redis(unix_socket_path=settings.CELERY_BROKER_URL.removeprefix("redis+socket://")) as valkey:
        index = f"{prefix}unacked_index"
        tags = eventually(lambda: valkey.zrange(index, 0, -1), "the worker has prefetched the canary")
        project.deployment.kill_worker()
        project.deployment.restart_worker()

        send_due_letters(project, after=MINUTE)
        eventually(recovered.exists, "the next canary succeeds")
        send_due_letters(project, after=timedelta())
        eventually(lambda: recovered.count() == 2, "the other letter follows")

        project.deployment.stop_worker()
        for _ in range(2):
            advance(hours=1, only=RECOVERY_MODELS)
            timeouts.sweep()
            send_due_letters(project, after=timedelta())
        assert get_decision(canary).is_automatic
        assert get_decision(canary).waits_until > timezone.now()
        valkey.zadd(index, dict.fromkeys(tags, 1))  # The visibility timeout passes.
    project.deployment.restart_worker()

    eventually(lambda: recovered.count() == 3, "the broker delivers the canary again")
    project.deployment.stop_worker()
    assert [project.count("finished", task_id) for task_id in task_ids] == [1] * 3
    assert refreshed(canary).recoveries_total == 1


@pytest.mark.parametrize("setup", [Setup("prefork"), Setup("prefork", reporting="http")], ids=str)
def test_no_policy_recovers_a_task_that_has_sent_itself(deploy, setup):
    project = Project(deploy, setup, CELERY_WORKER_LOST_WAIT=0.1)
    create_policy(source="shop" if setup.is_remote else "celery", message_type="poll", mode=PolicyMode.REPEAT)
    task_ids = [
        project.send("poll", args=["send itself"]),
        project.send("poll", args=["send itself", "die"]),
        project.send("poll", args=["send itself", "hang"], time_limit=3),
    ]
    letters = [project.wait_for_letter(task_id) for task_id in task_ids]
    project.wait_for("waiting", killed := project.send("poll", args=["send itself", "hang"]))
    project.deployment.kill_worker()
    project.deployment.restart_worker()

    for letter in (*letters, project.wait_for_letter(killed)):
        assert [warning["code"] for warning in letter.warnings].count("has_copy") == 1
        assert letter.next_recovery_at is None
    assert project.wait_for_letter(project.send("poll", args=["die"])).next_recovery_at


@pytest.mark.parametrize("setup", [Setup("prefork"), Setup("prefork", reporting="http")], ids=str)
def test_time_limit_of_an_earlier_attempt_stops_an_ordinary_policy(deploy, setup):
    create_policy(source="", message_type="poll")
    project = Project(deploy, setup)

    for step in ("hang", "hang quietly"):
        letter = project.wait_for_letter(project.send("poll", args=[step], soft_time_limit=2))

        assert [warning["code"] for warning in letter.warnings] == ["may_have_run"]
        assert get_decision(letter).needs_attention
    assert project.wait_for_letter(project.send("poll", args=["fail"])).next_recovery_at
