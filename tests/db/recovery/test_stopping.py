"""Whatever stops automation also cancels the recoveries that have not left."""

from datetime import timedelta

import pytest
from django_celery_beat.models import PeriodicTask

from deadletters.contents.payloads.patches import Patch
from deadletters.letters.services import change_letter, recover
from deadletters.lifecycle.policy_scopes import PolicyScope
from deadletters.lifecycle.policy_updates import enqueue_policy_update, process_updates
from deadletters.lifecycle.rules import HELD, RECOVERED, RECOVERING
from deadletters.models import DeadLetter, Decision, RecoveryPolicy, RecoveryRun, RunState
from deadletters.recovery import services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.schedule import RECOVERY_SCHEDULE
from queues import send
from queues.workers.schedule import create_database_entries
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.failing_tasks import RAISED, ShopWorker, add_policy, get_decision
from tests.support.runs import ALL_LETTERS, SINGLE_BATCH, dead_letter_messages, drain_inbox, item_counts
from tests.support.scheduling import scan
from tests.support.unrelated import own
from tests.support.waiting import MINUTE, create_policy, run_schedule, settle

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]


@pytest.fixture(params=["inbox", "remote"])
def work(request, shop):
    """Queue five recoveries of a policy. Return a function that starts a worker and returns its number of tasks."""
    if request.param == "remote":
        worker = ShopWorker()
        add_policy()
        for task_id in "abcdef":
            worker.fail_task(task_id)
        run_schedule()
        worker.report(worker.claim())
    else:
        create_policy(first_delay_seconds=0)
        dead_letter_messages(6)
        shop.fix()
        scan()
        dispatch_runs(AMPLE_SECONDS)
        drain_inbox()
        dispatch_runs(AMPLE_SECONDS)
    assert own(DeadLetter).filter(recovery_status=RECOVERING).count() == 5

    def start_worker():
        shop.payloads.clear()
        drain_inbox()  # A worker can come before the dispatcher, and that before the scheduler.
        settle()
        process_updates(seconds=AMPLE_SECONDS)
        if request.param == "remote":
            return len(worker.work(after=5 * MINUTE))
        run_schedule(after=5 * MINUTE)
        return len(shop.payloads)

    return start_worker


def get_unrecovered():
    return own(DeadLetter).exclude(recovery_status=RECOVERED)


def change_policy(**fields):
    policy = RecoveryPolicy.objects.get(is_default=False)
    RecoveryPolicy.objects.filter(pk=policy.pk).update(**fields)
    enqueue_policy_update(PolicyScope.of(policy))


def delete_policy(_user):
    policy = RecoveryPolicy.objects.get(is_default=False)
    policy.delete()
    enqueue_policy_update(PolicyScope.of(policy))


def set_schedule(*, enabled):
    create_database_entries()
    task = PeriodicTask.objects.get(name=RECOVERY_SCHEDULE.name)
    task.enabled = enabled
    task.save()


STOPS = {
    "delete the policy": (delete_policy, {Decision.MANUAL, Decision.SCHEDULED}),
    "make it manual": (lambda _: change_policy(mode="manual"), {Decision.MANUAL}),
    "lower its limit": (lambda _: change_policy(max_recoveries=0), {Decision.EXHAUSTED}),
    "raise its delay": (lambda _: change_policy(first_delay_seconds=3600), {Decision.SCHEDULED}),
    "disable the schedule": (lambda _: set_schedule(enabled=False), {Decision.SCHEDULE_DISABLED}),
    "pause": (lambda user: services.pause(user=user, run_id=own(RecoveryRun).get().pk), {Decision.RUN_PAUSED}),
    "stop": (lambda user: services.stop(user=user, run_id=own(RecoveryRun).get().pk), {Decision.HELD}),
}


@pytest.mark.parametrize("name", STOPS)
def test_queued_recoveries_are_cancelled_and_do_not_count(work, operator, name):
    stop, decisions = STOPS[name]

    stop(operator)

    assert not own(DeadLetter).filter(recovery_status=RECOVERING).exists()
    assert work() == 0
    assert {letter.recovery_attempts for letter in get_unrecovered()} == {0}
    assert {get_decision(letter).decision for letter in get_unrecovered()} <= decisions


RESTARTS = {
    "make it manual": lambda _: change_policy(mode="recover"),
    "disable the schedule": lambda _: set_schedule(enabled=True),
    "pause": lambda user: services.resume(user=user, run_id=own(RecoveryRun).get().pk),
}


@pytest.mark.parametrize("name", RESTARTS)
def test_letters_are_sent_once_when_automation_continues(work, operator, name):
    STOPS[name][0](operator)
    work()

    RESTARTS[name](operator)

    assert work() == 5
    assert not get_unrecovered().exists()


def test_deleting_a_policy_stops_the_letters_that_wait_at_its_gate(shop, operator):
    create_policy(first_delay_seconds=0)
    dead_letter_messages(3)
    run_schedule()
    shop.fix()

    delete_policy(operator)
    advance(MINUTE)
    settle()

    assert shop.payloads == []


def test_lower_limit_cancels_only_a_send_beyond_it():
    worker = ShopWorker()
    add_policy()
    worker.fail_task()
    worker.work(RAISED)
    run_schedule(after=MINUTE)

    change_policy(max_recoveries=2)
    assert own(DeadLetter).get().recovery_status == RECOVERING

    change_policy(max_recoveries=1)
    assert own(DeadLetter).get().recovery_status == HELD
    assert worker.claim() == []


def test_stopping_automation_leaves_the_recovery_of_an_operator(shop, operator):
    create_policy()
    dead_letter_messages(1)
    scan()
    recover(dead_letter_id=own(DeadLetter).get().pk, user=operator)

    change_policy(mode="manual")
    set_schedule(enabled=False)

    assert own(DeadLetter).get().recovery_status == RECOVERING


@pytest.mark.parametrize("is_patched", [False, True])
def test_paused_manual_run_sends_each_letter_once_after_resume(shop, lead, is_patched):
    for _ in range(3):
        send("test.N", {"tags": []})
    drain_inbox()
    shop.fix()
    run_id = services.prepare(user=lead, scope=ALL_LETTERS)
    if is_patched:
        services.set_patch(user=lead, run_id=run_id, patch=Patch('[{"op": "add", "path": "/tags/-", "value": "x"}]'))
    services.start(user=lead, run_id=run_id, plan=SINGLE_BATCH)
    dispatch_runs(AMPLE_SECONDS)

    services.pause(user=lead, run_id=run_id)
    run_schedule(after=5 * MINUTE)
    assert shop.payloads == []
    assert item_counts(run_id) == {"waiting": 3}

    services.resume(user=lead, run_id=run_id)
    settle()
    assert shop.payloads == [{"tags": ["x"] if is_patched else []}] * 3
    assert own(RecoveryRun).get().state == RunState.FINISHED


def test_stop_holds_a_letter_that_waits_for_its_next_send(shop, operator):
    create_policy()
    dead_letter_messages(2)
    run_schedule(after=MINUTE)
    shop.fix()

    services.stop(user=operator, run_id=own(RecoveryRun).get().pk)
    run_schedule(after=5 * MINUTE)

    assert shop.payloads == []
    assert {letter.recovery_status for letter in own(DeadLetter)} == {HELD}


def test_stop_holds_a_letter_whose_recovery_has_left_and_then_fails(operator):
    worker = ShopWorker()
    add_policy()
    worker.fail_task()
    run_schedule()
    claimed = worker.claim()

    services.stop(user=operator, run_id=own(RecoveryRun).get().pk)
    worker.report(claimed, RAISED)

    assert worker.work(after=5 * MINUTE) == []
    assert get_decision().decision is Decision.HELD

    change_letter(dead_letter_id=own(DeadLetter).get().pk, user=operator, action="release")
    assert worker.work(after=MINUTE) == ["a"]


def test_stop_holds_a_letter_that_is_not_due_yet(shop, operator):
    create_policy()
    dead_letter_messages(1)
    run_schedule(after=MINUTE)
    dead_letter_messages(1)

    services.stop(user=operator, run_id=own(RecoveryRun).get().pk)

    assert {letter.recovery_status for letter in own(DeadLetter)} == {HELD}


@pytest.mark.parametrize("is_paused", [True, False], ids=["pause", "disable"])
def test_interruption_does_not_use_up_the_day(shop, operator, is_paused):
    create_database_entries()
    create_policy()
    dead_letter_messages(3)
    run_schedule(after=MINUTE)
    run_id, entry = own(RecoveryRun).get().pk, PeriodicTask.objects.filter(name=RECOVERY_SCHEDULE.name)
    shop.fix()

    if is_paused:
        services.pause(user=operator, run_id=run_id)
        run_schedule(after=timedelta(hours=60))
        services.resume(user=operator, run_id=run_id)
    else:
        entry.update(enabled=False)
        advance(hours=60)
        settle()
        entry.update(enabled=True)
    assert shop.payloads == []
    run_schedule(after=MINUTE)

    assert {letter.recovery_status for letter in own(DeadLetter)} == {RECOVERED}


def test_later_letters_of_a_stream_are_cancelled_with_an_earlier_one(shop, operator):
    create_policy(first_delay_seconds=0)
    dead_letter_messages(4, stream="cart")
    shop.fix()
    scan()
    dispatch_runs(AMPLE_SECONDS)
    drain_inbox()
    dispatch_runs(AMPLE_SECONDS)
    second = own(DeadLetter).filter(recovery_status=RECOVERING).order_by("source_row__position")[0]

    change_letter(dead_letter_id=second.pk, user=operator, action="hold")
    drain_inbox()

    assert shop.payloads == [0]
