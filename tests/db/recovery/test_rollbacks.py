"""Which letters a deploy or a rollback sends under the default policies, when some can never succeed."""

import random
from datetime import timedelta

import pytest

from deadletters.conf import Conf
from deadletters.lifecycle.rules import OPEN
from deadletters.models import DeadLetter, DecisionKind, RecoveryPolicy, RecoveryRun, RunState
from deadletters.models.recovery import DeployRetry
from deadletters.models.run_reasons import StopReason
from deadletters.recovery import builds, pausing
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.policies.activity import get_activity
from deadletters.recovery.queries.letter_waits import get_wait
from deadletters.recovery.waits import get_wait as get_run_wait
from queues import Delay, Terminal
from queues.core.exceptions import InvalidSetting
from queues.models import InboxMessage, ServiceInstance
from queues.store.controls import database_now
from tests.support.budgets import AMPLE_SECONDS
from tests.support.claims import report_worker
from tests.support.clock import advance
from tests.support.deploys import BUG, ORDER, Shop
from tests.support.timeline import Timeline

pytestmark = pytest.mark.django_db

DECLINED = Terminal("The card was declined")


@pytest.fixture
def shop(handlers, settings):
    """A shop whose build 1.1 has a bug. Build 1.0 had none."""
    shop = Shop(settings, Timeline())
    shop.deploy("1.1", BUG, minutes=1)
    return shop


def test_declined_card_does_not_stop_a_rollback(shop):
    orders = shop.order(40)
    declined = orders.pop(2)
    shop.fail([declined], DECLINED)

    shop.deploy("1.0")

    assert sorted(shop.completed) == orders
    assert shop.get_letter(declined).recovery_status == OPEN


@pytest.mark.sweep
@pytest.mark.parametrize("unfixable", [1, 19])
def test_old_unfixable_letters_do_not_stop_a_rollback(shop, unfixable):
    shop.fail(shop.order(unfixable))
    advance(days=2)
    orders = shop.order(40)

    shop.deploy("1.0")

    assert sorted(shop.completed) == orders


def test_deploy_that_fixes_nothing_sends_twenty_letters(shop):
    shop.order(25)

    shop.deploy("1.2", BUG, minutes=4)

    assert len(shop.list_called("1.2")) == 20
    assert RecoveryRun.objects.get().stop_reason == StopReason.CANARY_FAILED


def test_slow_outcomes_do_not_raise_the_limit_of_twenty(shop):
    shop.order(25)
    shop.deploy("1.2", BUG, minutes=0)
    builds.check()
    for _ in range(3):
        dispatch_runs(AMPLE_SECONDS)
        shop.use_attempts()
    dispatch_runs(AMPLE_SECONDS)

    advance(minutes=10)
    dispatch_runs(AMPLE_SECONDS)

    assert len(shop.list_called("1.2")) + InboxMessage.objects.count() == 20
    assert get_run_wait(RecoveryRun.objects.get()).next_send_at is None


def test_failure_rate_stops_the_retry_after_a_success(shop):
    first, *others = shop.order(40)
    shop.fail(others, DECLINED)

    shop.deploy("1.0")

    assert shop.completed == [first]
    assert len(shop.list_called("1.0")) < 25
    assert RecoveryRun.objects.get().stop_reason == StopReason.TOO_MANY_FAILURES


def test_delayed_canary_does_not_hold_up_the_other_letters(shop):
    first, *others = shop.order(12)
    shop.fail([first], Delay(timedelta(hours=6)))

    shop.deploy("1.0")

    assert sorted(shop.completed) == others


@pytest.mark.slow
def test_letters_that_have_never_been_retried_go_first(shop):
    shop.fail(shop.order(20))
    shop.deploy("1.2", BUG)
    orders = shop.order(8)

    shop.deploy("1.0")

    assert sorted(shop.completed) == orders


def test_new_letter_does_not_overtake_a_retried_letter_of_its_stream(shop):
    retried = shop.order(2, stream="customer-7")
    shop.deploy("1.2", BUG)
    later = shop.order(6, stream="customer-7")

    shop.deploy("1.0", minutes=1)

    assert shop.completed == retried + later


def test_unfixable_letter_does_not_strand_a_letter_that_waited_for_its_stream(shop):
    shop.fail(shop.order())
    shop.fail([1], ConnectionRefusedError())
    orders = shop.order(2, stream="customer-7")
    shop.deploy("1.0")

    del shop.errors[1]
    shop.work(30, step=5)

    assert shop.completed == orders


@pytest.mark.parametrize(("first_error", "is_recovered"), [(ConnectionRefusedError(), True), (ValueError(), False)])
def test_only_an_outage_leaves_a_build_available_for_a_rollback(shop, first_error, is_recovered):
    shop.deploy("1.0", first_error)
    (order,) = shop.order()
    shop.deploy("1.1", BUG)
    shop.use_attempts()
    assert shop.get_letter(order).error_class == "KeyError"

    shop.deploy("1.0")

    assert (order in shop.completed) is is_recovered


def test_another_service_retries_a_letter_only_when_its_own_build_changes(shop):
    worker = report_worker("warehouse", generation="w1", types=[ORDER])
    builds.check()
    shop.order()
    assert builds.check() == 0

    ServiceInstance.objects.filter(pk=worker).delete()
    report_worker("warehouse", generation="w2", types=[ORDER])

    assert builds.check() == 1


def test_policy_counts_its_retries_after_a_deploy(shop):
    shop.fail(shop.order(2)[:1])
    policy = RecoveryPolicy.objects.get(failure_reason=None)

    shop.deploy("1.0")
    shop.deploy("1.2")

    activity = get_activity([policy.pk])[policy.pk]
    assert activity.recovered == 1
    assert activity.failed == 2


@pytest.mark.parametrize(
    ("options", "age", "is_sent"),
    [
        ({}, 6.9, True),
        ({}, 7.1, False),
        ({"DEPLOY_RETRY_DAYS": 1}, 1.1, False),
        ({"DEPLOY_RETRY_DAYS": 30}, 20, True),
        ({"DEPLOY_RETRY_DAYS": None}, 20, True),
    ],
)
def test_age_limit_decides_as_the_letters_page_says(shop, settings, options, age, is_sent):
    settings.DEADLETTERS = options
    (order,) = shop.order()
    advance(days=age)
    wait = get_wait(shop.get_letter(order), now=database_now())

    shop.deploy("1.0")

    assert (order in shop.completed) is is_sent
    assert wait.deploy_retry is (DeployRetry.ON if is_sent else DeployRetry.TOO_OLD)
    assert wait.kind is DecisionKind.NEEDS_ATTENTION


def test_failed_retry_does_not_extend_the_age_limit(shop):
    (old,) = shop.order()
    advance(days=5)
    shop.deploy("1.2", BUG)
    recent = shop.order()
    advance(days=3)

    shop.deploy("1.0")

    assert shop.completed == recent
    assert shop.get_letter(old).recovery_status == OPEN
    assert "7 days" in get_wait(shop.get_letter(old), now=database_now()).sentence


def test_letter_that_reaches_the_age_limit_during_a_pause_is_not_sent(shop, operator):
    shop.order()
    advance(days=5)
    recent = shop.order()
    pausing.pause(user=operator)
    shop.deploy("1.0")
    advance(days=3)

    pausing.resume(user=operator)
    shop.work()

    assert shop.completed == recent
    assert RecoveryRun.objects.get().state == RunState.FINISHED


@pytest.mark.parametrize("days", [0, -1, 1.5, "7", True, 10**6])
def test_invalid_age_limit_is_refused(days):
    with pytest.raises(InvalidSetting, match="DEPLOY_RETRY_DAYS"):
        Conf(deploy_retry_days=days)


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_rollback_recovers_950_of_1000_letters_within_ten_minutes(shop):
    orders = shop.order(1_000)
    unfixable = random.sample(orders, 50)
    shop.fail(unfixable)

    shop.deploy("1.2", BUG, minutes=10)
    assert DeadLetter.objects.filter(recoveries_total__gt=0).count() == 20

    shop.deploy("1.0", minutes=10)
    assert sorted(shop.completed + unfixable) == orders
