"""The circuit breaker that suspends the scheduler when letters fail in a loop."""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db.models import F
from django.utils import timezone

from deadletters.lifecycle.policies import breaker
from deadletters.models import DeadLetter, Disposition, ItemState, RecoveryItem, RecoveryPolicy, RecoveryRun
from deadletters.recovery import scheduler
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.triage.letters import services
from queues.core.registry import handles
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector
from tests.support.draining import drain
from tests.support.html import get_text
from tests.support.scheduling import create_due_letter, id_set, refreshed, scan, scheduled_letter_ids
from tests.support.urls import get_url

pytestmark = pytest.mark.django_db


def create_past_scan(minutes_ago: float, letters: int, recent_failure_count: int | None) -> RecoveryRun:
    """Create the run of an earlier scan."""
    timestamp = timezone.now() - timedelta(minutes=minutes_ago)
    return RecoveryRun.objects.create(
        run_id=uuid4(),
        kind="schedule",
        state="finished",
        scope={"letters": [str(uuid4()) for _ in range(letters)]},
        plan=Plan().as_json(),
        actor="schedule",
        created_at=timestamp,
        starts_at=timestamp,
        finished_at=timestamp,
        recent_failure_count=recent_failure_count,
    )


@pytest.mark.parametrize(
    ("scans", "is_suspended"),
    [
        ([(1, 2, 2), (2, 2, 1), (3, 2, 2)], True),
        ([(1, 2, 2), (2, 2, 2)], False),
        ([(1, 4, 4), (2, 4, 1), (3, 4, 4), (4, 4, 4)], False),
        ([(50, 2, 2), (55, 2, 2), (100, 2, 2)], True),
        ([(50, 2, 2), (80, 2, 2), (111, 2, 2)], False),
        ([(61, 2, 2), (62, 2, 2), (63, 2, 2)], False),
        ([(1, 2, None), (2, 2, 2), (3, 2, 2), (4, 2, 2)], True),
        ([(1, 500, 0), (2, 500, 0), (3, 500, 0)], False),
    ],
    ids=["fresh", "two", "an old one between", "within an hour", "further apart", "expired", "retry now", "backlog"],
)
def test_three_scans_of_recent_failures_suspend_the_scheduler(scans, is_suspended):
    for scan_args in scans:
        create_past_scan(*scan_args)

    status = breaker.get_status()

    assert status.is_suspended is is_suspended
    assert ("is suspended until" in status.describe()) is is_suspended


def test_suspension_postpones_only_automatic_recoveries(operator):
    for minutes in (1, 2, 3):
        create_past_scan(minutes, 1, 1)
    automatic, requested = create_due_letter(), create_due_letter(operator_disposition=Disposition.RETRY_NOW)
    until = breaker.get_status().until

    assert scan() == 2
    assert scan() == 0

    assert scheduled_letter_ids()[3:] == [id_set(requested)]
    assert until <= refreshed(automatic).next_recovery_at <= until + timedelta(minutes=10)
    assert (automatic.recovery_status, automatic.recovery_attempts) == (0, 0)
    assert services.recover(dead_letter_id=automatic.pk, user=operator).is_sent


def test_consecutive_tasks_count_as_one_scan(monkeypatch):
    create_past_scan(4, 1, 0)
    monkeypatch.setattr(scheduler, "SCAN_ROWS", 1)
    for _ in range(4):
        create_due_letter(dead_lettered_at=timezone.now() - timedelta(minutes=1), failure_reason=5)

    for _ in range(4):
        scheduler.recover_due(seconds=0)

    assert len(scheduled_letter_ids()) == 5
    assert list(RecoveryRun.objects.order_by("created_at").values_list("recent_failure_count", flat=True)) == [
        0,
        1,
        1,
        1,
        1,
    ]
    assert not breaker.get_status().is_suspended


def advance_one_minute() -> None:
    """Move all timestamps one minute into the past."""
    minute = timedelta(minutes=1)
    RecoveryRun.objects.update(starts_at=F("starts_at") - minute, created_at=F("created_at") - minute)
    RecoveryItem.objects.update(created_at=F("created_at") - minute)
    DeadLetter.objects.update(dead_lettered_at=F("dead_lettered_at") - minute)


def test_failure_loop_suspends_the_scheduler(handlers):
    @handles("test.N", max_attempts=1)
    def handle(message):
        raise ValueError("no such order")

    RecoveryPolicy.objects.filter(cause="attempts_exhausted").update(max_recoveries=99, cooldown_seconds=0)
    create_due_letter(message_type="test.N")
    old = create_due_letter(next_recovery_at=timezone.now() + timedelta(days=1))

    for _ in range(8):
        advance_one_minute()
        DeadLetter.objects.exclude(pk=old.pk).update(next_recovery_at=timezone.now())
        scan()
        dispatch_runs(AMPLE_SECONDS)
        drain("wh_inbox")

    assert [run.recent_failure_count for run in RecoveryRun.objects.order_by("created_at")] == [0, 1, 1, 1]
    assert breaker.get_status().is_suspended


def test_suspension_of_one_source_does_not_postpone_another(admin_client):
    for _ in range(5):
        advance_one_minute()
        noisy = create_due_letter(dead_lettered_at=timezone.now(), failure_reason=5)
        scan()
    assert refreshed(noisy).next_recovery_at > timezone.now() + timedelta(minutes=45)

    quiet = create_due_letter(source_table="wh_outbox")
    scan()

    assert scheduled_letter_ids()[-1] == id_set(quiet)
    assert "inbox" in get_text(admin_client.get(get_url("run_list")), ".notice.bad")


@pytest.mark.parametrize(
    ("source", "state", "is_suspended"),
    [
        ("wh_inbox", ItemState.WAITING, False),
        ("wh_inbox", ItemState.RECOVERED, False),
        ("wh_inbox", ItemState.FAILED_DIFFERENTLY, True),
        ("wh_outbox", ItemState.REDELIVERED, False),
    ],
)
def test_suspension_depends_on_the_outcomes_of_the_recoveries(source, state, is_suspended):
    for _ in range(4):
        create_due_letter(dead_lettered_at=timezone.now(), failure_reason=5)
        scan()
        dispatch_runs(AMPLE_SECONDS)
        advance_one_minute()
    RecoveryRun.objects.update(sources=[source])
    RecoveryItem.objects.update(state=state)

    assert breaker.get_status(source=source).is_suspended is is_suspended


@pytest.mark.parametrize(
    ("bodies", "minutes", "is_suspended"), [("abcd", 1, False), ("aaaa", 1, True), ("aaaa", 10, False)]
)
def test_redelivery_without_a_receipt_fails_only_if_its_message_returns(settings, bodies, minutes, is_suspended):
    connector = configure_memory_connector(settings)
    RecoveryPolicy.objects.filter(cause="imported").update(is_automatic=True, max_recoveries=3, cooldown_seconds=0)
    for body in bodies:
        letter = connector.add(body=body.encode())
        DeadLetter.objects.filter(pk=letter.pk).update(next_recovery_at=timezone.now())
        scan()
        dispatch_runs(AMPLE_SECONDS)
        drain("wh_outbox")
        for _ in range(minutes):
            advance_one_minute()
    connector.add(body=body.encode())

    assert RecoveryItem.objects.filter(state=ItemState.REDELIVERED).count() == 4
    assert breaker.get_status(source="memory").is_suspended is is_suspended
