"""Refingerprinting, merging and unmerging move letters between groups without losing triage."""

from contextlib import suppress
from datetime import timedelta

import pytest
from django.core.exceptions import PermissionDenied, ValidationError
from django.utils import timezone

from deadletters import periodic_work
from deadletters.base.exceptions import StaleChange
from deadletters.contents.errors.fingerprints import VERSION
from deadletters.groups import merging, refingerprint, rollup
from deadletters.groups.merging import merge_groups, unmerge_group
from deadletters.groups.queries import lookup
from deadletters.groups.services import change_group
from deadletters.letters.queries import timeline
from deadletters.letters.services import change_letter
from deadletters.lifecycle import policy_updates
from deadletters.lifecycle.decisions import decide
from deadletters.models import DeadLetter, Disposition, FailureGroup, LegalHold, Occurrence, OperatorAction
from deadletters.recovery.queries.runs import list_group_runs
from queues import attributed, handles, send
from queues.masking.text import MASK
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.factories import create_letter, create_run, create_user
from tests.support.grouping import get_letter_group
from tests.support.locking import run_concurrently
from tests.support.rows import move_with_sql

pytestmark = pytest.mark.django_db

# These errors share one version 1 fingerprint.
ERRORS = ["Failed to charge the card", "Failed to connect to the database", "Failed to parse the address"]


@pytest.fixture
def groups():
    letters = [create_letter(error=error) for error in ERRORS]
    refingerprint.update_groups()
    return [get_letter_group(letter) for letter in letters]


def set_hold(group, user, *, held):
    disposition = Disposition.HOLD_INDEFINITELY if held else Disposition.NONE
    change_group(group_id=group.pk, user=user, changes={"operator_disposition": disposition.value})
    policy_updates.process_updates(seconds=AMPLE_SECONDS)


def get_held_errors():
    letters = DeadLetter.objects.filter(operator_disposition=Disposition.HOLD_INDEFINITELY)
    return sorted(letters.values_list("error_text", flat=True))


def get_notes(group):
    return sorted(group.notes.values_list("text", flat=True))


def purge_all(sql):
    sql("SELECT deadletters_purge(ARRAY(SELECT dead_letter_id FROM wh_dead_letters))")


@pytest.mark.parametrize(
    ("errors", "sizes"),
    [
        (ERRORS, [1, 1, 1]),
        (["the bank is down", "attempts=12 > max=10"], [1, 1]),
        (["no route to db-a.internal for user ann", "no route to cache.internal for user bob"], [2]),
        (["TypeError: x\n    at /app/a.js:10:5", "TypeError: x\n    at /app/a.js:11:5"], [2]),
    ],
)
def test_letters_moved_by_sql_are_grouped_by_current_rules(errors, sizes):
    for error in errors:
        move_with_sql(send("test.Any", {}).message_id, error=error)

    periodic_work.roll_up_counts()

    assert [group.letters for group in FailureGroup.objects.all()] == sizes
    assert {occurrence.error_fingerprint_version for occurrence in Occurrence.objects.all()} == {VERSION}
    assert refingerprint.refingerprint() == 0


def test_refingerprinting_that_is_out_of_time_continues_in_the_next_call(monkeypatch):
    for error in ERRORS:
        create_letter(error=error)

    monkeypatch.setattr(refingerprint, "REFINGERPRINT_SECONDS", 0)

    assert [refingerprint.refingerprint() for _ in range(4)] == [1, 1, 1, 0]


def test_handler_fingerprint_overrides_the_error(handlers):
    @handles("test.Charge", max_attempts=1)
    def charge(message):
        with attributed(error_fingerprint=["bank", message.payload["bank"]]):
            raise TimeoutError if message.payload["slow"] else KeyError

    for bank, slow in [("north", True), ("north", False), ("south", True)]:
        send("test.Charge", {"bank": bank, "slow": slow})
    drain()
    create_letter(failure_detail={"detail": {"error_fingerprint": ["bank", "north"]}})
    refingerprint.update_groups()

    assert sorted(group.letters for group in FailureGroup.objects.all()) == [1, 3]


def test_group_stores_masked_sample_message():
    create_letter(error="LoginError: order 17 failed with password=hunter2")
    refingerprint.update_groups()

    assert FailureGroup.objects.get().sample_message == f"order 17 failed with password={MASK}"


@pytest.mark.parametrize("batch_size", [1, 200])
def test_split_keeps_notes_holds_and_links(operator, sql, monkeypatch, batch_size):
    monkeypatch.setattr(refingerprint, "BATCH_SIZE", batch_size)
    letters = [create_letter(error=error) for error in ERRORS * 2]
    rollup.roll_up()
    original = FailureGroup.objects.get()
    original.notes.create(text="Investigating", author="ann")
    LegalHold.objects.create(group_id=original.pk, reason="Audit", placed_by="ann")
    change_group(group_id=original.pk, user=operator, changes={"ticket": "OPS-1"})
    set_hold(original, operator, held=True)

    refingerprint.update_groups()
    purge_all(sql)

    groups = FailureGroup.objects.order_by("title")
    assert original in groups
    assert [(group.title, group.letters, group.ticket, get_notes(group)) for group in groups] == [
        (error, 2, "OPS-1", ["Investigating"]) for error in ERRORS
    ]
    set_hold(get_letter_group(letters[0]), operator, held=False)
    assert get_held_errors() == sorted(ERRORS[1:] * 2)


def test_groups_with_the_same_new_fingerprint_are_combined(operator):
    letters = [create_letter(error=f"TypeError: x\n    at /app/a.js:{line}:5") for line in (10, 11)]
    rollup.roll_up()
    first, second = map(get_letter_group, letters)
    first.notes.create(text="a", author="ann")
    second.notes.create(text="b", author="ann")
    set_hold(second, operator, held=True)

    refingerprint.update_groups()

    group = FailureGroup.objects.get()
    assert lookup.get_group(first.pk) == lookup.get_group(second.pk) == group
    assert (group.letters, get_notes(group), len(get_held_errors())) == (2, ["a", "b"], 2)


def test_later_unrelated_error_inherits_nothing(operator):
    create_letter(error=ERRORS[0])
    rollup.roll_up()
    set_hold(FailureGroup.objects.get(), operator, held=True)
    refingerprint.update_groups()

    for error in ERRORS:
        create_letter(error=error)
    refingerprint.update_groups()

    assert get_held_errors() == [ERRORS[0]] * 2


def test_merge_combines_letters_notes_and_links(operator, groups):
    target, source, _ = groups
    source.notes.create(text="Known", author="ann")
    change_group(group_id=source.pk, user=operator, changes={"ticket": "OPS-1"})
    change_group(group_id=target.pk, user=operator, changes={"state": "resolved"})

    merged = merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator, reason="Same outage")

    assert (merged.letters, merged.ticket, merged.state, get_notes(merged)) == (2, "OPS-1", "ongoing", ["Known"])
    assert lookup.get_group(source.pk) == target
    entry = OperatorAction.objects.get(action="merge_groups")
    assert (entry.group_id, entry.after["groups"], entry.reason) == (target.pk, [str(source.pk)], "Same outage")


def test_combined_group_shows_history_of_merged_group(operator, groups):
    target, source, _ = groups
    run = create_run(group_id=source.pk)
    change_group(group_id=source.pk, user=operator, changes={"owner": "olga"}, reason="On call")

    merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator, reason="Same outage")

    assert [row.run for row in list_group_runs(target.pk)] == [run]
    events = timeline.for_group(lookup.list_ids(lookup.get_group(target.pk))).events
    assert [event.text for event in events] == ["Same outage", "On call"]


def test_unmerge_restores_group_with_later_letters(operator, groups):
    target, source, _ = groups
    source.notes.create(text="Before", author="ann")
    change_group(group_id=source.pk, user=operator, changes={"owner": "olga", "state": "resolved"})
    merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator)
    target.notes.create(text="After", author="ann")
    later = create_letter(error=ERRORS[1], dead_lettered_at=timezone.now())
    refingerprint.update_groups()
    assert get_letter_group(later) == target

    restored = unmerge_group(group_id=source.pk, user=operator)

    target.refresh_from_db()
    assert get_letter_group(later) == restored == source
    assert (restored.letters, restored.owner, restored.state) == (2, "olga", "regressed")
    assert (target.letters, get_notes(target), get_notes(restored)) == (1, ["After"], ["Before"])
    assert OperatorAction.objects.get(action="unmerge_group").after == {"group": str(source.pk), "owner": None}


def test_merge_and_unmerge_release_no_hold(operator, groups):
    target, source, _ = groups
    set_hold(source, operator, held=True)

    merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator)
    assert get_held_errors() == ERRORS[:2]
    unmerge_group(group_id=source.pk, user=operator)
    assert get_held_errors() == ERRORS[:2]
    set_hold(target, operator, held=False)
    assert get_held_errors() == [ERRORS[1]]


def test_legal_hold_on_combined_group_survives_unmerge(operator, groups, sql):
    target, source, _ = groups
    merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator)
    LegalHold.objects.create(group_id=target.pk, reason="Audit", placed_by="ann")

    unmerge_group(group_id=source.pk, user=operator)
    purge_all(sql)

    assert sorted(DeadLetter.objects.values_list("error_text", flat=True)) == ERRORS[:2]


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_nested_merges_can_be_undone_in_any_order(operator, groups, order):
    merge_groups(target_id=groups[1].pk, merged_ids=[groups[0].pk], user=operator)
    merge_groups(target_id=groups[2].pk, merged_ids=[groups[1].pk], user=operator)
    assert lookup.get_group(groups[0].pk) == groups[2]

    for index in order:
        unmerge_group(group_id=groups[index].pk, user=operator)

    assert [get_letter_group(letter) for letter in DeadLetter.objects.order_by("error_text")] == groups


def test_merge_survives_refingerprinting(operator):
    letters = [create_letter(error=error) for error in ("KeyError: a", "OSError: b")]
    rollup.roll_up()
    target, source = map(get_letter_group, letters)
    merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator)

    refingerprint.update_groups()
    assert FailureGroup.objects.get().letters == 2
    unmerge_group(group_id=source.pk, user=operator)

    assert [get_letter_group(letter) for letter in letters] == [target, source]


def test_merge_and_unmerge_check_permission_and_version(operator, groups):
    target, source, merged = groups
    merge_groups(target_id=target.pk, merged_ids=[merged.pk], user=operator)
    viewer = create_user("vera", "Viewers")

    with pytest.raises(PermissionDenied):
        merge_groups(target_id=target.pk, merged_ids=[source.pk], user=viewer)
    with pytest.raises(PermissionDenied):
        unmerge_group(group_id=merged.pk, user=viewer)
    with pytest.raises(StaleChange):
        merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator, row_versions={target.pk: 1})
    with pytest.raises(StaleChange):
        unmerge_group(group_id=merged.pk, user=operator, row_version=1)


@pytest.mark.parametrize(("count", "code"), [(1, "too_few_groups"), (3, "too_many_fingerprints")])
def test_merge_size_is_validated(operator, groups, monkeypatch, count, code):
    monkeypatch.setattr(merging, "MAX_FINGERPRINTS", 2)

    with pytest.raises(ValidationError) as error:
        merge_groups(target_id=groups[0].pk, merged_ids=[group.pk for group in groups[:count]], user=operator)

    assert error.value.code == code


@pytest.mark.django_db(transaction=True)
def test_only_one_of_two_opposite_merges_succeeds(operator, groups):
    def merge(target, source):
        with suppress(FailureGroup.DoesNotExist):
            merge_groups(target_id=target.pk, merged_ids=[source.pk], user=operator)

    run_concurrently(lambda: merge(groups[0], groups[1]), lambda: merge(groups[1], groups[0]), rollup.roll_up)

    assert sorted(group.letters for group in FailureGroup.objects.all()) == [1, 2]
    assert OperatorAction.objects.filter(action="merge_groups").count() == 1


@pytest.mark.parametrize("target", [0, 1], ids=["into the held group", "into the other group"])
def test_merge_holds_a_letter_that_was_released_from_another_hold(groups, operator, target):
    set_hold(groups[0], operator, held=True)
    letter = DeadLetter.objects.get(error_text=ERRORS[1])
    for action in ("hold", "release"):
        change_letter(dead_letter_id=letter.pk, user=operator, action=action)

    merge_groups(target_id=groups[target].pk, merged_ids=[groups[1 - target].pk], user=operator)

    assert get_held_errors() == sorted(ERRORS[:2])


def get_decisions(errors):
    ids = list(DeadLetter.objects.filter(error_text__in=errors).values_list("pk", flat=True))
    return {row.decision for row in decide(ids, now=timezone.now()).values()}


@pytest.mark.parametrize("muted", [0, 1], ids=["target", "source"])
def test_mute_covers_the_merged_group_and_returns_to_its_own(groups, operator, muted):
    until = timezone.now() + timedelta(days=7)
    change_group(group_id=groups[muted].pk, user=operator, changes={"muted_until": until})

    merged = merge_groups(target_id=groups[0].pk, merged_ids=[groups[1].pk, groups[2].pk], user=operator)

    assert merged.muted_until == until
    assert unmerge_group(group_id=groups[2].pk, user=operator).muted_until is None
    assert FailureGroup.objects.get(pk=merged.pk).muted_until == until
    unmerge_group(group_id=groups[1].pk, user=operator)
    assert dict(FailureGroup.objects.exclude(muted_until=None).values_list("pk", "muted_until")) == {
        groups[muted].pk: until
    }


def test_merge_keeps_the_later_mute(groups, operator):
    times = [timezone.now() + timedelta(days=days) for days in (1, 3, 2)]
    for group, time in zip(groups, times, strict=True):
        change_group(group_id=group.pk, user=operator, changes={"muted_until": time})

    merged = merge_groups(target_id=groups[0].pk, merged_ids=[groups[1].pk, groups[2].pk], user=operator)

    assert merged.muted_until == max(times)
