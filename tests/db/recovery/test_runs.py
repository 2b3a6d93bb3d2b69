"""Recovery runs from start to finish: the window, stop rules, controls and timeouts."""

from datetime import timedelta

import pytest
from django.core.exceptions import ValidationError

from deadletters import tasks
from deadletters.letters.services import recover
from deadletters.models import (
    DeadLetter,
    Disposition,
    Occurrence,
    RecoveryItem,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery import services, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from queues import Delay, handles
from queues.models import InboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_user
from tests.support.newer_schema import migrate_to_next_release, reverse_next_release
from tests.support.rows import move_with_sql, send_numbers
from tests.support.runs import (
    ALL_LETTERS,
    SINGLE_BATCH,
    dead_letter_messages,
    drain_inbox,
    item_counts,
    reason_counts,
    run_to_completion,
    start_and_dispatch,
    start_run,
)
from tests.support.triage import while_claimed
from tests.support.unrelated import own, own_sql

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("unrelated_rows")]


def test_every_letter_gets_an_outcome(shop, operator):
    dead_letter_messages(20)
    shop.fix(3, 7)

    run_id = start_run(operator)
    run = run_to_completion(run_id)

    assert run.state == RunState.FINISHED
    assert item_counts(run_id) == {"recovered": 18, "failed_again": 2}
    assert own(DeadLetter).filter(recovery_status=RecoveryStatus.RECOVERED).count() == 18
    assert run.snapshot_size == 20


def test_dispatcher_task_sends_nothing_on_a_newer_schema(shop, operator):
    dead_letter_messages(3)
    run_id = start_run(operator)

    migrate_to_next_release()
    try:
        tasks.dispatch_runs()
    finally:
        reverse_next_release()
    assert item_counts(run_id) == {"waiting": 3}

    tasks.dispatch_runs()
    assert item_counts(run_id) == {"sent": 3}


def test_different_error_is_failed_differently(shop, operator):
    dead_letter_messages(3)
    shop.error = KeyError

    run_id = start_run(operator)
    run_to_completion(run_id)

    assert item_counts(run_id) == {"failed_differently": 3}


def test_broken_handler_gets_each_letter_once(shop, operator):
    dead_letter_messages(20)
    run_id = start_run(operator)
    run_to_completion(run_id)

    assert item_counts(run_id) == {"failed_again": 20}
    assert (
        own(DeadLetter).filter(recovery_status=RecoveryStatus.PENDING, occurrence_count=2, recoveries_total=1).count()
        == 20
    )


def test_new_matches_are_counted_but_not_sent(shop, operator):
    dead_letter_messages(5)
    run_id = start_run(operator)
    send_numbers(2)
    drain_inbox()
    shop.fix()

    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 5}
    assert runs.count_new_matches(runs.get_run(run_id)) == 2
    assert own(DeadLetter).filter(recovery_status=RecoveryStatus.PENDING).count() == 2


def test_failed_canary_stops_the_run(shop, operator):
    dead_letter_messages(15)
    run_id = start_run(operator, plan=Plan(canary=5))

    run = run_to_completion(run_id)

    assert run.state == RunState.STOPPED
    assert (run.stop_reason, run.stop_params) == ("canary_failed", {"failed": 5, "completed": 5})
    assert item_counts(run_id) == {"failed_again": 5, "skipped": 10}
    assert own(DeadLetter).filter(recovery_status=RecoveryStatus.PENDING, occurrence_count=1).count() == 10


def test_window_grows_after_the_canary(shop, operator):
    dead_letter_messages(30)
    shop.fix()
    run_id = start_run(operator, plan=Plan(canary=2, ramp=3))
    sizes = []
    for _ in range(12):
        dispatch_runs(AMPLE_SECONDS)
        sizes.append(runs.count_items(run_id)["sent"])
        drain_inbox()

    assert [size for size in sizes if size] == [2, 6, 18, 4]
    assert item_counts(run_id) == {"recovered": 30}


def test_failures_after_the_canary_stop_the_run(shop, operator):
    dead_letter_messages(40)
    shop.fix(*range(10, 40))
    run_id = start_run(operator, plan=Plan(canary=3, ramp=3, stop_failures=4))

    run = run_to_completion(run_id)

    assert run.state == RunState.STOPPED
    counts = item_counts(run_id)
    assert counts["failed_again"] >= 4
    assert counts["skipped"] > 0
    assert sum(counts.values()) == 40


def test_delay_extends_the_item_deadline(handlers, operator):
    fixed = []

    @handles("test.N", max_attempts=1)
    def handle(message):
        if not fixed:
            raise ValueError("no")
        if message.payload >= 8:
            raise Delay(timedelta(hours=5))

    dead_letter_messages(10)
    fixed.append(True)
    run_id = start_run(operator, plan=Plan(canary=2, ramp=0))
    for _ in range(8):
        dispatch_runs(AMPLE_SECONDS)
        drain_inbox()

    assert item_counts(run_id) == {"recovered": 8, "sent": 2}
    delayed = RecoveryItem.objects.filter(run=run_id, state="sent")
    assert {item.deadline_at - item.delayed_until for item in delayed} == {timedelta(seconds=3600)}
    assert runs.get_run(run_id).state == RunState.RUNNING


def test_letters_changed_after_the_snapshot_are_skipped(shop, operator):
    dead_letter_messages(4)
    shop.fix()
    run_id = services.prepare(user=operator, scope=ALL_LETTERS)
    first, second, third, _ = own(DeadLetter).order_by("dead_lettered_at", "dead_letter_id")
    DeadLetter.objects.filter(pk=first.pk).update(row_version=9)
    second.delete()
    services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH)
    recover(dead_letter_id=third.pk, user=create_user("vera", "Operators"))
    drain_inbox()

    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 1, "skipped": 3}
    assert reason_counts(run_id) == {"changed": 1, "gone": 1, "recovered": 1}
    assert own(RecoveryItem).get(reason="recovered").reason_params == {"user": "vera"}


def test_held_letters_are_skipped_unless_included(shop, operator):
    dead_letter_messages(2)
    shop.fix()
    DeadLetter.objects.filter(pk=own(DeadLetter).first().pk).update(
        operator_disposition=Disposition.HOLD_INDEFINITELY, recovery_status=RecoveryStatus.HELD
    )

    run_id = start_run(operator)
    run_to_completion(run_id)
    assert item_counts(run_id) == {"recovered": 1, "skipped": 1}

    run_id = start_run(operator, plan=Plan(canary=0, include_held=True))
    run_to_completion(run_id)
    assert item_counts(run_id) == {"recovered": 1}


def test_pause_and_resume(shop, operator):
    dead_letter_messages(6)
    shop.fix()
    run_id = start_and_dispatch(operator, Plan(canary=2, ramp=0, in_flight=2))
    drain_inbox()
    services.pause(user=operator, run_id=run_id)
    dispatch_runs(AMPLE_SECONDS)
    assert item_counts(run_id) == {"recovered": 2, "waiting": 4}

    services.resume(user=operator, run_id=run_id)
    run_to_completion(run_id)

    assert item_counts(run_id) == {"recovered": 6}


def test_stop_skips_only_unsent_letters(shop, operator):
    dead_letter_messages(6)
    shop.fix()
    run_id = start_and_dispatch(operator, Plan(canary=0, in_flight=2))
    with while_claimed():
        services.stop(user=operator, run_id=run_id)

    assert item_counts(run_id) == {"sent": 2, "skipped": 4}
    assert runs.get_run(run_id).state == RunState.STOPPED
    assert reason_counts(run_id) == {"run_stopped": 4}
    drain_inbox()
    assert item_counts(run_id) == {"recovered": 2, "skipped": 4}
    assert own(DeadLetter).filter(recovery_status=RecoveryStatus.PENDING).count() == 4


def test_stop_before_dispatch_skips_all_letters(shop, operator):
    dead_letter_messages(3)
    run_id = start_run(operator)
    services.stop(user=operator, run_id=run_id)
    assert item_counts(run_id) == {"skipped": 3}
    assert own(DeadLetter).filter(recovery_status=RecoveryStatus.PENDING).count() == 3


def test_action_in_the_wrong_state_is_rejected(shop, operator):
    dead_letter_messages(1)
    run_id = services.prepare(user=operator, scope=ALL_LETTERS)
    with pytest.raises(ValidationError, match="not running"):
        services.pause(user=operator, run_id=run_id)
    services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH)
    with pytest.raises(ValidationError, match="already been started"):
        services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH)
    services.stop(user=operator, run_id=run_id)
    with pytest.raises(ValidationError, match="been stopped"):
        services.stop(user=operator, run_id=run_id)


def test_large_run_requires_the_count(shop, operator):
    send_numbers(101)
    for message_id in own(InboxMessage).values_list("pk", flat=True):
        move_with_sql(message_id)
    run_id = services.prepare(user=operator, scope=ALL_LETTERS)
    for count in (None, 100):
        with pytest.raises(ValidationError):
            services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH, count=count)
    assert runs.get_run(run_id).starts_at is None
    services.start(user=operator, run_id=run_id, plan=SINGLE_BATCH, count=101)


def test_late_outcome_replaces_a_timeout(shop, operator, sql):
    dead_letter_messages(2)
    shop.fix(1)
    run_id = start_and_dispatch(operator, Plan(canary=0, deadline_seconds=1))
    sql(
        "UPDATE deadletters_recovery_items SET deadline_at = now() - interval '1 second'"
        f" WHERE {own_sql('deadletters_recovery_items')}"
    )

    assert timeouts.sweep() == 2
    assert item_counts(run_id) == {"timed_out": 2}
    assert own(DeadLetter).filter(recovery_status=RecoveryStatus.RECOVERING).count() == 2
    assert set(own(Occurrence).values_list("outcome", flat=True)) == {"timed_out"}

    drain_inbox()
    assert item_counts(run_id) == {"recovered": 1, "failed_again": 1}
    assert set(own(Occurrence).values_list("outcome", flat=True)) == {"recovered", "failed_again", None}


def test_timeout_skips_the_rest_of_the_stream(shop, operator, sql):
    dead_letter_messages(3, stream="order-7")
    shop.fix()
    run_id = start_and_dispatch(operator, Plan(canary=0, in_flight=1))
    sql(
        "UPDATE deadletters_recovery_items SET deadline_at = now() - interval '1 second' WHERE state = 'sent'"
        f" AND {own_sql('deadletters_recovery_items')}"
    )

    assert timeouts.sweep() == 1

    assert item_counts(run_id) == {"timed_out": 1, "skipped": 2}
    assert reason_counts(run_id) == {"predecessor_timed_out": 2}
    run_to_completion(run_id)
    assert item_counts(run_id) == {"recovered": 1, "skipped": 2}


def test_letter_with_a_lost_message_is_held(shop, operator, sql):
    dead_letter_messages(1)
    run_id = start_and_dispatch(operator)
    sql(f"DELETE FROM wh_inbox WHERE {own_sql('wh_inbox')}")
    assert timeouts.sweep() == 0
    sql(
        "UPDATE wh_dead_letters SET last_recovery_at = last_recovery_at - interval '6 minutes'"
        f" WHERE {own_sql('wh_dead_letters')}"
    )

    assert timeouts.sweep() == 1
    assert item_counts(run_id) == {"timed_out": 1}
    letter = own(DeadLetter).get()
    assert letter.recovery_status == RecoveryStatus.HELD
    assert letter.occurrences.get().outcome == "timed_out"
