"""An action followed by its inverse leaves groups, letters and their counts as they were."""

import json
import random
from datetime import timedelta
from itertools import permutations

import pytest
from django.core import serializers
from django.utils import timezone

from deadletters.groups import recount, refingerprint, rollup
from deadletters.groups.merging import merge_groups, unmerge_group
from deadletters.groups.services import change_group
from deadletters.letters.services import change_letter
from deadletters.lifecycle import policy_updates
from deadletters.models import DeadLetter, Disposition, FailureGroup, GroupAlias, LegalHold, RecoveryStatus
from tests.support.budgets import AMPLE_SECONDS
from tests.support.factories import create_letter
from tests.support.grouping import get_letter_group
from tests.support.locking import run_in_lock_order

pytestmark = pytest.mark.django_db

FACTS = (
    "title", "owner", "ticket", "runbook", "muted_until", "muted_sources", "operator_disposition", "state",
    "first_seen_at", "last_seen_at", "letters", "open_letters",
)  # fmt: skip


def fail(number, **age):
    failed_at = timezone.now() - timedelta(**age)
    letter = create_letter(error=f"shop.Error{'ABCD'[number]}: gone", dead_lettered_at=failed_at, subjects=[("o", "1")])
    refingerprint.update_groups()
    return letter


@pytest.fixture
def groups(db):
    """Four groups, each a week older than the one before."""
    groups = [get_letter_group(fail(number, weeks=number, hours=1)) for number in range(4)]
    FailureGroup.objects.update(state="ongoing")
    return groups


def get_facts():
    return {group.pop("pk"): group for group in FailureGroup.objects.values("pk", *FACTS)}


def change(group, user, **changes):
    change_group(group_id=group.pk, user=user, changes=changes)
    policy_updates.process_updates(seconds=AMPLE_SECONDS)


def merge(user, target, *merged):
    merge_groups(target_id=target.pk, merged_ids=[group.pk for group in merged], user=user)


def unmerge(user, group):
    unmerge_group(group_id=group.pk, user=user)


def in_days(days):
    return timezone.now() + timedelta(days=days)


@pytest.mark.parametrize("kept", [0, 1])
@pytest.mark.parametrize("state", ["ongoing", "resolved"])
def test_unmerge_gives_each_group_its_own_facts_back(groups, operator, kept, state):
    change(groups[0], operator, state=state)
    change(groups[1], operator, muted_until=in_days(7), owner="bob", ticket="OPS-1")
    before = get_facts()

    merge(operator, groups[kept], groups[1 - kept])
    unmerge(operator, groups[1 - kept])

    assert get_facts() == before


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("order", list(permutations([1, 2])))
def test_unmerge_leaves_what_the_other_merges_would_have_given(groups, operator, order, is_nested):
    for number in (1, 2):
        change(groups[number], operator, muted_until=in_days(number), owner=f"user{number}")
    before = get_facts()
    merge(operator, groups[1 if is_nested else 0], groups[2])
    merge(operator, groups[0], groups[1])

    unmerge(operator, groups[order[0]])

    remaining = groups[0] if is_nested and order[0] == 1 else groups[order[1]]
    for name in ("owner", "muted_until", "first_seen_at"):
        assert get_facts()[groups[0].pk][name] == before[remaining.pk][name]
    unmerge(operator, groups[order[1]])
    assert get_facts() == before


def test_unmerge_keeps_what_an_operator_has_changed_since(groups, operator):
    kept, merged = groups[:2]
    change(merged, operator, owner="bob", muted_until=in_days(7))
    merge(operator, kept, merged)
    change(kept, operator, owner="carol", muted_until=(until := in_days(1)))

    unmerge(operator, merged)

    facts = get_facts()
    assert (facts[kept.pk]["owner"], facts[merged.pk]["owner"]) == ("carol", "bob")
    assert facts[kept.pk]["muted_until"] == facts[merged.pk]["muted_until"] == until


@pytest.mark.parametrize("recurring", [0, 1])
def test_regression_stays_with_the_error_that_recurred(groups, operator, recurring):
    for group in groups[:2]:
        change(group, operator, state="resolved")
    merge(operator, *groups[:2])
    fail(recurring, seconds=0)

    unmerge(operator, groups[1])

    assert get_facts()[groups[recurring].pk]["state"] == "regressed"
    assert get_facts()[groups[1 - recurring].pk]["state"] == "resolved"


def test_new_group_is_still_new_after_a_merge_with_an_old_one(groups, operator):
    FailureGroup.objects.filter(pk=groups[0].pk).update(state="new")
    merge(operator, *groups[:2])
    rollup.cleanup()

    unmerge(operator, groups[1])

    assert get_facts()[groups[0].pk]["state"] == "new"


@pytest.mark.parametrize("held", [0, 1])
def test_legal_hold_of_either_group_stays_on_both(groups, operator, held):
    LegalHold.objects.create(group_id=groups[held].pk, reason="Audit", placed_by="ann")

    merge(operator, *groups[:2])
    unmerge(operator, groups[1])

    assert sorted(LegalHold.objects.values_list("group_id", flat=True)) == sorted(group.pk for group in groups[:2])


def test_snapshot_does_not_copy_the_kept_groups_texts(groups, operator):
    change(groups[0], operator, ticket="customer 70011")

    merge(operator, *groups[:2])

    assert "70011" not in json.dumps(GroupAlias.objects.get(pk=groups[1].pk).snapshot)


@pytest.mark.django_db(transaction=True)
def test_unmerge_does_not_write_back_a_snapshot_that_is_being_erased(groups, operator):
    change(groups[2], operator, ticket="customer 70011")
    merge(operator, groups[0], groups[1])
    merge(operator, groups[0], groups[2])

    def erase():
        alias = GroupAlias.objects.select_for_update().get(pk=groups[2].pk)
        alias.snapshot["group"] = alias.snapshot["group"].replace("customer 70011", "customer [erased]")
        alias.save()

    run_in_lock_order(erase, lambda: unmerge(operator, groups[1]))

    assert "customer 70011" not in json.dumps(GroupAlias.objects.get().snapshot)


def test_group_that_version_0_8_left_in_another_snapshot_still_unmerges(groups, operator):
    first, second, third, fourth = groups
    merge(operator, second, first)
    merge(operator, third, second)
    stale = GroupAlias.objects.get(pk=second.pk).snapshot
    unmerge(operator, first)
    GroupAlias.objects.filter(pk=second.pk).update(snapshot=stale)
    merge(operator, first, third)
    merge(operator, fourth, first)

    unmerge(operator, first)

    assert set(get_facts()) == {first.pk, fourth.pk}


def test_groups_that_version_0_8_merged_still_unmerge(groups, operator):
    kept, merged = groups[:2]
    change(merged, operator, muted_until=in_days(7).replace(microsecond=0))
    before = get_facts()
    merged.refresh_from_db()
    fingerprints = list(merged.fingerprints.values_list("fingerprint", "version"))
    snapshot = {"group": serializers.serialize("json", [merged]), "fingerprints": fingerprints}
    merge(operator, kept, merged)
    GroupAlias.objects.filter(pk=merged.pk).update(snapshot=snapshot | {"notes": [], "aliases": []})

    unmerge(operator, merged)

    after = get_facts()
    assert after[kept.pk] == before[kept.pk]
    lost_precision = before[merged.pk].pop("first_seen_at") - after[merged.pk].pop("first_seen_at")
    assert lost_precision < timedelta(milliseconds=1)
    assert after[merged.pk] == before[merged.pk]


def act_on_letter(chance, user):
    """Apply a random action to a letter, and return its inverse."""
    letter = chance.choice(DeadLetter.objects.order_by("dead_lettered_at"))

    def apply(action, **values):
        change_letter(dead_letter_id=letter.pk, user=user, action=action, reason="Test", **values)

    action = chance.choice(["hold", "give_up", "assign"])
    if action == "assign":
        apply("assign", changes={"owner": chance.choice(["ann", "bob"])})
        return lambda: apply("assign", changes={"owner": letter.owner})
    if letter.recovery_status == RecoveryStatus.PERMANENTLY_FAILED or (
        action == "hold" and letter.recovery_status == RecoveryStatus.HELD
    ):
        return None
    apply(action)
    return lambda: apply("release" if action == "hold" else "reopen")


def act_on_group(chance, user):
    """Apply a random action to a group, and return its inverse."""
    groups = list(FailureGroup.objects.order_by("title"))
    group = chance.choice(groups)
    action = chance.choice(["merge", "merge", "mute", "assign", "hold"])
    if action == "merge":
        # A hold stays on both groups, so held groups are not merged.
        others = [other for other in groups if other != group and not other.is_held]
        if group.is_held or not others:
            return None
        merge(user, group, merged := chance.choice(others))
        return lambda: unmerge(user, merged)
    name, value = {
        "mute": ("muted_until", in_days(chance.randint(1, 9))),
        "assign": ("owner", chance.choice(["ann", "bob"])),
        "hold": ("operator_disposition", Disposition.HOLD_INDEFINITELY.value),
    }[action]
    change(group, user, **{name: value})
    return lambda: change(group, user, **{name: getattr(group, name)})


def get_state():
    rollup.roll_up()
    # A held letter that is given up and reopened is held for inspection, so the kind of its hold is not compared.
    letters = DeadLetter.objects.values_list("pk", "recovery_status", "owner")
    return get_facts(), set(letters)


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(12))
def test_random_actions_and_their_inverses_restore_the_state_and_the_counts(groups, operator, seed):
    chance = random.Random(seed)
    for number in range(4):
        fail(number, minutes=number + 1)
    history = []

    for _ in range(16):
        state = get_state()
        if undo := chance.choice([act_on_letter, act_on_group])(chance, operator):
            history.append((undo, state))
        assert recount.correct_counts() == 0

    for undo, state in reversed(history):
        undo()
        assert recount.correct_counts() == 0
        assert get_state() == state
