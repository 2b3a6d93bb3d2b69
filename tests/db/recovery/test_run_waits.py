"""The window of a run, letters that never get an outcome, and ending a wait."""

from datetime import timedelta

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.db.models import F
from django.db.models.functions import Now
from django.utils import timezone

from deadletters.connectors.receipts import confirm_recovery
from deadletters.contents.payloads.patches import Patch
from deadletters.models import DeadLetter, ItemState, OperatorAction, RecoveryItem, RecoveryStatus, RunState
from deadletters.recovery import services, store, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from deadletters.recovery.waits import get_wait
from deadletters.web.recovery.forms import PRESETS
from queues import Delay
from queues.models import InboxMessage, SourcePause
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.rows import make_messages_due
from tests.support.runs import (
    ALL_LETTERS,
    dead_letter_messages,
    drain_inbox,
    item_counts,
    reason_counts,
    run_to_completion,
    start_and_dispatch,
)
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture
def start(shop, operator):
    """Return a function that starts a run whose handler has been fixed, and sends its first letters."""

    def start_fixed(count, plan, stream=None):
        dead_letter_messages(count, stream)
        shop.fix()
        return start_and_dispatch(operator, plan)

    return start_fixed


def lose(count=None):
    """Keep queued messages from running until `find_lost` is called."""
    due = own(InboxMessage).filter(scheduled_for__lte=timezone.now()).values("pk")[:count]
    InboxMessage.objects.filter(pk__in=due).update(scheduled_for=timezone.now() + timedelta(days=1))


def find_lost():
    make_messages_due("wh_inbox")
    drain_inbox()


def pass_time(seconds):
    own(RecoveryItem).update(sent_at=F("sent_at") - timedelta(seconds=seconds))
    dispatch_runs(AMPLE_SECONDS)


def advance(rounds=1):
    for _ in range(rounds):
        drain_inbox()
        dispatch_runs(AMPLE_SECONDS)


def get_kind(run_id):
    wait = get_wait(runs.get_run(run_id))
    return wait and wait.kind


@pytest.mark.slow
def test_letters_pass_two_that_are_lost_and_the_run_names_them(start):
    run_id = start(40, Plan(canary=2))
    advance()
    lose(2)
    advance(3)

    assert item_counts(run_id) == {"recovered": 38, "sent": 2}
    wait, lost = get_wait(runs.get_run(run_id)), own(RecoveryItem).filter(state=ItemState.SENT)
    assert (wait.kind, wait.count) == ("outcomes", 2)
    assert set(wait.letter_ids) == {item.dead_letter_id for item in lost}
    assert {(wait.since, wait.until)} == {(item.sent_at, item.deadline_at) for item in lost}


@pytest.mark.parametrize("ramp", [1, 4])
def test_run_continues_after_its_whole_window_is_lost(start, ramp):
    run_id = start(14, Plan(canary=2, ramp=ramp))
    advance()
    lose()
    advance()
    assert item_counts(run_id)["sent"] == 2 * ramp

    pass_time(30)
    advance(6)

    assert item_counts(run_id) == {"recovered": 14 - 2 * ramp, "sent": 2 * ramp}


@pytest.mark.sweep
@pytest.mark.parametrize(("canary", "lost"), [(PRESETS["careful"].canary, 1), (5, 2), (5, 5)])
def test_lost_canaries_are_replaced(start, canary, lost):
    run_id = start(15, Plan(canary=canary, ramp=2))
    lose(lost)
    advance()
    assert get_kind(run_id) == "canary"

    pass_time(30)
    advance(5)

    assert item_counts(run_id) == {"recovered": 15 - lost, "sent": lost}
    assert own(RecoveryItem).filter(is_canary=True, state=ItemState.RECOVERED).count() == canary


def test_silent_consumer_gets_extra_letters_at_doubling_intervals_up_to_the_in_flight_limit(start):
    run_id = start(10, Plan(canary=2, in_flight=6))
    sent = []
    for seconds in (20, 10, 20, 10, 50, 10, 120, 3_000):
        pass_time(seconds)
        sent.append(item_counts(run_id)["sent"])

    assert sent == [2, 3, 3, 4, 4, 5, 6, 6]


def test_handler_that_breaks_after_the_canary_gets_one_window_beyond_the_failure_limit(start, shop):
    run_id = start(30, Plan(canary=2, ramp=2, stop_failures=6))
    advance()
    shop.fails = lambda payload: True

    assert run_to_completion(run_id).stop_reason == "too_many_failures"
    assert item_counts(run_id) == {"recovered": 2, "failed_again": 8, "skipped": 20}


@pytest.mark.slow
@pytest.mark.essential
def test_opening_a_gate_shrinks_the_window_and_forgets_failures(start, shop):
    run_id = start(20, Plan(canary=2, stop_failures=3))
    advance()
    shop.fails = lambda payload: True
    drain_inbox()

    store.update_run(run_id, opened_at=Now())
    dispatch_runs(AMPLE_SECONDS)

    assert item_counts(run_id) == {"recovered": 2, "failed_again": 8, "sent": 2, "waiting": 8}


def test_ended_wait_is_no_failure_and_late_outcomes_count(start, shop, operator):
    run_id = start(6, Plan(canary=0, in_flight=3, stop_failures=1))
    lose()

    services.end_wait(user=operator, run_id=run_id, reason="the worker was killed")

    assert run_to_completion(run_id).state == RunState.FINISHED
    assert (item_counts(run_id), reason_counts(run_id)) == ({"recovered": 3, "timed_out": 3}, {"wait_ended": 3})
    entry = OperatorAction.objects.get(action="run_end_wait", run_id=run_id, reason="the worker was killed")
    assert entry.after == {"wait": "outcomes", "letters": 3}
    shop.fails = lambda payload: payload == 0
    find_lost()
    assert item_counts(run_id) == {"recovered": 5, "failed_again": 1}
    assert sorted(shop.payloads) == list(range(6))


def test_ended_wait_does_not_pass_the_canary(start, shop, operator):
    run_id = start(8, Plan(canary=2))
    lose()
    shop.fails = lambda payload: True

    services.end_wait(user=operator, run_id=run_id)

    assert run_to_completion(run_id).stop_reason == "canary_failed"
    assert item_counts(run_id) == {"timed_out": 2, "failed_again": 2, "skipped": 4}


def test_ended_wait_skips_the_rest_of_the_stream(start, operator):
    run_id = start(3, Plan(canary=0, in_flight=1), stream="order-7")

    services.end_wait(user=operator, run_id=run_id)

    assert reason_counts(run_id) == {"wait_ended": 1, "predecessor_timed_out": 2}


def test_letter_without_a_receipt_is_held_with_a_warning_until_the_receipt_arrives(settings, operator, sql):
    memory = configure_memory_connector(settings, {"RECEIPTS": True})
    letter = memory.add()
    run_id = start_and_dispatch(operator)
    drain("wh_outbox")

    services.end_wait(user=operator, run_id=run_id)
    timeouts.sweep()

    letter.refresh_from_db()
    assert (letter.recovery_status, reason_counts(run_id)) == (RecoveryStatus.HELD, {"wait_ended": 1})
    assert sql("SELECT deadletters_get_warnings(%s) AS warnings", letter.pk)[0]["warnings"]
    confirm_recovery(memory.redelivered[0].token)
    assert (own(DeadLetter).get().recovery_status, item_counts(run_id)) == (
        RecoveryStatus.RECOVERED,
        {"recovered": 1},
    )


@pytest.mark.parametrize(("minutes", "kind"), [(0, "observation"), (3, "import")])
def test_observation_of_unconfirmed_canaries_can_be_ended(settings, operator, minutes, kind):
    memory = configure_memory_connector(settings)
    memory.add(), memory.add()
    run_id = start_and_dispatch(operator, Plan(canary=1))
    drain("wh_outbox")
    own(RecoveryItem).update(ended_at=F("ended_at") - timedelta(minutes=minutes))
    assert get_kind(run_id) == kind

    services.end_wait(user=operator, run_id=run_id)
    dispatch_runs(AMPLE_SECONDS)

    assert item_counts(run_id) == {"redelivered": 1, "sent": 1}


def test_failed_canary_cannot_be_overruled_before_the_run_stops(settings, operator):
    memory = configure_memory_connector(settings)
    memory.add(), memory.add(), memory.add()
    run_id = start_and_dispatch(operator, Plan(canary=2))
    drain("wh_outbox")
    memory.fail_again(memory.redelivered[0])

    with pytest.raises(ValidationError):
        services.end_wait(user=operator, run_id=run_id)


def test_start_time_can_be_brought_forward(start, operator):
    run_id = start(1, Plan(starts_at=timezone.now() + timedelta(days=1)))
    assert get_kind(run_id) == "start"

    services.end_wait(user=operator, run_id=run_id)
    dispatch_runs(AMPLE_SECONDS)

    assert item_counts(run_id) == {"sent": 1}


def test_rate_limit_is_shown_but_cannot_be_ended(start, operator):
    run_id = start(2, Plan(canary=0, rate=0.001))

    assert get_kind(run_id) == "rate"
    with pytest.raises(ValidationError):
        services.end_wait(user=operator, run_id=run_id)


def test_paused_queue_and_delay_are_named(start, shop):
    run_id = start(1, Plan())
    SourcePause.objects.create(source="wh_inbox", kind="type", value="other", paused_by="olga")
    assert get_kind(run_id) == "canary"
    SourcePause.objects.update(value="test.N")
    assert get_kind(run_id) == "paused_queue"

    SourcePause.objects.all().delete()
    shop.fails, shop.error = (lambda payload: True), lambda text: Delay(timedelta(hours=5))
    advance()
    assert get_kind(run_id) == "delay"


def test_patched_run_waits_for_the_letter_in_flight_of_its_stream(shop, lead):
    dead_letter_messages(2, "order-7")
    run_id = services.prepare(user=lead, scope=ALL_LETTERS)
    services.set_patch(user=lead, run_id=run_id, patch=Patch('[{"op": "replace", "path": "", "value": 9}]'))
    services.start(user=lead, run_id=run_id, plan=Plan(canary=0))
    dispatch_runs(AMPLE_SECONDS)

    assert get_kind(run_id) == "outcomes"


def test_only_the_wait_that_the_user_saw_is_ended(start, operator):
    run_id = start(4, Plan(canary=0, in_flight=2))
    seen_at = timezone.now()
    lose(1)
    advance()

    services.end_wait(user=operator, run_id=run_id, seen_at=seen_at)
    with pytest.raises(ValidationError):
        services.end_wait(user=operator, run_id=run_id, seen_at=seen_at)
    with pytest.raises(PermissionDenied):
        services.end_wait(user=create_user("vera", "Viewers"), run_id=run_id)

    assert item_counts(run_id) == {"recovered": 1, "timed_out": 1, "sent": 1, "waiting": 1}
