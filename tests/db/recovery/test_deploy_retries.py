"""The default policies, and the retry after a deploy or a rollback. Time passes only when a test says so."""

from collections import Counter
from datetime import timedelta
from uuid import uuid4

import pytest
from django.db.models.functions import Now

from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.groups.refingerprint import update_groups
from deadletters.letters.services import change_letter
from deadletters.lifecycle.policy_updates import cancel_unwanted_recoveries
from deadletters.lifecycle.rules import HELD, OPEN, RECOVERED
from deadletters.models import DeadLetter, Decision, Disposition, RecoveryPolicy, RecoveryRun, SourceWorker
from deadletters.models.recovery import DeployRetry
from deadletters.recovery import builds
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.queries.letter_waits import get_wait
from queues import Terminal, append_event, handles, send
from queues.conf import UNVERSIONED
from queues.core.outcomes import FailureReason
from queues.core.sources import SOURCES
from queues.db import execute
from queues.models import InboxMessage, ServiceInstance
from queues.store.controls import database_now
from queues.workers import heartbeat
from tests.support.budgets import AMPLE_SECONDS
from tests.support.claims import report_worker
from tests.support.clock import RECOVERY_MODELS, advance
from tests.support.draining import drain
from tests.support.factories import create_recent_letter
from tests.support.failing_tasks import DIED, RAISED, ShopWorker, add_policy, get_decision
from tests.support.waiting import MINUTE, create_policy, run_schedule

pytestmark = pytest.mark.django_db


class Shop:
    """A handler with the default attempts, which raises `errors[payload]`, or else `error`."""

    def __init__(self, configure):
        self.configure, self.error, self.errors = configure, None, {}
        handles("test.N")(self.handle)

    def handle(self, message):
        if error := self.errors.get(message.payload, self.error):
            raise error

    def start(self, build, error=None):
        """Replace the workers, and start the build's retries."""
        self.error = error
        self.configure(GENERATION=build)
        heartbeat.beat()
        builds.check()

    def deploy(self, build, error=None):
        self.start(build, error)
        self.wait()

    def wait(self, minutes=3):
        for _ in range(minutes):
            advance(MINUTE, only=RECOVERY_MODELS)  # The reported workers stay alive.
            run_schedule()
            builds.check()
            use_attempts()

    def order(self, count=1):
        for number in range(count):
            send("test.N", number)
        use_attempts()


def use_attempts():
    """Deliver the queued messages without their delays, until each has succeeded or become a letter."""
    while True:
        for table in ("wh_inbox", "wh_perspective_events"):
            execute(f"UPDATE {table} SET scheduled_for = now() WHERE scheduled_for IS NOT NULL")
        execute("UPDATE wh_streams SET due_at = now() WHERE due_at IS NOT NULL")
        if not any(drain(source).messages for source in SOURCES):
            return


@pytest.fixture
def shop(handlers, configure):
    shop = Shop(configure)
    shop.start("1.0")
    return shop


@pytest.fixture
def broken_shop(shop):
    shop.start("1.1", KeyError("total"))
    return shop


def count_statuses():
    return Counter(DeadLetter.objects.values_list("recovery_status", flat=True))


def count_sends():
    return sum(DeadLetter.objects.values_list("recoveries_total", flat=True))


@pytest.mark.parametrize(
    ("reason", "limit"),
    [
        (FailureReason.TRANSPORT_NOT_READY, 10),
        (FailureReason.THROTTLED, 10),
        (FailureReason.TRANSPORT_EXCEPTION, 3),
        (FailureReason.MAX_ATTEMPTS_EXCEEDED, None),
        (FailureReason.LEASE_EXPIRED, None),
        (FailureReason.VALIDATION_ERROR, None),
    ],
)
def test_defaults_schedule_only_outages(reason, limit):
    decision = get_decision(create_recent_letter(failure_reason=reason))

    assert decision.max_recoveries == limit
    assert decision.deploy_retry is DeployRetry.ON


@pytest.mark.parametrize("cause", ["terminal", "worker_lost", "imported", "operator", "unreadable", "delay_cap"])
def test_defaults_leave_other_causes_alone(cause):
    decision = get_decision(create_recent_letter(cause=cause, failure_reason=FailureReason.TRANSPORT_NOT_READY))

    assert decision.decision is Decision.MANUAL
    assert decision.deploy_retry is DeployRetry.OFF


def test_bug_stays_open_and_needs_attention_also_after_a_restart(broken_shop):
    broken_shop.order()

    run_schedule(after=timedelta(days=1))
    broken_shop.deploy("1.1")

    assert count_sends() == 0
    assert count_statuses() == {OPEN: 1}
    assert get_decision().needs_attention


@pytest.mark.parametrize("count", [1, pytest.param(60, marks=pytest.mark.slow)])
def test_rollback_recovers_the_letters_of_a_bad_deploy(broken_shop, count):
    broken_shop.order(count)

    broken_shop.deploy("1.0")

    assert count_statuses() == {RECOVERED: count}
    assert count_sends() == count


@pytest.mark.slow
def test_rollback_recovers_fifty_groups_within_six_minutes(broken_shop):
    broken_shop.errors = {
        number: type(f"Bug{chr(65 + number % 26) * (1 + number // 26)}", (Exception,), {})() for number in range(50)
    }
    broken_shop.order(50)
    broken_shop.errors = {}

    broken_shop.start("1.0")
    broken_shop.wait(minutes=6)

    assert RecoveryRun.objects.count() == 50
    assert count_statuses() == {RECOVERED: 50}


def test_rollback_unblocks_a_perspective(project, shop):
    state = project()
    shop.start("1.0")
    shop.start("1.1")
    state["raises"][1] = KeyError("total")
    for number in range(3):
        append_event("a", "test.Happened", number)
    use_attempts()
    assert state["applied"] == []
    state["raises"].clear()

    shop.deploy("1.0")

    assert [message.payload for message in state["applied"]] == [0, 1, 2]


@pytest.mark.slow
def test_second_rollback_to_a_build_recovers_the_next_letters(broken_shop):
    broken_shop.order()
    broken_shop.deploy("1.0")
    broken_shop.deploy("1.2", KeyError("total"))
    broken_shop.order()

    broken_shop.deploy("1.0")

    assert count_statuses() == {RECOVERED: 2}


def test_each_build_gets_one_send_however_often_it_returns(broken_shop):
    broken_shop.order()

    for build in ("1.0", "1.2", "1.0", "1.1", "1.2"):
        broken_shop.deploy(build, KeyError("total"))

    assert DeadLetter.objects.get().retried_on_generations == ["1.0", "1.2"]
    assert count_sends() == 2


@pytest.mark.slow
def test_letters_behind_failed_canaries_wait_for_the_next_deploy(broken_shop):
    broken_shop.order(22)

    broken_shop.deploy("1.0", KeyError("total"))
    assert count_sends() == 20
    assert RecoveryRun.objects.count() == 1

    broken_shop.deploy("1.1", KeyError("total"))
    broken_shop.deploy("1.0")
    assert count_statuses() == {OPEN: 20, RECOVERED: 2}


def test_late_letter_of_an_old_worker_is_retried(broken_shop, configure):
    broken_shop.order()
    broken_shop.deploy("1.0")
    configure(GENERATION="1.1")
    broken_shop.error = KeyError("total")
    broken_shop.order()

    broken_shop.deploy("1.0")

    assert count_statuses() == {RECOVERED: 2}


def test_rolling_rollback_waits_for_the_last_bad_worker(broken_shop):
    broken_shop.order()
    last = report_worker(ServiceInstance.objects.first().service_name, generation="1.1", types=["test.N"])
    broken_shop.deploy("1.0")
    assert count_sends() == 0

    ServiceInstance.objects.filter(pk=last).update(last_heartbeat_at=Now() - timedelta(hours=1))
    broken_shop.wait()

    assert count_statuses() == {RECOVERED: 1}


def test_retry_that_is_queued_for_a_replaced_build_moves_to_the_running_one(broken_shop):
    broken_shop.order()
    broken_shop.start("1.2")
    dispatch_runs(AMPLE_SECONDS)

    broken_shop.start("1.0")
    cancel_unwanted_recoveries()
    broken_shop.wait()

    assert DeadLetter.objects.get().retried_on_generations == ["1.0"]
    assert count_statuses() == {RECOVERED: 1}


def test_held_letter_gets_its_retry_when_it_is_released(broken_shop, operator):
    broken_shop.order()
    letter = DeadLetter.objects.get()
    change_letter(dead_letter_id=letter.pk, user=operator, action="hold")
    broken_shop.deploy("1.0")
    assert count_statuses() == {HELD: 1}

    change_letter(dead_letter_id=letter.pk, user=operator, action="release")
    broken_shop.wait()

    assert count_statuses() == {RECOVERED: 1}


def test_clearing_the_field_cancels_a_queued_retry(broken_shop):
    broken_shop.order()
    broken_shop.start("1.0")
    dispatch_runs(AMPLE_SECONDS)
    assert InboxMessage.objects.exists()

    RecoveryPolicy.objects.update(retries_after_deploy=False)
    cancel_unwanted_recoveries()
    broken_shop.wait()

    assert count_statuses() == {OPEN: 1}


def test_manual_policy_without_a_cause_does_not_retry_terminal_errors(shop):
    create_policy(mode="manual", retries_after_deploy=True)
    shop.errors = {0: Terminal("declined"), 1: KeyError("total")}
    shop.order(2)
    shop.errors = {}

    shop.deploy("1.1")

    assert list(DeadLetter.objects.filter(recovery_status=OPEN).values_list("cause", flat=True)) == ["terminal"]


def test_sentence_says_whether_a_deploy_sends_the_letter():
    letters = [
        create_recent_letter(),
        create_recent_letter(generation=UNVERSIONED),
        create_recent_letter(cause="terminal"),
    ]

    waits = [get_wait(letter, now=database_now()) for letter in letters]

    assert [wait.deploy_retry for wait in waits] == [DeployRetry.ON, DeployRetry.NO_BUILD, DeployRetry.OFF]
    assert len({wait.sentence for wait in waits}) == 3


def test_letter_without_a_handler_needs_attention_at_once():
    decision = get_decision(create_recent_letter(cause="no_handler", dead_lettered_at=database_now()))

    assert decision.decision is Decision.AWAITS_HANDLER
    assert decision.needs_attention


def test_letter_in_its_first_delay_names_the_held_letter_in_its_way():
    now, stream = database_now(), uuid4()
    held = {"status": HELD, "operator_disposition": Disposition.HOLD_INDEFINITELY}
    pay = create_recent_letter(message_type="shop.Pay", stream_id=stream, dead_lettered_at=now - MINUTE, **held)
    outage = {"failure_reason": FailureReason.THROTTLED, "next_recovery_at": now + MINUTE}
    ship = create_recent_letter(message_type="shop.Ship", stream_id=stream, dead_lettered_at=now, **outage)
    update_groups()

    wait = get_wait(ship, now=now)

    assert wait.decision is Decision.STREAM_BLOCKED
    assert wait.earlier_letter_id == pay.pk
    assert "shop.Pay" in wait.sentence


@pytest.fixture
def worker(monkeypatch):
    monkeypatch.setattr(builds, "STAGGER_SECONDS", 0)
    worker = ShopWorker()
    deploy_celery(worker, "1")
    return worker


def deploy_celery(worker, build):
    SourceWorker.objects.update(is_stopped=True)
    worker.id = str(uuid4())
    worker.beat(build=build, destinations=["default"])
    builds.check()


@pytest.mark.parametrize(("source", "ending", "sends"), [("shop", RAISED, ["a"]), ("", RAISED, []), ("shop", DIED, [])])
def test_celery_task_is_retried_only_by_a_policy_that_names_its_source(worker, source, ending, sends):
    add_policy(source=source, mode="manual", retries_after_deploy=True)
    deploy_celery(worker, "2")
    worker.fail_task("a", ending, build="2")
    builds.check()
    assert worker.work() == []

    deploy_celery(worker, "1")

    assert worker.work() == sends


def test_failure_that_names_no_build_waits_for_the_next_deploy(worker):
    add_policy(mode="manual", retries_after_deploy=True)
    worker.fail_task(build="")
    builds.check()
    assert worker.work() == []

    deploy_celery(worker, "2")

    assert worker.work() == ["a"]


@pytest.mark.parametrize("policy", [{"mode": "manual"}, {"max_recoveries": 0}], ids=["open", "held"])
def test_deploy_sends_only_the_newest_periodic_call(worker, policy):
    add_policy(retries_after_deploy=True, **policy)
    for task_id in "abc":
        headers = {"task": "mail.send", "id": task_id, PERIODIC_HEADER: task_id}
        newest = worker.fail_task(task_id, message_format="celery", headers=headers, body="[[], {}, {}]", build="1")
    advance(MINUTE)

    deploy_celery(worker, "2")

    assert worker.work() == ["c"]
    assert DeadLetter.objects.filter(duplicate_of=newest.pk).count() == 2
