"""The demo's week of history."""

import re
from collections import Counter
from datetime import UTC, timedelta
from pathlib import Path

import pytest
from django.db.models import Max, Min
from django.utils import timezone

from deadletters.letters import services
from deadletters.models import (
    DeadLetter,
    DeadLetterSubject,
    FailureGroup,
    ItemState,
    RecoveryItem,
    RecoveryRun,
    RecoveryStatus,
    RunState,
    TaskCount,
)
from deadletters.standalone.demo.history import (
    BANK_OUTAGE_HOURS,
    INCIDENTS,
    KILLED_REPORTS,
    RETRYING,
    TASK_INCIDENT,
    create_history,
)
from deadletters.web.overview.backlog import get_backlog
from queues.models import DeliveryLogEntry, InboxMessage, Stream
from tests.support.draining import drain
from tests.support.html import select

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

ROOT = Path(__file__).parents[3]


def test_history_spans_a_week(operator, settings, client) -> None:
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
    assert InboxMessage.objects.filter(message_type__startswith="shop.").count() == RETRYING.count
    assert create_history() == 0


def test_only_unresolved_letters_block_streams() -> None:
    create_history()

    blocking = DeadLetter.objects.filter(pk__in=Stream.objects.values("held_by"))
    assert set(blocking.values_list("recovery_status", flat=True)) == {RecoveryStatus.PENDING, RecoveryStatus.HELD}


def test_hourly_counts_agree_with_the_letters() -> None:
    create_history()

    def get_hour(time):
        return time.astimezone(UTC).replace(minute=0, second=0, microsecond=0)

    counts = {(row.task, row.hour): row for row in TaskCount.objects.all()}
    first_hour = min(hour for _, hour in counts)
    types = dict(DeadLetter.objects.values_list("source_id", "message_type"))
    failed_attempts = Counter(
        (types[entry.message_id], get_hour(entry.logged_at))
        for entry in DeliveryLogEntry.objects.filter(outcome__in=["failure", "terminal"], logged_at__gte=first_hour)
    )
    assert {task for task, _ in failed_attempts} == {incident.message_type for incident in INCIDENTS}
    assert {key: row.failed_attempts for key, row in counts.items() if row.failed_attempts} == failed_attempts

    recovered = DeadLetter.objects.filter(recovery_status=RecoveryStatus.RECOVERED)
    finish_times = set(RecoveryRun.objects.values_list("finished_at", flat=True))
    assert {letter.recovered_at for letter in recovered} == finish_times
    successes = DeliveryLogEntry.objects.filter(outcome="success")
    assert set(successes.values_list("message_id", "logged_at")) == set(
        recovered.values_list("source_id", "recovered_at")
    )
    for key, count in Counter((letter.message_type, get_hour(letter.recovered_at)) for letter in recovered).items():
        assert counts[key].succeeded >= count


def test_demo_starts_as_the_readme_and_the_tutorial_say(operator) -> None:
    create_history()
    drain()

    backlog = get_backlog(now=timezone.now())
    assert backlog.needing_attention[0].group.title == "RateExpired"
    assert backlog.automatic[0].group.title == "SMTPConnectError [421]"
    outage = DeadLetter.objects.filter(error_class="smtplib.SMTPConnectError")
    assert not outage.exclude(next_recovery_at__lt=timezone.now() + timedelta(minutes=3)).exists()
    assert InboxMessage.objects.filter(failing_since__isnull=False).count() == RETRYING.count
    declined = DeadLetter.objects.filter(error_class__endswith="CardDeclined")
    assert set(declined.values_list("recovery_status", flat=True)) == {RecoveryStatus.HELD}

    texts = [(ROOT / name).read_text() for name in ("README.md", "docs/tutorial.md")]
    (order_id,) = {re.findall(r"`order (\d+)`", text)[0] for text in texts}
    subjects = DeadLetterSubject.objects.filter(type="order", id=order_id)
    letters = DeadLetter.objects.filter(pk__in=subjects.values("dead_letter_id"))
    assert "RateExpired" in letters.get().error_line
    services.recover(dead_letter_id=letters.get().pk, user=operator)
    drain()
    assert letters.get().recovery_status == RecoveryStatus.RECOVERED
