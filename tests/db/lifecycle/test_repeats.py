"""Automation sends a task that may have run only if it is declared safe to repeat, and then within limits."""

import json
from collections import Counter
from datetime import timedelta

import pytest
from django.db import IntegrityError
from django.db.models import F
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.lifecycle.policies.apply import enqueue_policy_update, process_updates
from deadletters.lifecycle.policies.decisions import decide
from deadletters.lifecycle.policies.queries import PolicyScope
from deadletters.lifecycle.rules import HELD, MAX_REPEATS, OPEN, RECOVERED, Decision
from deadletters.models import DeadLetter, FailureGroup, RecoveryPolicy
from deadletters.recovery.queries.letter_waits import get_wait
from deadletters.triage.groups.services import change_group
from deadletters.triage.letters import services
from queues.db import fetch_value
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_user
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt
from tests.support.runs import start_run
from tests.support.waiting import WAITING_PLAN, pass_time, run_schedule, settle

pytestmark = pytest.mark.django_db

MINUTE = timedelta(minutes=1)
LOGGED = {"source_reason": "error_logged", "warnings": ["It logged an error."], "warning_codes": ["may_have_run"]}
DIED = {"source_reason": "worker_died", "error": "The worker died."}


@pytest.fixture
def worker():
    return RemoteWorker("shop")


def declare(**fields):
    defaults = {"source": "shop", "message_type": "mail.send", "is_safe_to_repeat": True, "waits_for_canary": True}
    limits = {"max_recoveries": 3, "cooldown_seconds": 0}
    policy = RecoveryPolicy.objects.create(name="mail", cause="imported", **defaults | limits | fields)
    enqueue_policy_update(PolicyScope.of(policy))
    process_updates(seconds=AMPLE_SECONDS)
    return policy


def describe(task_id, fields):
    now = timezone.now().isoformat()
    return {"type": "mail.send", "id": task_id, "body": json.dumps(task_id), "failed_at": now} | fields


def report(worker, recoveries, ending=None, *, is_acknowledged_late=False):
    for recovery in recoveries:
        token = recovery["token"]
        outcome = failure(token=token, **describe(recovery["id"], ending)) if ending else receipt(token)
        records = [acknowledgement(recovery), outcome]
        for record in reversed(records) if is_acknowledged_late else records:
            assert worker.send(record) == ["stored"]
    settle()


def work(worker, ending=None, *, is_acknowledged_late=False):
    """Run the schedule and its recoveries, which fail as `ending` says or else succeed. Return their task IDs."""
    task_ids = []
    run_schedule()
    while recoveries := worker.claim():
        report(worker, recoveries, ending, is_acknowledged_late=is_acknowledged_late)
        task_ids += [recovery["id"] for recovery in recoveries]
    return task_ids


def get_decision():
    return get_wait(DeadLetter.objects.get(), now=timezone.now()).decision


@pytest.mark.parametrize("ending", [LOGGED, DIED], ids=["logged", "died"])
@pytest.mark.parametrize("waits_for_canary", [True, False])
def test_declaration_covers_an_existing_letter_that_may_have_run(worker, ending, waits_for_canary):
    worker.fail(**describe("a", ending))
    assert work(worker) == []

    declare(waits_for_canary=waits_for_canary)

    assert work(worker) == ["a"]
    assert DeadLetter.objects.get().recovery_status == RECOVERED


@pytest.mark.parametrize(
    "fields", [{"is_safe_to_repeat": False}, {"message_type": "mail.send_all"}, {"source": "billing"}], ids=str
)
def test_only_a_declaration_of_the_same_task_and_source_counts(worker, fields):
    declare(message_type="mail.*", is_safe_to_repeat=False)
    declare(**fields)
    worker.fail(**describe("a", LOGGED))

    assert work(worker) == []
    assert get_decision() is Decision.HAS_WARNINGS


@pytest.mark.parametrize("fields", [{"message_type": "mail.*"}, {"message_type": ""}, {"source": ""}], ids=str)
def test_database_refuses_a_declaration_for_several_tasks(fields):
    with pytest.raises(IntegrityError, match="declares_one_task"):
        declare(**fields)


@pytest.mark.parametrize("code", ["done_before", "has_copy", "workflow", "in_flight", "sent_again", "other"])
def test_declaration_covers_no_stricter_warning(worker, code):
    declare()
    letter = worker.fail(**describe("a", {"warnings": ["Ran.", "More."], "warning_codes": ["may_have_run", code]}))

    assert work(worker) == []
    assert letter.next_recovery_at is None


def test_revoked_task_is_not_repeated(worker):
    declare()
    worker.fail(**describe("a", LOGGED | {"source_reason": "task_revoked"}))

    assert work(worker) == []


def test_each_linked_task_needs_its_own_declaration(worker):
    declare()
    declare(message_type="billing.*", is_safe_to_repeat=False)
    body = json.dumps([[], {}, {"callbacks": [{"task": "billing.charge", "args": [], "kwargs": {}, "options": {}}]}])
    task = {"message_format": "celery", "headers": {"task": "mail.send", "id": "a"}, "body": body}
    worker.fail(**describe("a", DIED | task))
    assert work(worker) == []

    declare(message_type="billing.charge")

    assert work(worker) == ["a"]


@pytest.mark.parametrize("waits_for_canary", [True, False])
@pytest.mark.slow
def test_letter_is_repeated_ten_times_at_doubling_intervals(worker, waits_for_canary, monkeypatch):
    monkeypatch.setattr(
        "deadletters.lifecycle.policies.breaker.BREAKER_SCANS", 100
    )  # The clock of the scans does not move.
    declare(waits_for_canary=waits_for_canary, max_recoveries=100, exhausted_action="give_up")
    worker.fail(**describe("a", LOGGED))
    assert work(worker, LOGGED) == ["a"]

    for number in range(MAX_REPEATS - 1):
        interval = MINUTE * 2**number
        pass_time(interval * 0.6)
        assert work(worker, LOGGED) == []
        pass_time(interval * 0.5)
        assert work(worker, LOGGED) == ["a"]

    pass_time(MINUTE * 2**MAX_REPEATS)
    assert work(worker) == []
    assert (DeadLetter.objects.get().recovery_status, get_decision()) == (HELD, Decision.EXHAUSTED)


def test_only_a_person_can_send_a_letter_after_its_last_repeat(worker):
    declare()
    letter, user = worker.fail(**describe("a", LOGGED)), create_user("ann", "Operators")
    DeadLetter.objects.update(repeat_count=MAX_REPEATS)
    assert work(worker) == []

    services.change_letter(dead_letter_id=letter.pk, user=user, action="release")
    assert work(worker) == []
    assert get_decision() is Decision.NO_RETRIES_LEFT

    change_group(group_id=FailureGroup.objects.get().pk, user=user, changes={"fixed_in_generation": "v2"})
    requests = json.dumps([{"dead_letter_id": str(letter.pk)}])
    build_retry = "SELECT outcome FROM deadletters_recover_batch(%s, 'build', 'build_retry', 'v2')"
    assert fetch_value(build_retry, [requests]) == "no_retries_left"

    assert services.recover(dead_letter_id=letter.pk, user=user, acknowledge_warnings=True).is_sent


@pytest.mark.parametrize("is_acknowledged_late", [False, True])
@pytest.mark.slow
def test_letters_finish_once_each_after_an_outage(worker, is_acknowledged_late):
    declare()
    worker.send(*(failure(**describe(task_id, LOGGED)) for task_id in "abcd"))
    for _ in range(10):
        assert len(work(worker, LOGGED, is_acknowledged_late=is_acknowledged_late)) <= 1
        pass_time(MINUTE)

    sent = Counter()
    for _ in range(5):
        sent.update(work(worker))
        pass_time(MINUTE)

    assert sent == Counter("abcd")


def test_letter_that_is_not_due_when_the_error_clears_goes_at_its_own_time(worker):
    declare()
    worker.send(*(failure(**describe(task_id, LOGGED)) for task_id in "ab"))
    [probed] = work(worker, LOGGED)
    DeadLetter.objects.filter(repeat_count=1).update(repeat_count=F("repeat_count") + 3)

    pass_time(2 * MINUTE)
    assert set(work(worker)) == set("ab") - {probed}
    assert DeadLetter.objects.filter(recovery_status=OPEN).count() == 1

    pass_time(6 * MINUTE)
    assert work(worker) == [probed]


def test_probe_whose_worker_dies_is_sent_again(worker):
    declare()
    worker.fail(**describe("a", {}))
    assert work(worker, DIED) == ["a"]

    pass_time(MINUTE)

    assert work(worker) == ["a"]


def test_removing_the_declaration_stops_a_waiting_run(worker):
    declare()
    worker.send(*(failure(**describe(task_id, LOGGED)) for task_id in "ab"))
    assert len(work(worker, LOGGED)) == 1

    RecoveryPolicy.objects.update(is_safe_to_repeat=False)
    pass_time(5 * MINUTE)

    assert work(worker) == []


def test_task_of_a_silent_worker_is_scheduled_for_the_end_of_its_wait(worker):
    declare(message_type="mail.*", is_safe_to_repeat=False)
    letter = worker.fail(**describe("a", {"warnings": ["Silent."], "warning_codes": ["may_be_running"]}))
    assert letter.next_recovery_at is None

    declare()

    assert work(worker) == []
    letter.refresh_from_db()
    assert letter.next_recovery_at == get_wait(letter, now=timezone.now()).until
    assert decide([letter.pk], now=letter.next_recovery_at)[letter.pk].decision is Decision.DUE


def test_withdrawn_repeat_does_not_count(worker):
    declare()
    letter = worker.fail(**describe("a", LOGGED))
    run_schedule()
    assert DeadLetter.objects.get().repeat_count == 1

    services.change_letter(dead_letter_id=letter.pk, user=create_user("ann", "Operators"), action="hold")

    assert DeadLetter.objects.get().repeat_count == 0


def test_probes_of_an_operator_have_the_same_limit(worker):
    letter = worker.fail(**describe("a", LOGGED))
    DeadLetter.objects.update(repeat_count=MAX_REPEATS - 2, last_recovery_at=timezone.now())
    start_run(create_user("ann", "Operators"), Letters(ids=[letter.pk]), WAITING_PLAN)

    sends = []
    for hours in (0, 1, 4, 12):
        pass_time(timedelta(hours=hours))
        sends.append(len(work(worker, LOGGED)))

    assert sends == [1, 0, 1, 0]


def test_letter_without_an_outcome_does_not_hold_up_the_failed_letters_of_its_run(worker):
    declare()
    worker.send(*(failure(**describe(task_id, LOGGED)) for task_id in "abcd"))
    run_schedule()
    report(worker, worker.claim())
    silent, killed, failed = worker.claim()
    worker.send(acknowledgement(silent))
    report(worker, [killed], DIED)
    report(worker, [failed], LOGGED)

    sent = []
    for _ in range(2):
        pass_time(3 * MINUTE)
        sent += work(worker)

    assert sorted(sent) == sorted([killed["id"], failed["id"]])


@pytest.mark.slow
def test_killed_worker_does_not_stop_the_run_of_a_policy(worker):
    declare()
    worker.send(*(failure(**describe(str(number), LOGGED)) for number in range(30)))
    run_schedule()
    for ending in (None, None, DIED):
        report(worker, worker.claim(limit=20), ending)

    pass_time(2 * MINUTE)
    work(worker)

    assert DeadLetter.objects.filter(recovery_status=RECOVERED).count() == 30


def test_waiting_letter_shows_the_time_of_its_own_repeat(worker):
    declare()
    worker.fail(**describe("a", LOGGED))
    work(worker, LOGGED)

    letter = DeadLetter.objects.get()

    assert get_wait(letter, now=letter.last_recovery_at).until == letter.last_recovery_at + MINUTE


def test_probe_that_fails_after_the_error_has_cleared_does_not_wait_for_a_slow_letter(worker):
    declare()
    worker.send(*(failure(**describe(task_id, LOGGED)) for task_id in "abc"))
    run_schedule()
    [overdue] = worker.claim()
    worker.send(acknowledgement(overdue))
    pass_time(11 * MINUTE)
    settle()
    report(worker, worker.claim())
    [slow] = worker.claim()
    worker.send(acknowledgement(slow))

    worker.send(failure(token=overdue["token"], **describe(overdue["id"], LOGGED)))

    assert work(worker) == [overdue["id"]]
