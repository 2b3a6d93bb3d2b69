"""The demo's week of history."""

from datetime import timedelta

import pytest
from django.db.models import Max, Min

from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    FailureGroup,
    ItemState,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.standalone.demo.history import (
    BANK_OUTAGE_HOURS,
    INCIDENTS,
    KILLED_REPORTS,
    TASK_INCIDENT,
    create_history,
)
from deadletters.triage.letters import services
from queues.models import InboxMessage
from tests.support.draining import drain
from tests.support.html import select

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def test_history_spans_a_week_and_can_be_recovered(operator, settings, client) -> None:
    connectors = {"celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}}
    settings.DEADLETTERS = {**settings.DEADLETTERS, "CONNECTORS": connectors}

    count = sum(incident.count for incident in (*INCIDENTS, TASK_INCIDENT))
    assert create_history() == count + len(BANK_OUTAGE_HOURS) + len(KILLED_REPORTS)

    span = DeadLetter.objects.aggregate(first=Min("dead_lettered_at"), last=Max("dead_lettered_at"))
    assert timedelta(days=6) < span["last"] - span["first"] < timedelta(days=7)
    assert FailureGroup.objects.count() == len(INCIDENTS) + 3
    tasks = DeadLetter.objects.filter(source_table="celery")
    assert DeadLetterSubject.objects.filter(dead_letter_id__in=tasks, type="order").count() == TASK_INCIDENT.count
    assert set(tasks.values_list("destination", flat=True)) == {"shop"}
    assert tasks.filter(source_reason="worker_died").count() == len(KILLED_REPORTS)
    assert set(tasks.values_list("source_reason", flat=True)) == {"task_raised", "worker_died"}
    (call,) = set(tasks.filter(message_type="shop.refresh_exchange_rate").values_list("origin__call", flat=True))
    assert call
    client.force_login(operator)
    pages = [client.get(group.get_absolute_url()) for group in FailureGroup.objects.all()]
    assert all(select(page, "[data-rate]") and not select(page, "[data-partial]") for page in pages)
    assert set(RecoveryRun.objects.values_list("state", flat=True)) == {RunState.FINISHED}
    assert set(RecoveryItem.objects.values_list("state", flat=True)) == {ItemState.RECOVERED, ItemState.FAILED_AGAIN}
    assert not InboxMessage.objects.filter(message_type__startswith="shop.").exists()
    assert create_history() == 0

    letter = DeadLetter.objects.filter(error_line__contains="RateExpired").latest("dead_lettered_at")
    services.recover(dead_letter_id=letter.pk, user=operator)
    drain()
    letter.refresh_from_db()
    assert letter.recovery_status == RecoveryStatus.RECOVERED
