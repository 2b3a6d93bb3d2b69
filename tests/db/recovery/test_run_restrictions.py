"""Holds and policies are checked when each letter is sent, in every kind of run."""

import threading
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from deadletters.audit.log import Actor
from deadletters.base.filters.selection import Letters
from deadletters.contents.payloads.patches import Patch
from deadletters.groups import merging, refingerprint
from deadletters.groups.services import change_group
from deadletters.letters.services.bulk import bulk_triage
from deadletters.lifecycle import policy_updates
from deadletters.models import DeadLetter, Disposition, FailureGroup, RecoveryPolicy, RecoveryRun, RunKind, RunState
from deadletters.recovery import dispatcher, services
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.recovery.queries import runs
from queues.models import InboxMessage
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.locking import run_concurrently, wait_for_lock_waiter
from tests.support.runs import ALL_LETTERS, dead_letter_messages, drain_inbox, item_counts, reason_counts
from tests.support.scheduling import scan
from tests.support.waiting import MINUTE

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("automatic_default")]

HOLD = {"operator_disposition": Disposition.HOLD_INDEFINITELY}
KINDS = ("manual", "including held", "patched", "schedule", "build_retry")


@pytest.fixture
def group(shop, monkeypatch):
    """A group of six letters. Its holds are copied to only one letter at once, as if it had thousands."""
    monkeypatch.setattr(policy_updates, "BATCH_ROWS", 1)
    dead_letter_messages(6)
    refingerprint.update_groups()
    shop.fix()
    return FailureGroup.objects.get()


def start(kind, user, **options):
    """Start a run of all letters that sends one at a time."""
    plan = Plan(canary=0, in_flight=1, include_held=kind == "including held", **options)
    if kind == RunKind.SCHEDULE:
        DeadLetter.objects.update(next_recovery_at=timezone.now())
        scan()
        RecoveryRun.objects.update(plan=plan.as_json())
        return RecoveryRun.objects.get().pk
    if kind == RunKind.BUILD_RETRY:
        scope = Letters(ids=list(DeadLetter.objects.values_list("pk", flat=True)))
        return services.start_automatic(kind=kind, scope=scope, plan=plan, by=Actor(name=kind), generation="b2")
    run_id = services.prepare(user=user, scope=ALL_LETTERS)
    if kind == "patched":
        services.set_patch(user=user, run_id=run_id, patch=Patch('[{"op": "replace", "path": "", "value": 99}]'))
    services.start(user=user, run_id=run_id, plan=plan)
    return run_id


def advance_runs():
    dispatch_runs(AMPLE_SECONDS)
    InboxMessage.objects.update(only_generation=None)
    drain_inbox()


def finish(run_id):
    for _ in range(10):
        advance_runs()
        if runs.get_run(run_id).state == RunState.FINISHED:
            return item_counts(run_id)
    raise AssertionError("the run does not end")


@pytest.mark.sweep
@pytest.mark.parametrize("kind", KINDS)
def test_hold_of_the_group_stops_a_run_that_has_started(group, lead, kind):
    run_id = start(kind, lead)
    advance_runs()

    change_group(group_id=group.pk, user=lead, changes=HOLD)

    assert finish(run_id) == {"recovered": 1, "skipped": 5}
    assert {code.removeprefix("group_") for code in reason_counts(run_id)} == {"held"}
    assert DeadLetter.objects.filter(edited_version__isnull=False).count() == (kind == "patched")


@pytest.mark.parametrize("kind", KINDS)
def test_mute_does_not_stop_a_run(group, lead, kind):
    run_id = start(kind, lead)
    advance_runs()

    change_group(group_id=group.pk, user=lead, changes={"muted_until": timezone.now() + timedelta(days=1)})

    assert finish(run_id) == {"recovered": 6}


@pytest.mark.sweep
@pytest.mark.parametrize("kind", ["including held", "schedule"])
def test_decision_on_selected_letters_spares_the_others(group, lead, kind):
    run_id = start(kind, lead)
    advance_runs()
    ids = DeadLetter.objects.filter(recovered_at=None).values_list("pk", flat=True)[:3]

    bulk_triage(user=lead, ids=ids, action="hold", description="a subject")

    assert finish(run_id) == {"recovered": 3, "skipped": 3}


@pytest.mark.sweep
@pytest.mark.parametrize(("kind", "state"), [("manual", "skipped"), ("including held", "recovered")])
def test_manual_run_overrides_an_earlier_hold_only_on_request(group, lead, kind, state):
    change_group(group_id=group.pk, user=lead, changes=HOLD)

    assert finish(start(kind, lead)) == {state: 6}


@pytest.mark.parametrize("kind", ["manual", "schedule"])
def test_hold_for_other_sources_stops_nothing(group, lead, kind):
    run_id = start(kind, lead)
    FailureGroup.objects.update(held_at=timezone.now(), held_sources=["wh_outbox"], **HOLD)
    advance_runs()

    assert finish(run_id) == {"recovered": 6}


@pytest.mark.sweep
@pytest.mark.parametrize("is_target", [True, False])
def test_decision_survives_a_merge(group, shop, lead, is_target):
    run_id = start("manual", lead)
    shop.fails, shop.error = (lambda payload: True), KeyError
    dead_letter_messages(1)
    refingerprint.update_groups()
    other = FailureGroup.objects.exclude(pk=group.pk).get()
    change_group(group_id=other.pk, user=lead, changes=HOLD)

    target, merged = (group, other) if is_target else (other, group)
    merging.merge_groups(target_id=target.pk, merged_ids=[merged.pk], user=lead)

    assert finish(run_id) == {"skipped": 6}


@pytest.mark.parametrize("kind", ["schedule", "build_retry"])
def test_automatic_run_sends_nothing_once_the_policy_is_manual(group, lead, kind):
    run_id = start(kind, lead)
    RecoveryPolicy.objects.update(mode="manual", retries_after_deploy=False)

    assert finish(run_id) == {"skipped": 6}
    assert reason_counts(run_id) == {"manual": 6}


@pytest.mark.parametrize("kind", ["manual", "patched"])
def test_held_letters_are_skipped_in_one_step_however_small_the_window(group, lead, kind):
    run_id = start(kind, lead, rate=0.001)
    change_group(group_id=group.pk, user=lead, changes=HOLD)

    for _ in ("start", "send"):
        dispatcher._dispatch_next([], {})

    assert item_counts(run_id) == {"skipped": 6}


def test_hold_waits_for_the_step_that_is_sending_and_takes_its_recovery_back(group, lead):
    run_id = start("schedule", lead)
    has_sent = threading.Event()

    def step():
        with transaction.atomic():
            dispatcher.dispatch_run(run_id)
            has_sent.set()
            wait_for_lock_waiter()

    def hold():
        assert has_sent.wait(20)
        change_group(group_id=group.pk, user=lead, changes=HOLD)

    run_concurrently(step, hold)

    assert not InboxMessage.objects.exists()
    advance(MINUTE)
    assert finish(run_id) == {"skipped": 6}


@pytest.mark.parametrize("kind", ["manual", "patched"])
def test_nothing_is_sent_or_edited_while_a_hold_is_being_saved(group, lead, kind):
    run_id = start(kind, lead)

    with transaction.atomic():
        change_group(group_id=group.pk, user=lead, changes=HOLD)
        run_concurrently(lambda: dispatch_runs(AMPLE_SECONDS))
        assert item_counts(run_id) == {"waiting": 6}

    assert finish(run_id) == {"skipped": 6}
    assert not DeadLetter.objects.filter(edited_version__isnull=False).exists()
