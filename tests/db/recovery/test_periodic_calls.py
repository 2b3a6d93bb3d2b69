"""A policy recovers only the newest of the identical calls that beat has sent."""

import pytest

from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.contrib.alerts.models import AlertRule
from deadletters.letters.services import change_letter
from deadletters.lifecycle.rules import OPEN, RECOVERED
from deadletters.models import DeadLetter, Decision
from tests.support.clock import advance
from tests.support.failing_tasks import RAISED, ShopWorker, add_policy, get_decision
from tests.support.timeline import Timeline
from tests.support.waiting import MINUTE, run_schedule

pytestmark = pytest.mark.django_db


@pytest.fixture
def worker():
    return ShopWorker()


def describe_call(task_id, *, is_periodic=True, argument=1):
    headers = {"task": "mail.send", "id": task_id} | ({PERIODIC_HEADER: task_id} if is_periodic else {})
    return RAISED | {"message_format": "celery", "headers": headers, "body": f"[[{argument}], {{}}, {{}}]"}


def fail_calls(worker, task_ids, **options):
    return [worker.fail_task(task_id, describe_call(task_id, **options)) for task_id in task_ids]


def fail_canary(worker, *, after):
    run_schedule(after)
    (canary,) = worker.claim()
    worker.report([canary], describe_call(canary["id"]))
    return canary["id"]


def test_newest_call_is_sent_once_and_the_others_close(worker):
    *_, newest = fail_calls(worker, "0123456789")
    add_policy()

    assert worker.work() + worker.work(after=5 * MINUTE) == ["9"]
    assert DeadLetter.objects.get(recovery_status=RECOVERED) == newest
    assert DeadLetter.objects.filter(duplicate_of=newest.pk).count() == 9


@pytest.mark.slow
def test_only_the_newest_is_tried_while_calls_keep_failing(worker):
    add_policy(first_delay_seconds=60)
    for task_id in "0123":
        fail_calls(worker, task_id)
        assert fail_canary(worker, after=MINUTE) == task_id

    sends = [task_id for _ in range(3) for task_id in worker.work(after=5 * MINUTE)]

    assert sends == ["3"]
    assert DeadLetter.objects.exclude(duplicate_of=None).count() == 3


@pytest.mark.slow
def test_calls_that_keep_failing_reach_no_limit_but_call_an_operator_after_the_hour(worker, settings):
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"default": "json://127.0.0.1:9"}}
    add_policy(first_delay_seconds=60)
    AlertRule.objects.create(channel="default")
    timeline = Timeline()
    for number in range(14):
        fail_calls(worker, [str(number)])
        timeline.check()
        timeline.wait(5)
        fail_canary(worker, after=0 * MINUTE)

    assert [(minute, each.needs_person) for minute, each in timeline.sent["default"]] == [(0, False), (60, True)]


def test_call_that_is_still_in_its_first_delay_does_not_run_again_after_a_success(worker):
    add_policy(first_delay_seconds=60)
    fail_calls(worker, "0")
    advance(MINUTE)
    fail_calls(worker, "1")

    sends = worker.work() + worker.work(after=2 * MINUTE)

    assert len(sends) == 1
    assert not DeadLetter.objects.filter(recovery_status=OPEN).exists()


def test_older_call_is_sent_if_the_newest_is_held(worker, operator):
    add_policy()
    older, newest = fail_calls(worker, "01")
    fail_canary(worker, after=MINUTE)
    assert get_decision(older).decision is Decision.DUPLICATE

    change_letter(dead_letter_id=newest.pk, user=operator, action="hold")

    assert worker.work(after=2 * MINUTE) + worker.work(after=2 * MINUTE) == ["0"]


def test_older_calls_need_attention_if_the_newest_reaches_its_limit(worker):
    add_policy(max_recoveries=1)
    letters = fail_calls(worker, "01")
    fail_canary(worker, after=MINUTE)

    for _ in range(3):
        worker.work(describe_call("0"), after=2 * MINUTE)

    assert all(get_decision(letter).needs_attention for letter in letters)


def test_calls_of_application_code_and_with_other_arguments_stay_separate(worker):
    add_policy()
    fail_calls(worker, "ab", is_periodic=False)
    fail_calls(worker, "c")
    fail_calls(worker, "d", argument=2)

    assert sorted(worker.work()) == list("abcd")
