"""Replace outdated fingerprints, and find the predecessors of new ones, so that no letter escapes its group's triage.

A fingerprint is outdated if SQL computed it, or if its rules were revised. No policy recovers a letter while it waits
for either step; see `awaits_group` in `restrictions.sql`.
"""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F, OuterRef, Q, QuerySet, Subquery
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from deadletters.audit.log import Actor
from deadletters.contents.errors.fingerprints import CUSTOM_KEY, SQL_VERSION, VERSION, Fingerprint, compute_fingerprint
from deadletters.contents.payloads.secrets import LazySecrets
from deadletters.contents.subjects import holds
from deadletters.lifecycle.policies.decisions import apply_policies
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    FingerprintSource,
    GroupDelta,
    GroupFingerprint,
    Occurrence,
    RecoveryStatus,
)
from deadletters.models.letters import HAS_OUTDATED_FINGERPRINT, HAS_UNPARSED_ERROR
from deadletters.triage.groups import inheritance, regrouping, rollup, shared_holds
from deadletters.triage.groups.queries.lookup import FingerprintKey
from deadletters.triage.letters.backlogs import find_newest_work
from queues.db import fetch_all, uuid_array

BATCH_SIZE = 200
CHECK_BATCH_SIZE = 1_000
REFINGERPRINT_SECONDS = 15
CHECK_SECONDS = 5
PARSE_SECONDS = 3
UPGRADE_PERIOD = timedelta(days=30)
"""How long another failing line counts as a part of an upgraded group. New clients report some lines differently."""

_UNCHECKED_SQL = """
SELECT f.fingerprint FROM deadletters_group_fingerprints f
 WHERE (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version) AND num_nulls(f.site) = 1
"""
"""With IS NULL, the planner could use the index of sites, which has the whole backlog."""
# A letter that was inserted without a schedule does not get one. One with warnings may have lost it by waiting.
_AWAITING_ERROR_SQL = """
SELECT l.dead_letter_id FROM wh_dead_letters l, deadletters_evaluate_policy(deadletters_get_facts(l)) p
 WHERE l.dead_letter_id = ANY (%s::uuid[]) AND p.awaits_error
   AND (l.next_recovery_at IS NOT NULL OR deadletters_may_have_warnings(l))
"""


def update_groups() -> None:
    """Refingerprint, then roll up. A version 1 letter that arrives in between gets its group on the next call."""
    try:
        regroup_revised()
        refingerprint()
        parse_errors()
    finally:
        rollup.roll_up(min_version=SQL_VERSION + 1)
    if check_new_fingerprints() and GroupDelta.objects.exists():
        rollup.roll_up(min_version=SQL_VERSION + 1)


def has_ungrouped_letters() -> bool:
    """Return True if `update_groups` has yet to put some open letters into their groups."""
    unchecked = DeadLetter.objects.filter(error_fingerprint_version=SQL_VERSION, fingerprint_checked_at=None)
    return GroupDelta.objects.filter(recovery_status=RecoveryStatus.PENDING, n__gt=0).exists() or unchecked.exists()


def refingerprint(limit: int = 50_000) -> int:
    """Process about `limit` letters in batches and return the number updated. Locked letters wait for the next call.

    No further letter is started after `REFINGERPRINT_SECONDS`, because masking a hostile error is slow.
    """
    deadline = time.monotonic() + REFINGERPRINT_SECONDS
    outdated = _select_errors().filter(HAS_OUTDATED_FINGERPRINT)
    outdated = outdated.order_by("error_fingerprint_version", "error_fingerprint")
    if not outdated.exists():
        return 0
    updated = 0
    skipped: set[UUID] = set()
    samples = outdated.filter(pk__in=FailureGroup.objects.values("sample_letter_id"))
    for pending in (samples, outdated):
        while updated + len(skipped) < limit and (letters := list(pending.exclude(pk__in=skipped)[:BATCH_SIZE])):
            moves: defaultdict[tuple[Any, str], list[DeadLetter]] = defaultdict(list)
            fingerprints = {}
            for letter, fingerprint in _compute_fingerprints(letters, deadline):
                old_key = (letter.error_fingerprint, letter.error_fingerprint_version)
                moves[old_key, fingerprint.value].append(letter)
                fingerprints[fingerprint.value] = fingerprint
            for (old_key, value), batch in moves.items():
                moved = _move_letters(batch, old_key, fingerprints[value])
                skipped |= {letter.pk for letter in batch}.difference(moved)
                updated += len(moved)
                if time.monotonic() >= deadline:
                    return updated
    return updated


def parse_errors(letter_ids: Sequence[UUID] | None = None) -> None:
    """Store the error class and code of letters that have none yet, for up to `PARSE_SECONDS`.

    Without `letter_ids`, closed letters are left out, because no policy applies to them.
    """
    deadline = time.monotonic() + PARSE_SECONDS
    condition = HAS_UNPARSED_ERROR if letter_ids is None else Q(pk__in=letter_ids, error_class=None)
    unparsed = _select_errors().filter(condition).order_by("-dead_lettered_at")
    skipped: set[UUID] = set()
    while letters := list(unparsed.exclude(pk__in=skipped)[:BATCH_SIZE]):
        skipped |= _store_errors(dict(_compute_fingerprints(letters, deadline)))
        if time.monotonic() >= deadline:
            return


@transaction.atomic
def _store_errors(fingerprints: Mapping[DeadLetter, Fingerprint]) -> set[UUID]:
    """Save parsed errors, and apply the policies that waited. Return the letters that were locked or had changed."""
    letter_ids = {letter.pk for letter in fingerprints}
    locked = DeadLetter.objects.filter(pk__in=letter_ids).select_for_update(skip_locked=True)
    locked_texts = dict(locked.values_list("pk", "error_text"))
    waiting = [row.dead_letter_id for row in fetch_all(_AWAITING_ERROR_SQL, [uuid_array(list(locked_texts))])]
    by_error: defaultdict[tuple[str, str], list[UUID]] = defaultdict(list)
    for letter, fingerprint in fingerprints.items():
        is_locked_and_unchanged = (letter.pk, letter.error_text) in locked_texts.items()
        if is_locked_and_unchanged:
            by_error[fingerprint.error_class, fingerprint.error_code].append(letter.pk)
    for (error_class, error_code), ids in by_error.items():
        DeadLetter.objects.filter(pk__in=ids).update(error_class=error_class, error_code=error_code)
    apply_policies(waiting)
    return letter_ids.difference(*by_error.values())


def select_unchecked() -> QuerySet[Any]:
    """Return the ID of a letter for each fingerprint that `check_new_fingerprints` has yet to see."""
    letters = DeadLetter.objects.filter(error_fingerprint=OuterRef("fingerprint"), error_fingerprint_version=VERSION)
    rows = GroupFingerprint.objects.filter(version=VERSION, site=None)
    newest = Subquery(letters.order_by("-dead_lettered_at", "-pk").values("pk")[:1])
    return rows.annotate(letter_id=newest).filter(letter_id__isnull=False).values_list("letter_id", flat=True)


def check_new_fingerprints() -> int:
    """Give new groups the triage of their predecessors, and return the number of fingerprints that were waiting."""
    deadline = time.monotonic() + CHECK_SECONDS
    letter_ids = list(select_unchecked()[:CHECK_BATCH_SIZE])
    upgraded_at = Subquery(FailureGroup.objects.filter(upgraded_at__isnull=False).values("upgraded_at")[:1])
    backlog = DeadLetter.objects.filter(HAS_OUTDATED_FINGERPRINT, dead_lettered_at__lt=upgraded_at)
    if not letter_ids or backlog.exists() or select_revised().exists():  # Those may lead to a predecessor.
        return 0
    newest_ids = []
    if len(letter_ids) == CHECK_BATCH_SIZE:  # Policies wait for the check.
        newest_ids = list(select_unchecked().filter(fingerprint__in=find_newest_work(_UNCHECKED_SQL, BATCH_SIZE)))
    letters = _select_errors().filter(pk__in=[*newest_ids, *letter_ids], error_fingerprint_version=VERSION)
    in_order = sorted(letters, key=lambda letter: (letter.pk not in newest_ids, letter.dead_lettered_at))
    for letter, fingerprint in _compute_fingerprints(in_order, deadline):
        # The stored value differs if the masking rules have changed.
        _check_fingerprint(letter, replace(fingerprint, value=letter.error_fingerprint))
    return len(letter_ids)


def select_revised() -> QuerySet[GroupFingerprint]:
    """Return the fingerprints that wait for `regroup_revised`."""
    return GroupFingerprint.objects.filter(is_revised=True)


def regroup_revised() -> None:
    """Move the letters of revised fingerprints, for about `REFINGERPRINT_SECONDS`. Locked ones wait for the next call.

    A fingerprint is finished when a whole batch of its letters keeps its value. Until a letter is moved, the triage of
    its old group applies.
    """
    deadline = time.monotonic() + REFINGERPRINT_SECONDS
    for row in select_revised().select_related("group")[:BATCH_SIZE]:
        _regroup_letters(row, deadline)


def _regroup_letters(row: GroupFingerprint, deadline: float) -> None:
    """Move the letters of one revised fingerprint in batches, until a batch moves none or the time is up."""
    remaining = _select_errors().filter(error_fingerprint=row.fingerprint, error_fingerprint_version=row.version)
    sample = list(remaining.filter(pk__in=[row.group.sample_letter_id]))  # Its error keeps the group's URL.
    while time.monotonic() < deadline:
        moves: defaultdict[str, list[DeadLetter]] = defaultdict(list)
        fingerprints = {}
        letters = [*sample, *remaining.order_by("-dead_lettered_at")[:BATCH_SIZE]]
        for letter, fingerprint in _compute_fingerprints(letters, deadline):
            if fingerprint.value != row.fingerprint:
                moves[fingerprint.value].append(letter)
                fingerprints[fingerprint.value] = fingerprint
        if not moves:
            select_revised().filter(pk=row.pk).update(is_revised=False)
        moved_count = sum(len(_move_letters(batch, row.pk, fingerprints[value])) for value, batch in moves.items())
        if not moved_count:
            break
        sample = []


def _select_errors() -> QuerySet[Any]:
    return DeadLetter.objects.annotate(custom_key=KT(f"failure_detail__detail__{CUSTOM_KEY}")).only(
        "error_text", "error_fingerprint", "error_fingerprint_version", "message_type", "cause", "failure_reason",
        "occurrence_count", "source_table", "dead_lettered_at",
    )  # fmt: skip


def _compute_fingerprints(letters: Sequence[Any], deadline: float) -> Iterator[tuple[Any, Fingerprint]]:
    secrets = LazySecrets([letter.pk for letter in letters])
    for letter in letters:
        fingerprint = compute_fingerprint(
            letter.error_text,
            cause=letter.cause or "",
            reason=letter.failure_reason,
            message_type=letter.message_type,
            custom_key=letter.custom_key,
            hide=partial(secrets.hide, letter.pk),
        )
        yield letter, fingerprint
        if time.monotonic() >= deadline:
            return


@transaction.atomic
def _move_letters(letters: Sequence[DeadLetter], old_key: FingerprintKey, new: Fingerprint) -> list[UUID]:
    """Move letters from one outdated fingerprint to a new one, and return the IDs of those that were moved."""
    regrouping.lock_grouping()
    source = inheritance.lock_group(old_key)
    target = inheritance.inherit(source, old_key, new, letters[0]) if source else None

    # Skip a letter that has been dead-lettered again since it was read: it has a different error text.
    counts_when_read = {letter.pk: letter.occurrence_count for letter in letters}
    old_value, old_version = old_key
    old_letters = DeadLetter.objects.filter(error_fingerprint=old_value, error_fingerprint_version=old_version)
    locked = old_letters.filter(pk__in=counts_when_read).select_for_update(skip_locked=True)
    letter_ids = [pk for pk, count in locked.values_list("pk", "occurrence_count") if count == counts_when_read[pk]]
    moved = DeadLetter.objects.filter(pk__in=letter_ids)
    new_fields = {"error_fingerprint": new.value, "error_fingerprint_version": new.version}
    moved.update(**new_fields, fingerprint_checked_at=Now())
    latest_occurrences = Occurrence.objects.filter(
        dead_letter__in=letter_ids, number=F("dead_letter__occurrence_count")
    )
    latest_occurrences.update(**new_fields)

    if source and target:
        _copy_source_history(letters, old_key, new)
        if target.held_at and target != source:
            regrouping.transfer_letter_holds(moved.filter(held_by_group=source.pk), target)
        if not old_letters.order_by("-dead_lettered_at").values("pk")[:1]:  # Unordered, this can scan the table.
            _retire_fingerprint(source, old_key, successor=target)

    # The policies have waited for the letters' group. A letter that was inserted without a schedule does not get one.
    if not GroupFingerprint.objects.filter(pk=(new.value, new.version), group__held_at__isnull=False).exists():
        moved = moved.exclude(next_recovery_at=None)
    apply_policies(list(moved.values_list("pk", flat=True)), reschedule=False)
    return letter_ids


def _copy_source_history(letters: Sequence[DeadLetter], old_key: FingerprintKey, new: Fingerprint) -> None:
    """Keep the error from looking new to the sources of these letters."""
    old_value, old_version = old_key
    failed_at = {letter.source_table: letter.dead_lettered_at for letter in letters}
    for old in FingerprintSource.objects.filter(source_table__in=failed_at, fingerprint=old_value, version=old_version):
        key = {"source_table": old.source_table, "fingerprint": new.value, "version": new.version}
        seen = dict.fromkeys(("first_seen_at", "last_seen_at"), failed_at[old.source_table])
        FingerprintSource.objects.get_or_create(**key, defaults=seen)
        FingerprintSource.objects.filter(**key, created_at__gt=old.created_at).update(created_at=old.created_at)


def _retire_fingerprint(group: FailureGroup, key: FingerprintKey, *, successor: FailureGroup) -> None:
    """Replace a group whose letters have all joined other groups with an alias of `successor`.

    A version 1 fingerprint is detached, so that unrelated errors which share it do not enter the group. The others
    stay, for earlier failures, runs, archives and links.
    """
    fingerprint, version = key
    if version == SQL_VERSION:
        if holds.protects_occurrences(fingerprint):
            return
        group.fingerprints.filter(pk=key).delete()
    others = group.fingerprints.exclude(pk=key)
    if version == VERSION:  # Those of earlier versions were retired when this one replaced them.
        others = others.filter(version=VERSION)
    if others.exists() or (group.is_held and not successor.is_held):
        regrouping.save_regrouped(group)
    else:
        inheritance.replace_group(group, successor)


@transaction.atomic
def _check_fingerprint(letter: DeadLetter, new: Fingerprint) -> None:
    """Store the site of a new fingerprint, and give its group the triage of its predecessors."""
    regrouping.lock_grouping()
    unchecked = GroupFingerprint.objects.filter(pk=(new.value, new.version), site=None)
    group = inheritance.lock_group((new.value, new.version))
    if not group or not unchecked.exists():
        return
    old_key = _find_upgraded(new)
    source = inheritance.lock_group(old_key) if old_key else None
    if old_key and source:
        was_held = group.is_held
        group = inheritance.inherit(source, old_key, new, letter)
        _copy_source_history([letter], old_key, new)
        if source.is_held and group != source and not was_held:
            group.held_with = source.held_with or [source.pk]
            group.save(update_fields=["held_with"])
    unchecked.update(site=new.site)
    # Siblings that are not held are locked too, so that a concurrent hold either is seen here or sees this group.
    at_site = GroupFingerprint.objects.filter(site=new.site).exclude(group=group).values("group")
    for sibling in FailureGroup.objects.filter(pk__in=at_site).order_by("pk").select_for_update(no_key=True):
        if sibling.is_held:
            shared_holds.hold_with(group, sibling, Actor(name="grouping"))


def _find_upgraded(new: Fingerprint) -> FingerprintKey | None:
    """Return a fingerprint of the upgraded group of which a new failure is a part, if there is one."""
    at_site = GroupFingerprint.objects.filter(site=new.site, group__upgraded_at__gt=Now() - UPGRADE_PERIOD)
    return at_site.order_by("-group__last_seen_at").values_list("fingerprint", "version").first()
