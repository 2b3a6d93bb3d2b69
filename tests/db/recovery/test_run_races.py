"""Recovery runs under people, steppers and movers at once: nothing is sent twice, nothing is lost, items sum up."""

import threading
from collections import Counter

import pytest
from django.db import connection, transaction

from deadletters.letters.services import recover
from deadletters.models import DeadLetter, Occurrence, RecoveryItem, RecoveryRun, RunState
from deadletters.recovery import dispatcher, services
from deadletters.recovery import store as writing
from deadletters.recovery.plan import Plan
from queues import NewMessage, send_many
from queues.models import InboxMessage
from tests.support.factories import create_user
from tests.support.locking import run_concurrently, wait_for_lock_waiter
from tests.support.rows import move_with_sql
from tests.support.runs import (
    ALL_LETTERS,
    SINGLE_BATCH,
    dead_letter_messages,
    drain_inbox,
    item_counts,
    run_to_completion,
    start_and_dispatch,
    start_run,
)

pytestmark = pytest.mark.django_db(transaction=True)

PEOPLE = 50


def in_the_inbox():
    return sorted(InboxMessage.objects.values_list("dead_letter_id", flat=True))


def test_fifty_people_who_recover_one_group_send_each_letter_once(shop):
    dead_letter_messages(12)
    shop.fix()
    people = [create_user(f"person-{n}", "Operators") for n in range(PEOPLE)]
    begun_by = [start_run(person) for person in people]

    run_concurrently(*[lambda: dispatcher.dispatch_runs(20)] * 10)
    assert in_the_inbox() == sorted(DeadLetter.objects.values_list("pk", flat=True))
    for run_id in begun_by:
        run_to_completion(run_id)

    together = Counter()
    for run_id in begun_by:
        assert sum(item_counts(run_id).values()) == 12
        together.update(item_counts(run_id))
    assert together == {"recovered": 12, "skipped": 12 * (PEOPLE - 1)}
    assert sorted(shop.ran) == list(range(12))
    skipped = RecoveryItem.objects.filter(state="skipped")
    assert {item.reason for item in skipped} <= {"recovering", "recovered"}
    assert all(item.reason_params["user"].startswith("person-") for item in skipped)


def test_two_steppers_at_once_send_each_letter_of_a_run_once(shop, olga):
    dead_letter_messages(30)
    shop.fix()
    run_id = start_run(olga, plan=Plan(canary=0, in_flight=7))

    for _ in range(20):
        run_concurrently(*[lambda: dispatcher.dispatch_runs(20)] * 4)
        assert len(in_the_inbox()) <= 7
        drain_inbox()

    assert item_counts(run_id) == {"recovered": 30}
    assert sorted(shop.ran) == list(range(30))
    assert DeadLetter.objects.filter(recoveries_total=1).count() == 30


def test_a_run_that_is_stopped_while_it_sends_leaves_what_was_sent_and_nothing_more(shop, olga, monkeypatch):
    dead_letter_messages(20)
    run_id = start_run(olga, plan=Plan(canary=0, in_flight=5))
    is_sending, may_go_on = threading.Event(), threading.Event()
    send = writing.send_items

    def slowly(*args, **named):
        sent = send(*args, **named)
        is_sending.set()
        assert may_go_on.wait(20)
        return sent

    monkeypatch.setattr(writing, "send_items", slowly)

    def stop():
        assert is_sending.wait(20)
        services.stop(user=olga, run_id=run_id)

    def let_go():
        assert is_sending.wait(20)
        wait_for_lock_waiter()
        may_go_on.set()

    run_concurrently(lambda: dispatcher.dispatch_runs(20), stop, let_go)
    monkeypatch.undo()
    dispatcher.dispatch_runs(5)

    assert item_counts(run_id) == {"sent": 5, "skipped": 15}
    assert len(in_the_inbox()) == 5
    assert RecoveryRun.objects.get().state == RunState.STOPPED


def test_a_single_recovery_and_a_run_at_once_send_each_message_once(shop, olga):
    dead_letter_messages(10)
    start_run(olga)
    letters = list(DeadLetter.objects.values_list("pk", flat=True))

    def one_by_one():
        return [recover(dead_letter_id=letter, user=olga).is_sent for letter in letters]

    _, alone = run_concurrently(lambda: dispatcher.dispatch_runs(20), one_by_one)

    assert in_the_inbox() == sorted(letters)
    assert RecoveryItem.objects.filter(state="sent").count() == 10 - sum(alone)
    assert set(DeadLetter.objects.values_list("recoveries_total", flat=True)) == {1}


def test_a_mover_in_sql_beside_a_run_and_its_drainer_leaves_one_verdict_for_each_letter(shop, olga):
    dead_letter_messages(40)
    shop.fix(*range(0, 40, 3))
    run_id = start_run(olga, plan=Plan(canary=0, in_flight=10, stop_failures=None))
    done = threading.Event()

    def move():
        while not done.is_set():
            for message_id in InboxMessage.objects.order_by("?").values_list("pk", flat=True)[:2]:
                move_with_sql(message_id, error="moved by a script")

    def go_on():
        try:
            run_to_completion(run_id)
        finally:
            done.set()

    run_concurrently(go_on, move)

    found = item_counts(run_id)
    assert sum(found.values()) == 40
    assert set(found) <= {"recovered", "failed_again", "failed_differently"}
    assert not InboxMessage.objects.exists()
    completed = Occurrence.objects.exclude(verdict=None).values_list("verdict", flat=True)
    assert Counter(completed) == Counter(found)
    assert DeadLetter.objects.filter(recovery_status=3).count() == found["recovered"]


def test_verdicts_and_the_sweep_do_not_wait_for_each_other_for_ever(shop, olga, sql):
    dead_letter_messages(30)
    shop.fix(*range(0, 30, 2))
    run_id = start_and_dispatch(olga)
    sql("UPDATE deadletters_recovery_items SET deadline_at = now() - interval '1 second'")
    from deadletters.recovery import timeouts

    run_concurrently(drain_inbox, timeouts.sweep, timeouts.sweep)
    drain_inbox()

    assert item_counts(run_id) == {"recovered": 15, "failed_again": 15}


def test_live_messages_are_not_starved_by_a_run(shop, olga):
    """What is sent without an answer is bounded, so that a new message waits for no more than that."""
    dead_letter_messages(50)
    shop.fix()
    start_and_dispatch(olga, Plan(canary=0, in_flight=5))
    send_many([NewMessage(type="test.N", payload="live")])
    drain_inbox()

    assert shop.ran.index("live") <= 5


def test_a_freeze_waits_for_no_mover_and_no_mover_for_it(shop, olga):
    dead_letter_messages(3)
    with transaction.atomic():
        run_id = services.prepare(user=olga, scope=ALL_LETTERS)

        def move():
            send_many([NewMessage(type="test.N", payload="late")])
            drain_inbox()
            with connection.cursor() as cursor:
                cursor.execute("SET lock_timeout = '5s'")
                cursor.execute("UPDATE wh_dead_letters SET row_version = row_version + 1")
                return cursor.rowcount

        assert run_concurrently(move) == [4]
    services.start(user=olga, run_id=run_id, plan=SINGLE_BATCH)
    assert sum(item_counts(run_id).values()) == 3
