"""A letter follows the later deliveries of its task."""

import json
from datetime import timedelta
from uuid import uuid4

import pytest
from django.utils import timezone
from redis import Redis

from deadletters.letters import services
from deadletters.lifecycle.rules import OUTCOME_TIMEOUT
from deadletters.models import DeadLetter, MessageSuccess, RecoveryStatus
from deadletters.recovery.queries.letter_waits import get_wait
from queues.db import fetch_value
from tests.support.connector_sources import SQSSource
from tests.support.connectors import import_from_source
from tests.support.workers import eventually
from tests.system.celery.setups import Setup
from tests.system.celery.test_incidents import Project

pytestmark = pytest.mark.slow


def get_state(task_id):
    letter = DeadLetter.objects.get(source_id=task_id)
    return letter.recovery_status, {warning.code for warning in letter.get_warning_details()}


@pytest.mark.parametrize("reporting", ["direct", "http"])
def test_task_that_sqs_delivers_again_is_closed_or_stops_waiting(deploy, reporting, sqs_url, settings):
    project = Project(deploy, Setup("threads", "sqs", reporting=reporting))
    sqs = SQSSource(sqs_url)
    connectors = {**settings.DEADLETTERS["CONNECTORS"], "source": sqs.config}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": connectors}
    attributes = sqs.client.get_queue_attributes(QueueUrl=sqs.url, AttributeNames=["RedrivePolicy"])["Attributes"]
    policy = json.loads(attributes["RedrivePolicy"]) | {"maxReceiveCount": 3}
    sqs.client.set_queue_attributes(
        QueueUrl=sqs.client.get_queue_url(QueueName=f"{project.deployment.name}-default")["QueueUrl"],
        Attributes={"RedrivePolicy": json.dumps(policy), "VisibilityTimeout": "2"},
    )
    project.wait_for("finished", project.send("succeed"))  # This ends the poll that has the old timeout.

    once, always = project.send("fail_first_delivery"), project.send("fail_late_without_ack")

    project.wait_for_letter(once, recovery_status=RecoveryStatus.RECOVERED)
    project.wait_for_letter(always, occurrence_count=3)
    assert "in_flight" in get_state(always)[1]
    eventually(lambda: import_from_source() and "in_flight" not in get_state(always)[1], "the copy ends the wait")
    assert (get_state(always), DeadLetter.objects.count()) == ((RecoveryStatus.PENDING, set()), 2)


@pytest.mark.parametrize("task", ["log_after_release", "warn_after_release"])
def test_redelivery_that_logs_a_problem_does_not_close_the_letter_of_a_crash(deploy, settings, task):
    project = Project(deploy, Setup("prefork"))
    task_id = project.send(task)
    project.wait_for("started", task_id)
    project.deployment.kill_worker()
    with Redis(unix_socket_path=settings.CELERY_BROKER_URL.removeprefix("redis+socket://")) as valkey:
        index = f"{project.deployment.name}-unacked_index"
        valkey.zadd(index, dict.fromkeys(valkey.zrange(index, 0, -1), 1))  # The visibility timeout passes.
    project.release()

    project.deployment.restart_worker()

    eventually(MessageSuccess.objects.exists, "the redelivery has returned")
    project.wait_for_letter(task_id)
    assert get_state(task_id) == (RecoveryStatus.PENDING, {"may_have_run", "done_before"})


@pytest.mark.parametrize("reporting", ["direct", "http"])
def test_recovery_that_a_killed_worker_had_prefetched_runs_once_without_an_operator(deploy, settings, reporting):
    prefix, visibility_timeout = f"{uuid4().hex}-", timedelta(hours=3)
    options = {"global_keyprefix": prefix, "polling_interval": 0.1, "visibility_timeout": visibility_timeout.seconds}
    project = Project(deploy, Setup("threads", reporting=reporting), CELERY_BROKER_TRANSPORT_OPTIONS=options)
    task_id = project.send("fail")
    letter = project.wait_for_letter(task_id)
    project.deployment.fix()
    for _ in range(3):  # These fill the pool.
        project.wait_for("acknowledged", project.send("wait_for_release"))
    services.recover(dead_letter_id=letter.pk, user=project.user)
    project.deployment.call("publish_recoveries")
    project.wait_for_letter(task_id, redelivered_at__isnull=False)

    with Redis(unix_socket_path=settings.CELERY_BROKER_URL.removeprefix("redis+socket://")) as valkey:
        index = f"{prefix}unacked_index"
        tags = eventually(lambda: valkey.zrange(index, 0, -1), "the worker has prefetched the recovery")
        project.deployment.kill_worker()

        # The visibility timeout passes, for the dashboard and then for the broker.
        later = timezone.now() + visibility_timeout + timedelta(minutes=5)
        assert fetch_value("SELECT deadletters_time_out_receipts(10, %s, %s)", [OUTCOME_TIMEOUT, later]) == 0
        assert get_wait(DeadLetter.objects.get(pk=letter.pk), now=later).until > later
        valkey.zadd(index, dict.fromkeys(tags, 1))
    project.deployment.restart_worker()

    project.wait_for_letter(task_id, recovery_status=RecoveryStatus.RECOVERED)
    project.deployment.stop_worker()
    assert project.count("finished", task_id) == 1
