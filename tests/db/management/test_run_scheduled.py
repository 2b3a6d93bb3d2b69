"""`dead_letters run-scheduled` replaces Celery beat."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from deadletters.base import permissions
from deadletters.connectors import ConnectorError
from deadletters.contrib.alerts.models import Alert, AlertKind, AlertRule
from deadletters.models import DeadLetter, FailureGroup, RecoveryStatus
from queues import handles
from queues.core.sources import SOURCES
from queues.maintenance import periodic
from queues.models import ServiceInstance
from queues.workers import heartbeat
from tests.support.connectors import build_message, configure_memory_connector
from tests.support.factories import create_user
from tests.support.queued import create_message
from tests.support.scheduling import create_due_letter, refreshed
from tests.support.shell import parse_json_lines, run

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("automatic_default")]


def get_failed_tasks(result):
    return [line["task"] for line in parse_json_lines(result) if not line["success"]]


def test_all_work_runs_whether_or_not_it_is_due():
    run("run-scheduled")

    result = run("run-scheduled", "--json")

    assert result.code == 0, result.out
    expected = [work.name for work in periodic.get_periodic_jobs()]
    assert [line["task"] for line in parse_json_lines(result)] == expected


def test_stale_workers_are_deleted():
    heartbeat.beat()
    assert ServiceInstance.objects.update(last_heartbeat_at=timezone.now() - timedelta(days=365))

    run("run-scheduled")

    assert not ServiceInstance.objects.exists()


def test_due_letter_is_sent_in_one_pass():
    letter = create_due_letter()

    run("run-scheduled")

    assert refreshed(letter).recovery_status == RecoveryStatus.RECOVERING


def test_letters_are_imported_and_grouped_without_a_worker(settings):
    configure_memory_connector(settings).failed.append(build_message())

    assert run("run-scheduled").code == 0
    assert (DeadLetter.objects.count(), FailureGroup.objects.count()) == (1, 1)


def test_failed_import_fails_the_command_but_skips_no_task(settings):
    configure_memory_connector(settings).error = ConnectorError("no such queue")
    letter = create_due_letter()

    result = run("run-scheduled", "--json")

    assert (result.code, get_failed_tasks(result)) == (1, ["import memory"])
    assert refreshed(letter).recovery_status == RecoveryStatus.RECOVERING


def test_waiting_message_fails_the_command_only_while_nothing_drains(handlers):
    handles("test.N")(lambda message: None)
    create_message(message_type="test.N", scheduled_for=timezone.now() - timedelta(minutes=5))

    result = run("run-scheduled", "--json")
    assert (result.code, get_failed_tasks(result)) == (1, ["watch queues"])

    heartbeat.beat(SOURCES)  # As `queues drain all` does while it works through a backlog.
    assert run("run-scheduled").code == 0


def test_failed_alert_rule_fails_the_command():
    AlertRule.objects.create(kind=AlertKind.SPIKE, channel="team")
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER TABLE {Alert._meta.db_table} RENAME TO missing")

    result = run("run-scheduled", "--json")

    assert (result.code, get_failed_tasks(result)) == (1, ["check alerts"])


def test_user_who_may_not_purge_cannot_run_retention():
    create_user("olga", "Operators")

    result = run("run-scheduled", "--as=olga")

    assert (result.code, permissions.PURGE in result.err) == (1, True)
