"""Repeated scheduled recoveries, until the handler succeeds or the policy is exhausted."""

from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from deadletters.models import DeadLetter, RecoveryItem, RecoveryPolicy, RecoveryRun, RecoveryStatus
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.triage.letters import services
from queues import Terminal
from queues.core.registry import handles
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.rows import send_numbers
from tests.support.scheduling import scan

pytestmark = pytest.mark.django_db


@pytest.fixture
def broken(handlers: Any) -> dict[str, Any]:
    """Register a handler that raises the "raises" entry of the returned dict, unless it is None."""
    error: dict[str, Any] = {"raises": ValueError("no such order")}

    @handles("test.N", max_attempts=1)
    def handle(message):
        if error["raises"] is not None:
            raise error["raises"]

    return error


def run_scheduler() -> DeadLetter:
    """Scan, dispatch and drain once, and return the letter."""
    scan()
    dispatch_runs(AMPLE_SECONDS)
    drain("wh_inbox")
    return DeadLetter.objects.get()


def end_cooldown() -> None:
    """Make the letter due."""
    DeadLetter.objects.update(next_recovery_at=timezone.now() - timedelta(seconds=1))


def cooldown_hours(letter: DeadLetter) -> float:
    """Return the hours between the dead-lettering and the next recovery."""
    return (letter.next_recovery_at - letter.dead_lettered_at) / timedelta(hours=1)


@pytest.mark.parametrize(
    ("exhausted_action", "status"), [("hold", RecoveryStatus.HELD), ("give_up", RecoveryStatus.PERMANENTLY_FAILED)]
)
def test_cooldown_doubles_until_the_policy_is_exhausted(broken, exhausted_action, status):
    policy = RecoveryPolicy.objects.filter(cause="attempts_exhausted", failure_reason=5)
    policy.update(max_recoveries=2, cooldown_seconds=3600, exhausted_action=exhausted_action)
    send_numbers(1)
    drain("wh_inbox")
    letter = DeadLetter.objects.get()

    assert run_scheduler().occurrence_count == 1, "it is not due before its cooldown is over"
    for recoveries in (0, 1):
        letter.refresh_from_db()
        assert (letter.recovery_status, letter.recovery_attempts) == (0, recoveries)
        assert 2**recoveries / 2 <= cooldown_hours(letter) <= 2**recoveries
        end_cooldown()
        letter = run_scheduler()

    assert (letter.occurrence_count, letter.recovery_attempts, letter.recovery_status) == (3, 2, status)
    assert letter.next_recovery_at is None
    assert RecoveryRun.objects.count() == 2
    outcomes = letter.occurrences.order_by("number").values_list("outcome", flat=True)
    assert list(outcomes) == ["failed_again", "failed_again", None]


def test_letter_is_recovered_after_a_fix(broken):
    send_numbers(1)
    drain("wh_inbox")
    end_cooldown()
    broken["raises"] = None

    assert run_scheduler().recovery_status == RecoveryStatus.RECOVERED
    assert RecoveryItem.objects.get().state == "recovered"


def test_terminal_failure_is_never_due(broken):
    broken["raises"] = Terminal("the card was declined")
    send_numbers(1)
    drain("wh_inbox")

    letter = run_scheduler()

    assert (letter.cause, letter.recovery_status, letter.next_recovery_at) == ("terminal", 0, None)


def test_manual_recovery_does_not_count_against_the_policy(broken, operator):
    send_numbers(1)
    drain("wh_inbox")
    services.recover(dead_letter_id=DeadLetter.objects.get().pk, user=operator)
    drain("wh_inbox")

    letter = DeadLetter.objects.get()

    assert (letter.occurrence_count, letter.recovery_attempts, letter.recovery_status) == (2, 0, 0)
    assert letter.next_recovery_at is not None
