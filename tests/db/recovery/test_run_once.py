"""The default policies never repeat a handler that has `atomic=False` and one attempt."""

import pytest

from deadletters.letters.services import recover
from deadletters.models import DeadLetter
from queues import Terminal, handles, send
from queues.core.outcomes import FailureReason
from queues.models import InboxMessage
from tests.support.deploys import BUG, ORDER, Shop
from tests.support.failing_tasks import get_decision
from tests.support.timeline import Timeline
from tests.support.waiting import create_policy

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


@pytest.fixture
def shop(settings):
    return Shop(settings, Timeline(), atomic=False, max_attempts=1)


@pytest.mark.parametrize("error", [BUG, ConnectionRefusedError(), TimeoutError()], ids=repr)
def test_neither_deploys_nor_time_repeat_the_handler(shop, error):
    shop.error = error
    (order,) = shop.order()

    for build in ("1.1", "1.2", "1.3"):
        shop.deploy(build, error, minutes=1)
    shop.work(60, step=30)

    assert shop.calls[order] == ["1.0"]
    assert get_decision().needs_attention


@pytest.mark.parametrize("options", [{"max_attempts": 1}, {"atomic": False, "max_attempts": 2}], ids=str)
def test_other_handlers_are_retried_even_after_the_single_attempt_of_a_canary(settings, options):
    shop = Shop(settings, Timeline(), **options)
    shop.error = BUG
    orders = shop.order()

    shop.deploy("1.1", BUG)
    shop.deploy("1.2")

    assert shop.completed == orders


def test_operator_sends_the_message_once_more(shop, operator):
    shop.error = BUG
    (order,) = shop.order()

    recover(dead_letter_id=shop.get_letter(order).pk, user=operator)
    shop.work()
    shop.deploy("1.1")

    assert shop.calls[order] == ["1.0", "1.0"]


@pytest.mark.parametrize("policy", [{}, {"mode": "manual", "retries_after_deploy": True}], ids=["schedule", "deploy"])
def test_own_policy_sends_the_message_unless_its_error_is_terminal(shop, policy):
    create_policy(message_type=ORDER, **policy)
    shop.errors = {0: BUG, 1: Terminal("The card was declined")}
    shop.order(2)
    shop.errors = {}

    shop.deploy("1.1", minutes=3)

    assert shop.completed == [0]


@pytest.mark.parametrize("was_started", [True, False])
def test_returning_handler_gets_only_a_message_that_it_has_not_started(shop, was_started):
    send("test.Refund", 1)
    if was_started:  # The worker was lost during the attempt, and a rollback then removed the handler.
        InboxMessage.objects.update(attempts=1, failure_reason=FailureReason.LEASE_EXPIRED)
    shop.work(240, step=120)
    assert DeadLetter.objects.exists()

    calls = []
    handles("test.Refund", atomic=False, max_attempts=1)(calls.append)
    shop.deploy("1.1")

    assert len(calls) == (0 if was_started else 1)
