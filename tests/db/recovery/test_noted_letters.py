"""Automation does not send a letter that an operator has skipped because of its note."""

import pytest
from django.core.exceptions import ValidationError

from deadletters.base.filters.selection import Letters
from deadletters.groups.services import change_group
from deadletters.letters.services import change_letter, recover
from deadletters.lifecycle.rules import GIVEN_UP, OPEN, RECOVERED, RECOVERING, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import (
    DeadLetter,
    Decision,
    Disposition,
    FailureGroup,
    HoldReason,
    OperatorAction,
    RecoveryRun,
)
from deadletters.notes.services import add_note, add_note_and_hold
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from tests.db.recovery.test_pausing import by_deploy, by_policy, by_retry_now, get_decision, wait
from tests.db.recovery.test_pausing import shop as shop
from tests.support.budgets import AMPLE_SECONDS
from tests.support.protocol import RemoteWorker
from tests.support.scheduling import refreshed
from tests.support.waiting import automate_imports

pytestmark = pytest.mark.django_db

SKIP = Plan(skip_noted=True)


def review(user, *noted):
    """Add a note to some letters, and prepare a run of all letters."""
    for letter in noted:
        add_note(dead_letter_id=letter.pk, text="Paid by phone", user=user)
    return services.prepare(user=user, scope=Letters(ids=[letter.pk for letter in DeadLetter.objects.all()]))


def skip(user, *noted):
    services.start(user=user, run_id=review(user, *noted), plan=SKIP)


def deploy_and_wait(shop):
    shop.deploy("3.0")
    for _ in range(3):
        wait(minutes=10)


@pytest.mark.parametrize("error", [ValueError("bug"), ConnectionRefusedError()])
def test_skipped_letters_are_held_and_need_attention(shop, operator, error):
    *noted, other = shop.fail(error, 3)

    skip(operator, *noted)
    deploy_and_wait(shop)

    assert shop.calls == 1
    assert refreshed(other).recovery_status == RECOVERED
    for letter in noted:
        assert get_decision(letter).decision == Decision.INSPECT
        assert get_decision(letter).needs_attention
        assert OperatorAction.objects.get(action="hold_noted", dead_letter_id=letter.pk).actor == operator.username


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("sender", [by_policy, by_deploy, by_retry_now])
def test_skip_stops_a_recovery_that_was_scheduled_during_the_review(shop, operator, sender, is_queued):
    letter, schedule = sender(shop, operator)
    run_id = review(operator, letter)
    schedule()
    if is_queued:
        dispatch_runs(AMPLE_SECONDS)
        assert refreshed(letter).recovery_status == RECOVERING

    services.start(user=operator, run_id=run_id, plan=SKIP)
    deploy_and_wait(shop)

    assert shop.calls == 0
    assert get_decision(letter).decision == Decision.INSPECT


@pytest.mark.parametrize("sender", [by_policy, by_deploy])
def test_skip_holds_a_letter_that_was_recovering_when_the_review_opened(shop, operator, sender):
    letter, schedule = sender(shop, operator)
    schedule()
    dispatch_runs(AMPLE_SECONDS)
    assert refreshed(letter).recovery_status == RECOVERING

    skip(operator, letter)
    deploy_and_wait(shop)

    assert shop.calls == 0
    assert get_decision(letter).decision == Decision.INSPECT


def test_letter_whose_recovery_has_already_left_is_held_if_that_fails(operator):
    automate_imports()
    worker = RemoteWorker()
    letter = worker.fail()
    run_id = review(operator, letter)
    wait(minutes=5)
    assert worker.claim()

    services.start(user=operator, run_id=run_id, plan=SKIP)

    assert refreshed(letter).recovery_status == RECOVERING
    assert refreshed(letter).operator_disposition == Disposition.HOLD_INDEFINITELY


def test_skip_keeps_what_operators_have_decided(shop, operator):
    held, given_up, recovered = letters = shop.fail(ValueError("bug"), 3)
    run_id = review(operator, *letters)
    change_letter(dead_letter_id=held.pk, user=operator, action="hold")
    change_letter(dead_letter_id=given_up.pk, user=operator, action="give_up")
    recover(dead_letter_id=recovered.pk, user=operator)

    services.start(user=operator, run_id=run_id, plan=SKIP)

    assert get_decision(held).decision == Decision.HELD
    assert refreshed(given_up).recovery_status == GIVEN_UP
    assert refreshed(recovered).recovery_status == RECOVERING
    assert not OperatorAction.objects.filter(action="hold_noted").exists()


@pytest.mark.parametrize("reason", [HoldReason.EXHAUSTED, HoldReason.NEEDS_BUILD, HoldReason.RESTORED])
def test_skip_replaces_a_hold_that_can_end_without_a_look_at_the_letter(shop, operator, reason):
    (letter,) = shop.fail(ValueError("bug"))
    apply_event([letter.pk], Event.HOLD, reason)

    skip(operator, letter)

    assert refreshed(letter).hold_reason == HoldReason.INSPECT


def test_hold_outlasts_that_of_the_group_until_the_letter_is_released(shop, operator):
    (letter,) = shop.fail(ConnectionRefusedError())
    group = {"group_id": FailureGroup.objects.get().pk, "user": operator}
    change_group(**group, changes={"operator_disposition": Disposition.HOLD_INDEFINITELY})
    skip(operator, letter)

    change_group(**group, changes={"operator_disposition": Disposition.NONE})
    deploy_and_wait(shop)
    assert shop.calls == 0

    change_letter(dead_letter_id=letter.pk, user=operator, action="release")
    deploy_and_wait(shop)
    assert shop.calls == 1


def test_refused_start_holds_nothing(shop, operator):
    (letter,) = shop.fail(ValueError("bug"))
    run_id = review(operator, letter)
    RecoveryRun.objects.update(warned_count=1)

    with pytest.raises(ValidationError):
        services.start(user=operator, run_id=run_id, plan=SKIP)

    assert refreshed(letter).recovery_status == OPEN


@pytest.mark.parametrize(("add", "calls"), [(add_note_and_hold, 0), (add_note, 1)], ids=["note", "note only"])
def test_note_on_a_given_up_letter_holds_it_when_it_is_reopened(shop, lead, add, calls):
    (letter,) = shop.fail(ConnectionRefusedError())
    change_letter(dead_letter_id=letter.pk, user=lead, action="give_up", reason="Too old")

    add(dead_letter_id=letter.pk, user=lead, text="Refunded by hand")
    assert refreshed(letter).recovery_status == GIVEN_UP
    change_letter(dead_letter_id=letter.pk, user=lead, action="reopen")
    deploy_and_wait(shop)

    assert shop.calls == calls
