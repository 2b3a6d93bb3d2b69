"""A hook's `letter.failure` has the subjects of the last attempt, and `letter.subjects` has all of them."""

import pytest

from deadletters.lifecycle.creation import ManualMove, move_manually
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter, DeadLetterSubject
from queues import Delay, Failure, Subject, Terminal, attributed, handles, on_dead_letter, send, testing
from queues.core.outcomes import FailureReason
from queues.hooks import subscribe
from queues.models import InboxMessage
from tests.support.draining import drain
from tests.support.rows import make_messages_due, move_with_sql

pytestmark = pytest.mark.django_db

TYPE = "test.Pay"


def orders(*order_ids):
    return tuple(Subject("order", order_id) for order_id in order_ids)


@pytest.fixture
def received(handlers):
    letters = []
    on_dead_letter(TYPE)(letters.append)
    subscribe()
    return letters


@pytest.fixture
def attempt(handlers):
    """Send a message, and return a function that makes its next attempt, in which `error` blames these orders."""
    plans = []

    @handles(TYPE, max_attempts=5, max_delays=1)
    def pay(message):
        order_ids, error = plans.pop()
        with attributed(*orders(*order_ids)):
            raise error

    def run(*order_ids, error=None):
        plans.append((order_ids, error or ValueError("declined")))
        make_messages_due("wh_inbox")
        drain()

    send(TYPE, {})
    return run


@pytest.mark.parametrize("last", [(2,), (), (1,), (2, 1)], ids=str)
def test_failure_has_only_the_subjects_of_the_last_attempt(received, attempt, last):
    attempt(1)
    attempt(3, error=Delay(60))
    attempt(*last, error=Terminal("declined"))

    (letter,) = received
    assert letter.failure.subjects == orders(*last)
    assert sorted(letter.subjects, key=str) == list(orders(*sorted({1, 3, *last})))
    assert {row.id for row in DeadLetterSubject.objects.all()} == {subject.id for subject in letter.subjects}


def test_failure_has_the_subjects_of_the_delay_that_reached_the_cap(received, attempt):
    attempt(1, error=Delay(60))
    attempt(2, error=Delay(60))

    assert (received[0].cause, received[0].failure.subjects) == ("delay_cap", orders(2))


def test_failure_has_no_subjects_after_a_crash(received, attempt):
    attempt(1)
    InboxMessage.objects.update(attempts=5, failure_reason=FailureReason.LEASE_EXPIRED)
    attempt()

    (letter,) = received
    assert (letter.cause, letter.failure.subjects) == ("worker_lost", ())
    assert letter.subjects == orders(1)


@pytest.mark.parametrize("route", ["operator", "sql", "lowered cap"])
def test_stored_error_comes_with_the_subjects_of_its_own_attempt(received, attempt, route):
    attempt(1)
    attempt(2)
    attempt(3, error=Delay(60))
    message_id = InboxMessage.objects.get().pk
    if route == "operator":
        move_manually("wh_inbox", [ManualMove(message_id)], error="Stop trying")
    elif route == "sql":
        move_with_sql(message_id)
    else:
        InboxMessage.objects.update(max_attempts=2)
    attempt()

    (letter,) = received
    assert letter.failure.subjects == orders(2)
    assert set(letter.subjects) == set(orders(1, 2, 3))


def test_letter_has_the_subjects_of_failures_before_its_recovery(received, attempt):
    attempt(1, error=Terminal("declined"))
    recover(DeadLetter.objects.get().pk, "ann")
    attempt(2, error=Terminal("declined"))

    assert received[1].failure.subjects == orders(2)
    assert set(received[1].subjects) == set(orders(1, 2))


def test_hook_of_a_deleted_letter_keeps_the_subjects_of_the_attempts(received, attempt):
    attempt(1)
    attempt(2)
    move_with_sql(InboxMessage.objects.get().pk)
    DeadLetter.objects.all().delete()
    drain()

    assert received[0].failure.subjects == orders(2)
    assert received[0].subjects == orders(2, 1)


def test_run_hook_adds_subjects_to_those_of_the_failure(received):
    failure = Failure(message="declined", subjects=orders(2))

    testing.run_hook(TYPE, {}, failure=failure, subjects=orders(1, 2))

    assert received[0].failure.subjects == orders(2)
    assert received[0].subjects == orders(2, 1)
