"""A canary passes on evidence."""

import json
from datetime import timedelta
from itertools import permutations

import pytest
from django.db.models import F
from django.urls import reverse
from django.utils import timezone

from deadletters.base.filters.selection import Letters
from deadletters.connectors.importing.importer import run_import
from deadletters.connectors.receipts import confirm_recovery
from deadletters.contrib.alerts.conditions import find_stopped_runs
from deadletters.contrib.alerts.models import AlertRule
from deadletters.lifecycle.rules import HELD, RECOVERED, REDELIVERED
from deadletters.lifecycle.transitions import cancel_recoveries
from deadletters.management.subcommands import wait
from deadletters.models import DeadLetter, OperatorAction, RecoveryItem, RecoveryPolicy, RecoveryRun
from deadletters.recovery import services, timeouts
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from queues.core.outcomes import FailureReason
from queues.db import fetch_all
from queues.models import OutboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import recover_and_drain
from tests.support.draining import drain
from tests.support.html import select
from tests.support.protocol import RemoteWorker, acknowledgement, failure, pass_time, receipt
from tests.support.runs import item_counts, reason_counts, start_and_dispatch, start_run
from tests.support.shell import run as run_command
from tests.support.unrelated import own

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("unrelated_rows")]

MAY_NOT_RETURN = [{"code": "may_not_return", "text": "A second failure is discarded."}]


def advance():
    dispatch_runs(AMPLE_SECONDS)
    drain("wh_outbox")
    dispatch_runs(AMPLE_SECONDS)


def observe(connector):
    own(RecoveryItem).update(ended_at=F("ended_at") - timedelta(minutes=3))
    run_import(connector)
    advance()


def get_codes(letter):
    return {row.code for row in fetch_all("SELECT code FROM deadletters_get_warnings(%s)", [letter.pk])}


@pytest.mark.parametrize("change", [{"body": b"parked"}, {"destination": "other"}])
def test_canaries_that_return_as_other_letters_stop_the_run(memory, operator, change):
    for _ in range(4):
        memory.add()
    run_id = start_run(operator, plan=Plan(canary=2))
    advance()

    for message in memory.redelivered:
        memory.fail_again(message, **change)
    observe(memory)

    assert reason_counts(run_id) == {"other_letter": 2, "run_stopped": 2}
    assert own(DeadLetter).count() == 6


def test_other_letter_is_linked_and_no_policy_sends_it(memory, operator, client):
    letter = recover_and_drain(memory.add(), operator)
    RecoveryPolicy.objects.create(source="memory", cause="imported", max_recoveries=3)
    assert memory.add().next_recovery_at

    other = memory.add(body=b"parked", token=memory.redelivered[0].token)

    letter.refresh_from_db()
    assert (letter.recovery_status, other.next_recovery_at) == (REDELIVERED, None)
    assert get_codes(letter) & get_codes(other) == {"has_copy"}
    client.force_login(operator)
    assert select(client.get(letter.get_absolute_url()), "#other-letters a")[0]["href"] == other.get_absolute_url()


def test_token_of_another_source_does_not_count_against_its_run(operator):
    worker = start_remote_run(operator, 1)
    (recovery,) = worker.claim()

    RemoteWorker("shipping").fail(token=recovery["token"])

    assert own(RecoveryItem).get().state == "sent"


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_failed_child_counts_against_the_run_but_its_parent_is_recovered(operator, order):
    worker = start_remote_run(operator, 1)
    (recovery,) = worker.claim()
    child = failure(type="billing.mail", id="child", token=recovery["token"])
    records = [acknowledgement(recovery), receipt(recovery["token"]), child]

    for index in order:
        assert worker.send(records[index]) == ["stored"]

    parent = DeadLetter.objects.get(message_type="billing.charge")
    assert (parent.recovery_status, get_codes(parent)) == (RECOVERED, set())
    assert own(RecoveryItem).values_list("state", "reason").get() == ("failed_differently", "other_letter")


def test_failed_child_counts_only_against_the_item_of_its_parent(memory, operator):
    for _ in range(3):
        memory.add()
    run_id = start_run(operator)
    advance()

    memory.fail_again(memory.redelivered[0], body=b"child")

    assert item_counts(run_id) == {"failed_differently": 1, "redelivered": 2}


@pytest.fixture
def marked_run(memory, operator):
    """A run that has sent its canary. Only its newest letter may not return, and canaries are usually the oldest."""
    letters = [memory.add() for _ in range(3)]
    DeadLetter.objects.filter(pk=letters[-1].pk).update(warnings=MAY_NOT_RETURN)
    run_id = start_run(operator, plan=Plan(canary=1))
    advance()
    return run_id


def test_silent_canary_that_may_not_return_pauses_the_run_until_it_is_resumed(memory, operator, marked_run, client):
    rule = AlertRule(created_at=timezone.now())
    services.pause(user=operator, run_id=marked_run)
    assert not list(find_stopped_runs(rule, timezone.now()))
    services.resume(user=operator, run_id=marked_run)
    observe(memory)

    run = own(RecoveryRun).get()
    assert (run.state, run.pause_reason, len(memory.redelivered)) == ("paused", "canary_may_not_return", 1)
    assert OperatorAction.objects.filter(action="run_pause_canary", run_id=run.pk).count() == 1
    assert [each.detail for each in find_stopped_runs(rule, timezone.now())] == [run.pause_message]
    client.force_login(operator)
    for url in (run.get_absolute_url(), reverse("deadletters:run_list")):
        assert run.pause_message.lower() in client.get(url).content.decode().lower()

    services.resume(user=operator, run_id=marked_run)
    assert not own(RecoveryRun).get().pause_reason
    advance()
    assert item_counts(marked_run) == {"redelivered": 3}


def test_ending_the_observation_does_not_pass_a_canary_that_may_not_return(operator, marked_run):
    services.end_wait(user=operator, run_id=marked_run)
    advance()

    assert own(RecoveryRun).get().state == "paused"


def test_receipt_passes_a_canary_that_may_not_return(memory, marked_run):
    confirm_recovery(memory.redelivered[0].token)
    advance()

    assert item_counts(marked_run) == {"recovered": 1, "redelivered": 2}


def test_resuming_does_not_pass_a_canary_that_has_failed_during_the_pause(memory, operator, marked_run):
    observe(memory)
    memory.fail_again(memory.redelivered[0])

    services.resume(user=operator, run_id=marked_run)
    advance()

    assert item_counts(marked_run) == {"failed_again": 1, "skipped": 2}


def test_command_stops_waiting_when_the_run_pauses_itself(memory, monkeypatch):
    memory.add(), memory.add()
    own(DeadLetter).update(warnings=MAY_NOT_RETURN)
    steps = [advance, lambda: observe(memory)]
    monkeypatch.setattr(wait.time, "sleep", lambda _seconds: steps.pop(0)())

    result = run_command(
        "recover", "--all", "--type=test.N", "--canary=1", "--yes", "--acknowledge-warnings", "--wait", "--json"
    )

    assert (result.code, json.loads(result.out)["pause_reason"]) == (1, "canary_may_not_return")


def start_remote_run(user, count, **plan):
    worker = RemoteWorker()
    worker.send(*(failure(id=f"task-{number}", body=f"[{number}]") for number in range(count)))
    start_run(user, Letters(ids=list(own(DeadLetter).values_list("pk", flat=True))), Plan(**plan))
    dispatch_runs(AMPLE_SECONDS)
    return worker


def lose_claims():
    """Let a new worker claim every recovery and vanish."""
    recoveries = RemoteWorker().claim()
    pass_time(120)
    timeouts.sweep()
    dispatch_runs(AMPLE_SECONDS)
    return recoveries


def test_run_continues_after_a_worker_is_lost_with_its_claims(operator):
    worker = start_remote_run(operator, 7, canary=3, stop_failures=2)
    run_id = own(RecoveryRun).get().pk

    first, second, _ = lose_claims()

    assert item_counts(run_id) == {"timed_out": 3, "sent": 3, "waiting": 1}
    assert own(DeadLetter).filter(recovery_status=HELD, hold_reason="no_outcome").count() == 3
    worker.send(receipt(first["token"]), failure(id=second["id"], token=second["token"]))
    assert item_counts(run_id) == {"recovered": 1, "failed_again": 1, "timed_out": 1, "sent": 3, "waiting": 1}


@pytest.mark.parametrize(("has_outcome", "stop_reason"), [(False, "claims_lost"), (True, "")])
def test_run_stops_if_it_only_loses_claims(operator, has_outcome, stop_reason):
    worker = start_remote_run(operator, 8, canary=2, stop_failures=3)
    lose_claims()
    if has_outcome:
        worker.send(receipt(worker.claim(limit=1)[0]["token"]))

    lose_claims()

    assert own(RecoveryRun).get().stop_reason == stop_reason


def test_unconfirmed_publish_fails_the_canary(operator):
    worker = start_remote_run(operator, 2, canary=1)
    worker.send(acknowledgement(worker.claim()[0], "unconfirmed"))
    pass_time(600)

    lose_claims()

    assert own(RecoveryRun).get().stop_reason == "canary_failed"


def test_lost_drainer_does_not_fail_the_canary(memory, operator):
    memory.add(), memory.add()
    run_id = start_and_dispatch(operator, Plan(canary=1))
    own(OutboxMessage).update(attempts=1, failure_reason=FailureReason.LEASE_EXPIRED)

    advance()

    assert item_counts(run_id) == {"timed_out": 1, "sent": 1}
    assert own(DeadLetter).get(recovery_status=HELD).hold_reason == "no_outcome"


def test_cancelling_does_not_withdraw_a_recovery_whose_claim_was_lost(operator):
    RecoveryPolicy.objects.create(source="billing", cause="imported", max_recoveries=3, first_delay_seconds=0)
    worker = start_remote_run(operator, 1)
    (published,) = worker.claim()
    pass_time(120)

    assert not cancel_recoveries(own(DeadLetter)).withdrawn
    timeouts.sweep()

    assert own(DeadLetter).values_list("hold_reason", "next_recovery_at").get() == ("no_outcome", None)
    assert RemoteWorker().claim() == []
    worker.send(receipt(published["token"]))
    assert own(DeadLetter).get().recovery_status == RECOVERED


@pytest.mark.parametrize(("ending", "state"), [("receipt", "running"), ("timeout", "paused"), ("lost claim", "paused")])
def test_other_letters_do_not_pass_for_a_canary_that_may_not_return(operator, ending, state):
    worker = RemoteWorker()
    ids = [worker.fail(id=f"task-{number}", body=f"[{number}]").pk for number in range(7)]
    DeadLetter.objects.filter(pk__in=ids[5:]).update(warnings=MAY_NOT_RETURN)
    run_id = start_run(operator, Letters(ids=ids), Plan(canary=1, stop_share=0.9))
    dispatch_runs(AMPLE_SECONDS)
    (marked,) = worker.claim()
    own(RecoveryItem).update(sent_at=F("sent_at") - timedelta(seconds=40))
    dispatch_runs(AMPLE_SECONDS)
    (extra,) = worker.claim()
    worker.send(acknowledgement(extra), receipt(extra["token"]))
    dispatch_runs(AMPLE_SECONDS)
    assert item_counts(run_id) == {"sent": 1, "recovered": 1, "waiting": 5}

    if ending == "receipt":
        worker.send(acknowledgement(marked), receipt(marked["token"]))
    elif ending == "timeout":
        worker.send(acknowledgement(marked))
        own(RecoveryItem).filter(state="sent").update(deadline_at=timezone.now() - timedelta(hours=1))
    lose_claims()

    assert own(RecoveryRun).values_list("state", "has_passed_canary").get() == (state, ending == "receipt")
