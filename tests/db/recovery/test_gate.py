"""The gate of a policy's run. `test_outages.py` covers the policy's schedule."""

from datetime import UTC, datetime, timedelta

import pytest
from django.db import DatabaseError, transaction
from django.utils import timezone

from deadletters.conf import conf
from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.receipts import confirm_recovery
from deadletters.groups.merging import merge_groups
from deadletters.groups.refingerprint import update_groups
from deadletters.groups.services import change_group
from deadletters.letters.services import change_letter, recover
from deadletters.lifecycle.decisions import decide
from deadletters.lifecycle.policy_updates import process_updates
from deadletters.lifecycle.rules import HELD, MAX_WAIT, RECOVERED, REDELIVERED
from deadletters.models import (
    DeadLetter,
    Disposition,
    FailureGroup,
    ItemState,
    OperatorAction,
    RecoveryItem,
    RecoveryRun,
    RunState,
)
from deadletters.recovery import gate, services
from deadletters.recovery.waits import WaitKind, get_wait
from queues import Terminal, send
from queues.db import execute
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.connectors import configure_memory_connector
from tests.support.factories import create_letter, create_run
from tests.support.failing_tasks import RAISED, ShopWorker, add_policy
from tests.support.protocol import acknowledgement
from tests.support.rows import move_with_sql
from tests.support.runs import OrderHandler, dead_letter_messages, drain_past_letters, item_counts
from tests.support.sources import DESTINATION, QUEUES, create_driver
from tests.support.unrelated import own
from tests.support.waiting import MINUTE, create_policy, run_schedule, settle

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture
def start_waiting(shop):
    """Return a function that starts a run for all letters, lets its first canary fail, and returns the run."""
    create_policy()

    def start():
        shop.payloads.clear()
        run_schedule(after=MINUTE)
        return own(RecoveryRun).get()

    return start


def count_letters(status):
    return own(DeadLetter).filter(recovery_status=status).count()


def run_for_minutes(minutes):
    for _ in range(minutes):
        process_updates(seconds=AMPLE_SECONDS)
        run_schedule(after=MINUTE)


def get_letter_id(payload):
    return own(DeadLetter).get(envelope__event_data=payload).pk


def fail_messages(payloads, stream=None):
    for payload in payloads:
        send("test.N", payload, stream=stream)
    drain_past_letters(len(payloads), stream)


def test_letter_may_wait_for_the_same_time_across_a_change_to_daylight_saving_time(start_waiting):
    dead_letter_messages(2)
    run = start_waiting()
    letters = own(DeadLetter).filter(recovery_attempts=0)
    day_before_change = datetime(2100, 3, 27, 12, tzinfo=UTC)
    letters.update(due_since=day_before_change)
    execute("SET LOCAL TIME ZONE 'Europe/Berlin'")

    gate.add_letters(run, decide([letters.get().pk], now=timezone.now()))

    execute("SET LOCAL TIME ZONE 'UTC'")
    assert letters.get().next_recovery_at == day_before_change + MAX_WAIT


def test_run_tries_another_letter_each_minute_and_recovers_all_when_the_error_clears(shop, start_waiting):
    dead_letter_messages(8)
    run = start_waiting()
    run_for_minutes(2)
    assert len(set(shop.payloads)) == len(shop.payloads) == 3

    shop.fix()
    run_for_minutes(1)

    assert sorted(shop.payloads) == list(range(8))
    assert item_counts(run.pk) == {"recovered": 8}
    assert own(RecoveryRun).get().state == RunState.FINISHED
    assert OperatorAction.objects.filter(run_id=run.pk, action="run_continue").count() == 1


@pytest.mark.slow
def test_gate_closes_if_the_error_returns_after_many_successes(shop, start_waiting):
    dead_letter_messages(100)
    start_waiting()
    shop.fix()
    shop.fails = lambda _payload: len(shop.payloads) > 70
    run_for_minutes(1)
    assert own(RecoveryRun).get().waiting_since

    shop.fix()
    run_for_minutes(2)

    assert len(set(shop.payloads)) == len(shop.payloads) == 30


def test_only_the_first_letter_of_a_stream_is_a_canary(shop, start_waiting):
    fail_messages(["a1", "a2", "a3"], "a")
    fail_messages(["b1", "b2"], "b")
    start_waiting()
    run_for_minutes(3)
    assert set(shop.payloads) == {"a1", "b1"}

    shop.fix()
    run_for_minutes(5)

    assert [name for name in shop.payloads if name[0] == "a"] == ["a1", "a2", "a3"]
    assert count_letters(RECOVERED) == 5


def test_blocked_stream_keeps_its_order_if_the_error_returns(handlers):
    create_policy()
    shop = OrderHandler(after_death="hold")
    fail_messages(["a1"], "a")
    for payload in ("a2", "a3"):
        move_with_sql(send("test.N", payload, stream="a").message_id, cause="attempts_exhausted")
    fail_messages(["other"])
    shop.fix("a1")
    run_for_minutes(3)
    assert count_letters(RECOVERED) == 1

    shop.fix()
    for _ in range(3):
        run_schedule(after=10 * MINUTE)

    assert shop.payloads == ["a1", "a2", "a3"]
    assert count_letters(RECOVERED) == 4


def test_canary_with_another_error_is_sent_again_unless_that_is_terminal(shop, start_waiting):
    dead_letter_messages(1)
    shop.error = TimeoutError
    start_waiting()
    shop.error = Terminal

    for _ in range(3):
        run_schedule(after=5 * MINUTE)

    assert shop.payloads == [0, 0]
    assert not own(RecoveryRun).filter(finished_at=None).exists()


def test_no_canary_is_sent_from_a_held_group(shop, start_waiting):
    dead_letter_messages(25)
    start_waiting()
    FailureGroup.objects.update(held_at=timezone.now(), operator_disposition=Disposition.HOLD_INDEFINITELY)
    shop.fix()

    run_schedule(after=5 * MINUTE)

    assert shop.payloads == []
    assert own(RecoveryRun).get().state == RunState.FINISHED


def test_operator_can_send_the_next_canary_now(shop, start_waiting, operator):
    dead_letter_messages(2)
    run = start_waiting()
    assert get_wait(run).kind == WaitKind.ERROR
    assert get_wait(run).next_send_at == run.next_canary_at
    shop.fix()

    services.end_wait(user=operator, run_id=run.pk)
    settle()

    assert count_letters(RECOVERED) == 1


def test_retry_now_sends_a_letter_that_waits_at_a_gate(shop, start_waiting, lead):
    fail_messages(["a1", "a2"], "a")
    start_waiting()

    change_letter(dead_letter_id=get_letter_id("a2"), user=lead, action="retry_now")
    run_schedule()

    assert shop.payloads == ["a1", "a2"]


@pytest.mark.parametrize("action", ["recover", "assign", "hold and release"])
def test_policy_keeps_trying_letters_that_an_operator_has_changed(shop, lead, action):
    create_policy()
    fail_messages([1, 2, 3])
    run_for_minutes(1)
    for letter in own(DeadLetter):
        if action == "recover":
            recover(dead_letter_id=letter.pk, user=lead)
        elif action == "assign":
            change_letter(dead_letter_id=letter.pk, user=lead, changes={"owner": "bob"})
        else:
            for disposition in (Disposition.HOLD_INDEFINITELY, Disposition.NONE):
                changes = {"operator_disposition": disposition}
                change_group(group_id=own(FailureGroup).get().pk, user=lead, changes=changes)
    settle()
    shop.fix()

    run_for_minutes(3)

    assert sorted(shop.payloads) == [1, 2, 3]


def test_first_letter_of_a_stream_is_sent_first_although_it_joined_last(shop, lead):
    create_policy()
    fail_messages(["a1", "a2", "a3"], "a")
    shop.fix()

    for action in ("hold", "release"):
        change_letter(dead_letter_id=get_letter_id("a1"), user=lead, action=action)
        run_for_minutes(1)

    assert shop.payloads == ["a1", "a2", "a3"]


def test_each_group_has_a_gate_and_a_merge_loses_no_letter(shop, lead):
    create_policy()
    fail_messages([1, 2])
    shop.error = KeyError
    fail_messages([3, 4])
    shop.payloads.clear()
    run_for_minutes(1)
    assert len(shop.payloads) == 2

    target, other = own(FailureGroup)
    merge_groups(target_id=target.pk, merged_ids=[other.pk], user=lead)
    shop.fix()
    run_for_minutes(3)

    assert sorted(shop.payloads) == [1, 2, 3, 4]
    assert not own(RecoveryRun).filter(finished_at=None).exists()


def test_day_ends_for_a_letter_that_changes_its_group(shop):
    create_policy()
    fail_messages([1])
    for error in (KeyError, OSError):
        shop.error = error
        run_schedule(after=timedelta(hours=13))
    update_groups()

    run_schedule(after=timedelta(hours=13))

    assert own(DeadLetter).get().recovery_attempts == 2
    assert count_letters(HELD) == 1


@pytest.mark.parametrize("queue", QUEUES[1:], ids=lambda queue: queue.source)
def test_outbox_and_perspective_open_their_gates(queue, handlers, configure, monkeypatch):
    configure(ROUTES={DESTINATION: "inbox"})
    driver = create_driver(queue, monkeypatch)
    create_policy(source=queue.source)
    for number in range(3):
        move_with_sql(driver.put(number), source=queue.source, cause="attempts_exhausted")

    run_for_minutes(1)

    assert sorted(driver.payloads) == [0, 1, 2]
    assert own(RecoveryRun).get().state == RunState.FINISHED


@pytest.mark.parametrize("comes_back", [False, True])
def test_source_without_receipts_opens_its_gate_if_the_canary_stays_away(settings, comes_back):
    connector = configure_memory_connector(settings)
    create_policy(source="memory")
    for number in range(5):
        connector.add(body=str(number).encode())
    run_for_minutes(1)
    assert count_letters(REDELIVERED) == 1
    if comes_back:
        connector.fail_again(connector.redelivered[0])

    advance(seconds=conf().observation_seconds)
    run_import(connector)
    settle()

    assert (len(connector.redelivered) == 5) != comes_back


def test_source_with_receipts_opens_its_gate_only_after_one(settings):
    connector = configure_memory_connector(settings, {"RECEIPTS": True})
    create_policy(source="memory")
    for number in range(5):
        connector.add(body=str(number).encode())
    run_for_minutes(2)
    assert len(connector.redelivered) == 2

    confirm_recovery(connector.redelivered[0].token)
    settle()

    assert len(connector.redelivered) == 5


def test_imported_letter_stays_first_in_its_stream_if_the_error_returns(settings):
    connector = configure_memory_connector(settings, {"RECEIPTS": True})
    create_policy(source="memory")
    for number in range(1, 9):
        connector.add(stream="a", body=b"%d" % number)
    run_schedule(after=MINUTE)
    confirm_recovery(connector.redelivered[0].token)
    settle()
    for message in connector.redelivered[1:]:
        connector.fail_again(message)
    connector.redelivered.clear()
    settle()

    run_schedule(after=5 * MINUTE)

    assert [message.body for message in connector.redelivered] == [b"2"]


def test_letter_without_an_outcome_holds_up_no_other():
    worker = ShopWorker()
    add_policy()
    for task_id in "abcd":
        worker.fail_task(task_id)
    run_schedule()
    worker.send(acknowledgement(*worker.claim()))

    run_schedule(after=MINUTE)
    worker.report(worker.claim())
    silent, failed = worker.claim()
    worker.send(acknowledgement(silent))
    worker.report([failed], RAISED)

    assert worker.work(after=2 * MINUTE) == [failed["id"]]


def test_database_refuses_an_illegal_change_of_an_item():
    create_run([create_letter()])

    with pytest.raises(DatabaseError, match="from waiting to timed_out"), transaction.atomic():
        own(RecoveryItem).update(
            state=ItemState.TIMED_OUT, ended_at=timezone.now(), sent_at=timezone.now(), deadline_at=timezone.now()
        )
