"""Outages of every length, under a policy with the default limit and delay. Time passes only when a test says so."""

from collections import Counter
from datetime import timedelta

import pytest
from django.db.models import Min
from django.utils import timezone

from deadletters.letters.services import change_letter, recover
from deadletters.lifecycle.decisions import decide
from deadletters.lifecycle.rules import HELD, OPEN, RECOVERED
from deadletters.models import DeadLetter, Decision, RecoveryRun, RunState
from deadletters.recovery import dispatcher
from queues.core.decorators import handles
from tests.support.budgets import AMPLE_SECONDS
from tests.support.rows import send_numbers
from tests.support.runs import OrderHandler, dead_letter_messages
from tests.support.waiting import MINUTE, create_policy, run_schedule, settle

pytestmark = pytest.mark.django_db

HOUR = timedelta(hours=1)
LONG = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
"""Outside one transaction, PostgreSQL can prune the row versions that passing time creates."""


@pytest.fixture
def orders(handlers) -> OrderHandler:
    create_policy()
    return OrderHandler()


def fail(orders: OrderHandler, count: int, stream: str | None = None) -> None:
    dead_letter_messages(count, stream)
    orders.payloads.clear()


def run_for(duration: timedelta) -> None:
    """Run the schedule each minute, but skip the minutes in which no letter is due."""
    while duration > timedelta() and DeadLetter.objects.filter(recovery_status=OPEN).exists():
        decisions = decide(list(DeadLetter.objects.values_list("pk", flat=True)[:50]), now=timezone.now()).values()
        step = MINUTE
        if not any(row.may_send for row in decisions):
            next_at = DeadLetter.objects.aggregate(at=Min("next_recovery_at"))["at"]
            step = min(max(next_at - timezone.now(), MINUTE), duration) if next_at else duration
        run_schedule(after=step)
        duration -= step


def count_statuses() -> Counter[int]:
    return Counter(DeadLetter.objects.values_list("recovery_status", flat=True))


def get_decision(letter: DeadLetter):
    return decide([letter.pk], now=timezone.now())[letter.pk]


def test_letter_is_sent_at_most_its_limit_and_then_needs_attention(handlers):
    create_policy(max_recoveries=3)
    orders = OrderHandler()
    fail(orders, 1)

    run_for(30 * HOUR)

    assert len(orders.payloads) == 3
    letter = DeadLetter.objects.get()
    assert letter.recovery_status == HELD
    assert get_decision(letter).decision is Decision.EXHAUSTED
    assert get_decision(letter).needs_attention
    assert RecoveryRun.objects.get().state == RunState.FINISHED


@pytest.mark.slow
def test_each_delay_is_longer_up_to_two_hours(orders):
    fail(orders, 1)
    delays = []

    for _ in range(10):
        letter = DeadLetter.objects.get()
        delays.append(letter.next_recovery_at - letter.dead_lettered_at)
        run_schedule(after=delays[-1])

    assert len(orders.payloads) == 10
    assert delays[0] == MINUTE
    assert delays == sorted(delays)
    assert HOUR <= delays[-1] <= 2 * HOUR


def test_failing_group_tries_one_letter_a_minute_however_many_arrive(orders):
    fail(orders, 10)
    run_schedule(after=MINUTE)
    assert len(orders.payloads) == 1

    for _ in range(3):
        fail(orders, 5)
        run_schedule(after=MINUTE / 2)
        assert orders.payloads == []
        run_schedule(after=MINUTE / 2)
        assert len(orders.payloads) == 1

    assert not DeadLetter.objects.filter(recovery_attempts__gt=1).exists()


def test_next_run_of_a_group_does_not_send_its_canary_early(handlers):
    create_policy(max_recoveries=1, first_delay_seconds=0)
    orders = OrderHandler()
    fail(orders, 1)
    run_schedule()
    assert RecoveryRun.objects.get().state == RunState.FINISHED

    fail(orders, 1)
    run_schedule()
    assert orders.payloads == []

    run_schedule(after=MINUTE)
    assert len(orders.payloads) == 1


@pytest.mark.slow
@pytest.mark.parametrize("count", [30, pytest.param(1_000, marks=LONG)])
def test_backlog_recovers_within_five_minutes_of_a_short_outage(orders, count):
    fail(orders, count)
    run_for(10 * MINUTE)
    assert len(orders.payloads) == 10

    orders.fix()
    run_for(5 * MINUTE)

    assert count_statuses() == {RECOVERED: count}
    assert len(orders.payloads) == count


@pytest.mark.parametrize("count", [pytest.param(3, marks=LONG), pytest.param(30, marks=LONG)])
def test_letters_outlast_an_outage_of_four_hours(orders, count):
    fail(orders, count)
    run_for(4 * HOUR)

    orders.fix()
    run_for(2 * HOUR + MINUTE)

    assert count_statuses() == {RECOVERED: count}


@pytest.mark.slow
def test_letters_of_a_longer_outage_are_held_for_an_operator(orders):
    fail(orders, 3)

    run_for(12 * HOUR)

    assert Counter(orders.payloads).most_common(1)[0][1] == 10
    assert all(get_decision(letter).needs_attention for letter in DeadLetter.objects.all())
    assert count_statuses() == {HELD: 3}


def test_one_letter_recovers_within_two_hours_of_a_long_outage(orders):
    fail(orders, 1)
    run_for(3 * HOUR)

    orders.fix()
    run_for(2 * HOUR + MINUTE)

    assert count_statuses() == {RECOVERED: 1}


@pytest.mark.parametrize("is_manual", [False, True])
def test_success_ends_the_backoff_of_the_other_letters(orders, operator, is_manual):
    fail(orders, 1)
    run_for(3 * HOUR)
    tried = DeadLetter.objects.get()
    DeadLetter.objects.update(next_recovery_at=timezone.now() + HOUR)
    fail(orders, 1)
    orders.fix()

    if is_manual:
        recover(dead_letter_id=DeadLetter.objects.exclude(pk=tried.pk).get().pk, user=operator)
        settle()
    run_schedule(after=MINUTE)

    assert count_statuses() == {RECOVERED: 2}


def test_success_sends_no_letter_within_its_first_delay(orders):
    fail(orders, 1)
    run_schedule(after=MINUTE * 0.9)
    fail(orders, 1)
    orders.fix()

    run_schedule(after=MINUTE * 0.2)

    assert count_statuses() == {RECOVERED: 1, OPEN: 1}


@pytest.mark.slow
def test_good_letters_behind_bad_ones_recover_within_about_half_an_hour(orders):
    fail(orders, 45)
    orders.fix(*range(40))

    run_for(42 * MINUTE)  # At worst, each bad letter is tried once before the first good one.

    assert count_statuses()[RECOVERED] == 5


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_backlog_recovers_behind_a_rate_limit(orders):
    fail(orders, 1_000)
    orders.fails = lambda _payload: len(orders.payloads) > 100

    for _ in range(120):  # After many failures, every letter can be in its backoff for a while.
        orders.payloads.clear()
        run_for(MINUTE)

    assert count_statuses() == {RECOVERED: 1_000}


def test_gate_closes_when_the_error_returns(orders):
    fail(orders, 100)
    orders.fails = lambda _payload: len(orders.payloads) > 3

    run_schedule(after=MINUTE)

    assert count_statuses()[RECOVERED] == 3
    assert len(orders.payloads) < 30
    assert RecoveryRun.objects.get().waiting_since


def test_bug_that_never_clears_holds_every_letter_after_a_day(orders):
    fail(orders, 20)

    for _ in range(4):
        run_schedule(after=6 * HOUR)
    assert count_statuses() == {OPEN: 20}
    run_schedule(after=6 * HOUR)

    assert count_statuses() == {HELD: 20}
    assert len(orders.payloads) == 4
    assert get_decision(DeadLetter.objects.first()).needs_attention
    assert RecoveryRun.objects.get().state == RunState.FINISHED


def test_release_restarts_the_count_and_the_day(handlers, operator):
    create_policy(max_recoveries=2)
    orders = OrderHandler()
    fail(orders, 1)
    run_for(HOUR)
    run_schedule(after=48 * HOUR)

    change_letter(dead_letter_id=DeadLetter.objects.get().pk, user=operator, action="release")
    run_for(HOUR)

    assert len(orders.payloads) == 4
    assert count_statuses() == {HELD: 1}


@pytest.mark.slow
def test_letters_of_a_stream_are_sent_in_order(orders):
    fail(orders, 20, stream="cart")
    run_for(10 * MINUTE)
    assert set(orders.payloads) == {0}

    orders.fix()
    run_for(HOUR)  # Only the first letter can be a canary, and its delay has grown to up to 32 minutes.

    assert orders.payloads == list(range(20))


def test_no_letter_is_sent_while_an_earlier_one_of_its_stream_is_held(orders, operator):
    fail(orders, 2, stream="cart")
    first, second = DeadLetter.objects.order_by("source_row__position")
    change_letter(dead_letter_id=first.pk, user=operator, action="hold")
    orders.fix()

    run_schedule(after=5 * MINUTE)
    assert orders.payloads == []
    assert get_decision(second).decision is Decision.STREAM_BLOCKED

    change_letter(dead_letter_id=first.pk, user=operator, action="give_up")
    run_schedule(after=MINUTE)
    assert orders.payloads == [1]


def test_send_gets_the_usual_attempts(handlers, make_all_due):
    create_policy()
    calls = []

    @handles("test.N", max_attempts=3)
    def handle(message):
        calls.append(message)
        raise ConnectionError

    def use_attempts():
        for _ in range(3):
            make_all_due()
            settle()

    send_numbers(1)
    use_attempts()
    run_schedule(after=MINUTE)
    use_attempts()

    assert len(calls) == 6
    assert DeadLetter.objects.get().recovery_attempts == 1


@pytest.mark.slow
def test_idle_gates_neither_delay_a_canary_nor_cost_a_step_each(orders, monkeypatch):
    monkeypatch.setattr(dispatcher, "MAX_IDLE_GATES", 1)
    for orders.error in (KeyError, OSError, TypeError, ValueError):
        fail(orders, 2)
    run_schedule(after=MINUTE)
    assert len(orders.payloads) == 4
    stepped_at = set(RecoveryRun.objects.values_list("dispatched_at", flat=True))

    dispatcher.dispatch_runs(AMPLE_SECONDS)
    assert RecoveryRun.objects.exclude(dispatched_at__in=stepped_at).count() == 1

    orders.fix()
    run_schedule(after=2 * MINUTE)
    assert count_statuses() == {RECOVERED: 8}
