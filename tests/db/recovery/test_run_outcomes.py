"""Each item of a run gets exactly one outcome."""

import json
from datetime import timedelta
from uuid import UUID

import pytest

from deadletters.base.filters import LetterFilter
from deadletters.base.filters.selection import Matching
from deadletters.letters.services import change_letter
from deadletters.models import DeadLetter, Disposition, Occurrence, RecoveryItem, RecoveryStatus
from deadletters.recovery import timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from queues import Delay, Terminal, append_event, handles, projects
from queues.models import InboxMessage, PerspectiveCursor
from queues.perspectives import subscribe
from queues.perspectives.applying import ALREADY_APPLIED
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.rows import move_with_sql
from tests.support.runs import (
    dead_letter_messages,
    drain_inbox,
    item_counts,
    run_to_completion,
    start_and_dispatch,
    start_run,
)
from tests.support.triage import while_claimed
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("unrelated_rows")]


def get_item():
    return own(RecoveryItem).get()


@pytest.mark.parametrize("outcome", ["recovered", "failed_again"])
def test_outcome_is_recorded_for_a_deleted_letter(shop, operator, sql, outcome):
    dead_letter_messages(1)
    shop.fix(*([0] if outcome == "failed_again" else []))
    run_id = start_and_dispatch(operator)
    letter_id = get_item().dead_letter_id
    sql(f"DELETE FROM deadletters_occurrences WHERE {own_sql('deadletters_occurrences')}")
    sql(f"DELETE FROM wh_dead_letters WHERE {own_sql('wh_dead_letters')}")

    drain_inbox()

    assert item_counts(run_id) == {outcome: 1}
    assert list(own(DeadLetter).values_list("pk", flat=True)) == ([] if outcome == "recovered" else [letter_id])


def test_retry_is_not_an_outcome(handlers, operator):
    outcomes = [Terminal("no"), ValueError("not yet"), None]

    @handles("test.N", max_attempts=2)
    def handle(message):
        if (raised := outcomes.pop(0)) is not None:
            raise raised

    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    drain_inbox()
    assert item_counts(run_id) == {"sent": 1}
    assert own(Occurrence).get().outcome is None

    own(InboxMessage).update(scheduled_for="2000-01-01T00:00Z")
    drain_inbox()
    assert item_counts(run_id) == {"recovered": 1}


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("disposition", "status"),
    [
        (Disposition.NONE, RecoveryStatus.PENDING),
        (Disposition.HOLD_INDEFINITELY, RecoveryStatus.HELD),
        (Disposition.MARK_PERMANENTLY_FAILED, RecoveryStatus.PERMANENTLY_FAILED),
    ],
)
def test_disposition_set_in_flight_does_not_change_the_outcome(shop, operator, disposition, status):
    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    letter = own(DeadLetter).get()
    with while_claimed():
        change_letter(dead_letter_id=letter.pk, user=operator, changes={"operator_disposition": disposition})
    assert own(DeadLetter).get().recovery_status == RecoveryStatus.RECOVERING

    drain_inbox()

    assert item_counts(run_id) == {"failed_again": 1}
    assert own(DeadLetter).get().recovery_status == status


def test_success_overrides_giving_up(shop, operator):
    dead_letter_messages(1)
    shop.fix()
    run_id = start_and_dispatch(operator)
    with while_claimed():
        change_letter(
            dead_letter_id=own(DeadLetter).get().pk,
            user=operator,
            changes={"operator_disposition": Disposition.MARK_PERMANENTLY_FAILED},
        )

    drain_inbox()

    letter = own(DeadLetter).get()
    assert (letter.recovery_status, letter.operator_disposition) == (3, 3)
    assert item_counts(run_id) == {"recovered": 1}


def test_manual_move_is_failed_differently(shop, operator):
    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    move_with_sql(get_item().dead_letter_id and own(InboxMessage).get().pk)
    assert item_counts(run_id) == {"failed_differently": 1}
    assert own(DeadLetter).get().occurrence_count == 2


def test_different_cause_is_failed_differently(handlers, operator):
    exceptions = [ValueError("no"), Terminal("ValueError: no")]

    @handles("test.N", max_attempts=1)
    def handle(message):
        raise exceptions.pop(0)

    dead_letter_messages(1)
    run_id = start_run(operator)
    run_to_completion(run_id)
    assert item_counts(run_id) == {"failed_differently": 1}


def test_missing_handler_is_failed_differently(shop, handlers, operator, sql, configure):
    configure(UNHANDLED_GRACE_SECONDS=0)
    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    handlers._handlers.clear()
    sql("DELETE FROM wh_service_instances")
    drain_inbox()
    assert item_counts(run_id) == {"failed_differently": 1}
    assert own(DeadLetter).get().cause == "no_handler"


def test_exceeding_the_delay_cap_is_an_outcome(handlers, operator):
    exceptions = [ValueError("no"), Delay(timedelta(0)), Delay(timedelta(0))]

    @handles("test.N", max_attempts=1, max_delays=1)
    def handle(message):
        raise exceptions.pop(0)

    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    for _ in range(3):
        drain_inbox()
        own(InboxMessage).update(scheduled_for="2000-01-01T00:00Z")
    assert item_counts(run_id) == {"failed_differently": 1}
    assert own(DeadLetter).get().cause == "delay_cap"


def test_delayed_item_does_not_time_out(handlers, operator, sql):
    exceptions = [ValueError("no"), Delay(timedelta(days=1)), None]

    @handles("test.N", max_attempts=1)
    def handle(message):
        if (raised := exceptions.pop(0)) is not None:
            raise raised

    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    drain_inbox()
    assert timeouts.sweep() == 0
    sql(
        "UPDATE deadletters_recovery_items SET sent_at = sent_at - interval '2 hours'"
        f" WHERE {own_sql('deadletters_recovery_items')}"
    )
    sql(
        "UPDATE wh_dead_letters SET last_recovery_at = last_recovery_at - interval '2 hours'"
        f" WHERE {own_sql('wh_dead_letters')}"
    )
    assert timeouts.sweep() == 0
    assert item_counts(run_id) == {"sent": 1}

    sql(f"UPDATE wh_inbox SET scheduled_for = now() WHERE {own_sql('wh_inbox')}")
    drain_inbox()
    assert item_counts(run_id) == {"recovered": 1}
    assert get_item().delayed_until is None


def test_later_failure_does_not_change_an_outcome(shop, operator):
    dead_letter_messages(1)
    run_id = start_run(operator)
    run_to_completion(run_id)
    ended_at = get_item().ended_at
    shop.error = KeyError
    second = start_run(operator)
    run_to_completion(second)

    assert item_counts(run_id) == {"failed_again": 1}
    assert item_counts(second) == {"failed_differently": 1}
    assert RecoveryItem.objects.get(run=run_id).ended_at == ended_at


def test_already_applied_event_is_skipped(handlers, operator, sql):
    fails = [True]

    @projects("totals", "test.Happened", independent_streams=True, max_attempts=1)
    def apply(message):
        if fails:
            raise ValueError("no")

    subscribe()
    append_event("s", "test.Happened", 1)
    drain("wh_perspective_events")
    letter = own(DeadLetter).get()
    event_id = UUID(json.loads(letter.source_row)["event_id"])
    own(PerspectiveCursor).update_or_create(
        perspective_name="totals", stream_id=letter.stream_id, defaults={"last_event_id": event_id, "version": 1}
    )
    fails.clear()

    run_id = start_run(operator, scope=Matching(filters=LetterFilter(perspective="totals")))
    dispatch_runs(AMPLE_SECONDS)
    drain("wh_perspective_events")

    assert item_counts(run_id) == {"skipped": 1}
    assert get_item().reason == ALREADY_APPLIED.reason
    assert own(DeadLetter).get().recovery_status == RecoveryStatus.HELD
