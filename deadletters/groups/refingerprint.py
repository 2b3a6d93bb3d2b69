"""Keep letters in the right groups when their fingerprints change, so that no letter escapes a hold or other triage.

`update_groups` is the entry point. Besides the roll-up, which creates groups and counts their letters, it runs three
steps. Each step has a time limit, and the next call continues the work.

1. `refingerprint` replaces *outdated* fingerprints with final ones, of the version `VERSION`. A letter that is inserted
   with plain SQL gets only a rough fingerprint, usually of the version `SQL_VERSION`. After a change of the rules, all
   stored letters have a fingerprint of the `RETIRED_VERSIONS`.
2. `parse_errors` stores the error class and code, by which policies select letters.
3. `check_new_fingerprints` looks for older groups of the same error, and passes their triage on to each new group. It
   finds them by the fingerprint's site. This step also stores the site, so a fingerprint without a site is *unchecked*.

`inheritance` chooses the group that a new fingerprint gets. While a letter may still inherit a group's hold, no policy
recovers it (see `awaits_group` in `restrictions.sql`).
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
from django.db.models import Exists, F, OuterRef, Q, QuerySet, Subquery
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from deadletters.audit.log import Actor
from deadletters.contents.errors.fingerprints import CUSTOM_KEY, SQL_VERSION, VERSION, Fingerprint, compute_fingerprint
from deadletters.contents.payloads.secrets import LazySecrets
from deadletters.groups import inheritance, regrouping, rollup, shared_holds
from deadletters.groups.queries.lookup import FingerprintKey
from deadletters.letters.backlogs import find_newest_work
from deadletters.lifecycle.decisions import apply_policies
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    FingerprintSource,
    GroupDelta,
    GroupFingerprint,
    Occurrence,
    RecoveryStatus,
)
from deadletters.models.letters import HAS_OUTDATED_FINGERPRINT, HAS_UNPARSED_ERROR, RETIRED_VERSIONS
from deadletters.subjects import holds
from queues.db import fetch_all, fetch_value, uuid_array

BATCH_SIZE = 200
CHECK_BATCH_SIZE = 1_000
REFINGERPRINT_SECONDS = 15
CHECK_SECONDS = 5
PARSE_SECONDS = 3
INHERITANCE_PERIOD = timedelta(days=30)
"""For this long after a retired fingerprint's last failure, new fingerprints at its site inherit its triage."""

_UNCHECKED_SQL = """
SELECT f.fingerprint FROM deadletters_group_fingerprints f
 WHERE (f.fingerprint, f.version) = (l.error_fingerprint, l.error_fingerprint_version) AND num_nulls(f.site) = 1
"""
"""Selects the fingerprint of the letter `l` if it has no site yet, which means that it has not been checked.

`num_nulls(f.site) = 1` means `f.site IS NULL`. With a plain IS NULL, the planner could choose the index on `site`, and
scan all unchecked fingerprints.
"""
# Selects the letters to schedule once their error has been parsed. `awaits_error` means that a letter's policy is not
# known yet, because some policy selects by error class or code.
#
# A letter that was inserted without a `next_recovery_at` must stay unscheduled, so it is left out. But a letter that
# may have a recovery warning is included, because its `next_recovery_at` may have been cleared while it waited.
_AWAITING_ERROR_SQL = """
SELECT l.dead_letter_id FROM wh_dead_letters l, deadletters_evaluate_policy(deadletters_get_facts(l)) p
 WHERE l.dead_letter_id = ANY (%s::uuid[]) AND p.awaits_error
   AND (l.next_recovery_at IS NOT NULL OR deadletters_may_have_warnings(l))
"""


def update_groups() -> None:
    """Bring the fingerprints of letters up to date, and then update the groups and their counts.

    A letter that is inserted with plain SQL gets a rough fingerprint (`SQL_VERSION`), which this function replaces. If
    such a letter arrives during this call, it gets its final fingerprint and its group on the next call.
    """
    try:
        refingerprint()
        parse_errors()
    finally:
        # Create no groups for rough fingerprints, which are about to be replaced.
        rollup.roll_up(min_version=SQL_VERSION + 1)
    # The check can insert deltas (see `inheritance.queue_regression_check`), so roll up again.
    if check_new_fingerprints() and GroupDelta.objects.exists():
        rollup.roll_up(min_version=SQL_VERSION + 1)


def has_ungrouped_letters() -> bool:
    """Return True if `update_groups` has yet to put some open letters into their groups."""
    # A letter is ungrouped if it still has its rough fingerprint, or if the roll-up has yet to apply the delta that
    # counts it as open (`PENDING`).
    unchecked = DeadLetter.objects.filter(error_fingerprint_version=SQL_VERSION, fingerprint_checked_at=None)
    return GroupDelta.objects.filter(recovery_status=RecoveryStatus.PENDING, n__gt=0).exists() or unchecked.exists()


def refingerprint(limit: int = 50_000) -> int:
    """Replace the outdated fingerprints of about `limit` letters, and return the number of letters that were updated.

    Locked letters are left for the next call. The function also stops after about `REFINGERPRINT_SECONDS`, because an
    error text can be crafted to be slow to mask.
    """
    deadline = time.monotonic() + REFINGERPRINT_SECONDS
    outdated = _select_errors().filter(HAS_OUTDATED_FINGERPRINT)
    outdated = outdated.order_by("error_fingerprint_version", "error_fingerprint")
    if not outdated.exists():
        return 0
    updated = 0
    skipped: set[UUID] = set()
    # The letters of one old fingerprint can get several new fingerprints, and the first of these takes over the old
    # group. So move each group's sample letter first. The group's URL then stays with the error that its page shows.
    samples = outdated.filter(pk__in=FailureGroup.objects.values("sample_letter_id"))
    for pending in (samples, outdated):
        while updated + len(skipped) < limit and (letters := list(pending.exclude(pk__in=skipped)[:BATCH_SIZE])):
            # Letters with the same old fingerprint and the same new fingerprint are moved together.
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
    """Parse the error text of letters, and store each letter's error class and code. Stops after `PARSE_SECONDS`.

    Letters that already have an error class are skipped.

    Args:
        letter_ids: The letters to parse. None means all open and held letters.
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
    """Save each letter's error class and code, and apply the policies that were waiting for these values.

    Returns:
        The IDs of the letters that were skipped, because they were locked or their error text has changed.
    """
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
    """Return the ID of the newest letter of each fingerprint that `check_new_fingerprints` has not checked yet."""
    letters = DeadLetter.objects.filter(error_fingerprint=OuterRef("fingerprint"), error_fingerprint_version=VERSION)
    rows = GroupFingerprint.objects.filter(version=VERSION, site=None)
    newest = Subquery(letters.order_by("-dead_lettered_at", "-pk").values("pk")[:1])
    return rows.annotate(letter_id=newest).filter(letter_id__isnull=False).values_list("letter_id", flat=True)


def check_new_fingerprints() -> int:
    """Let the groups of new fingerprints inherit triage from older groups of the same error, for one batch.

    Returns:
        The number of unchecked fingerprints that were found, up to `CHECK_BATCH_SIZE`, or 0 if the check is postponed.
    """
    deadline = time.monotonic() + CHECK_SECONDS
    letter_ids = list(select_unchecked()[:CHECK_BATCH_SIZE])
    # Postpone the check while letters with retired fingerprints have yet to be moved. Moving them may reveal the group
    # from which a new fingerprint should inherit.
    if not letter_ids or fetch_value("SELECT deadletters_is_regrouping()"):
        return 0
    newest_ids = []
    # Automatic recovery waits for this check. If the batch is full, check each source's newest letters first, so that
    # one busy source does not delay the others.
    if len(letter_ids) == CHECK_BATCH_SIZE:
        newest_ids = list(select_unchecked().filter(fingerprint__in=find_newest_work(_UNCHECKED_SQL, BATCH_SIZE)))
    letters = _select_errors().filter(pk__in=[*newest_ids, *letter_ids], error_fingerprint_version=VERSION)
    in_order = sorted(letters, key=lambda letter: (letter.pk not in newest_ids, letter.dead_lettered_at))
    for letter, fingerprint in _compute_fingerprints(in_order, deadline):
        # The fingerprint is computed only to get its site. Keep the letter's stored hash, because the computed hash
        # differs from it if the masking rules have changed.
        _check_fingerprint(letter, replace(fingerprint, value=letter.error_fingerprint))
    return len(letter_ids)


def _select_errors() -> QuerySet[Any]:
    """Return all letters, loading only the fields that are needed to compute a fingerprint and move the letter."""
    # `custom_key` is an optional value with which a handler chooses the group of its failure.
    return DeadLetter.objects.annotate(custom_key=KT(f"failure_detail__detail__{CUSTOM_KEY}")).only(
        "error_text", "error_fingerprint", "error_fingerprint_version", "message_type", "cause", "failure_reason",
        "occurrence_count", "source_table", "dead_lettered_at",
    )  # fmt: skip


def _compute_fingerprints(letters: Sequence[Any], deadline: float) -> Iterator[tuple[Any, Fingerprint]]:
    """Yield each letter from `_select_errors` with its new fingerprint, until the `time.monotonic` deadline passes."""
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
    """Move letters from the fingerprint `old_key` to `new`, and return the IDs of those that were moved.

    If `old_key` has a group, the group of `new` inherits its triage. Locked letters are skipped.
    """
    regrouping.lock_grouping()
    old_group = inheritance.lock_group(old_key)
    target = inheritance.inherit(old_group, old_key, new, letters[0]) if old_group else None

    # Skip a letter whose `occurrence_count` has changed since it was read. That letter has been dead-lettered again, so
    # `new` may not match its error text.
    counts_when_read = {letter.pk: letter.occurrence_count for letter in letters}
    old_value, old_version = old_key
    old_letters = DeadLetter.objects.filter(error_fingerprint=old_value, error_fingerprint_version=old_version)
    locked = old_letters.filter(pk__in=counts_when_read).select_for_update(skip_locked=True)
    letter_ids = [pk for pk, count in locked.values_list("pk", "occurrence_count") if count == counts_when_read[pk]]
    moved = DeadLetter.objects.filter(pk__in=letter_ids)
    new_fields = {"error_fingerprint": new.value, "error_fingerprint_version": new.version}
    moved.update(**new_fields, fingerprint_checked_at=Now())
    # `new` was computed from the letter's latest occurrence, so update only that one.
    latest_occurrences = Occurrence.objects.filter(
        dead_letter__in=letter_ids, number=F("dead_letter__occurrence_count")
    )
    latest_occurrences.update(**new_fields)

    if old_group and target:
        _copy_source_history(letters, old_key, new)
        if target.held_at and target != old_group:
            regrouping.transfer_letter_holds(moved.filter(held_by_group=old_group.pk), target)
        # Retire the old fingerprint if it has no letters left. This is `exists()` with an ordering, without which
        # PostgreSQL may scan the table instead of the index.
        if not old_letters.order_by("-dead_lettered_at").values("pk")[:1]:
            _retire_fingerprint(old_group, old_key, successor=target)

    # The letters now have their group, so apply the policies to them. If the group is held, include every letter, so
    # that the hold reaches it. If not, skip the letters without a `next_recovery_at`, which must stay unscheduled.
    if not GroupFingerprint.objects.filter(pk=(new.value, new.version), group__held_at__isnull=False).exists():
        moved = moved.exclude(next_recovery_at=None)
    apply_policies(list(moved.values_list("pk", flat=True)), reschedule=False)
    return letter_ids


def _copy_source_history(letters: Sequence[DeadLetter], old_key: FingerprintKey, new: Fingerprint) -> None:
    """Keep an error from being reported as new to a source merely because its fingerprint has changed.

    `FingerprintSource.created_at` says when a source first had a fingerprint. For each source of `letters`, the
    fingerprint `new` gets the earlier of two times: its own, and that of the fingerprint `old_key`.
    """
    old_value, old_version = old_key
    failed_at = {letter.source_table: letter.dead_lettered_at for letter in letters}
    for old in FingerprintSource.objects.filter(source_table__in=failed_at, fingerprint=old_value, version=old_version):
        key = {"source_table": old.source_table, "fingerprint": new.value, "version": new.version}
        seen = dict.fromkeys(("first_seen_at", "last_seen_at"), failed_at[old.source_table])
        FingerprintSource.objects.get_or_create(**key, defaults=seen)
        FingerprintSource.objects.filter(**key, created_at__gt=old.created_at).update(created_at=old.created_at)


def _retire_fingerprint(group: FailureGroup, key: FingerprintKey, *, successor: FailureGroup) -> None:
    """Clean up `group` after the last letter with its fingerprint `key` has been given another fingerprint.

    If `key` was the group's only fingerprint, the group is replaced by an alias of the group `successor`. But a held
    group is kept if `successor` is not held, so that the hold does not end.

    `key` itself is normally kept, because past failures, runs, archives and links refer to it. But a rough fingerprint
    that SQL computed (`SQL_VERSION`) is deleted, because unrelated errors can share it and would enter the group.
    """
    fingerprint, version = key
    if version == SQL_VERSION:
        # Change nothing while a legal hold needs this fingerprint to find the past failures that it protects.
        if holds.protects_occurrences(fingerprint):
            return
        group.fingerprints.filter(pk=key).delete()
    others = group.fingerprints.exclude(pk=key)
    if version in RETIRED_VERSIONS:  # Ignore fingerprints of still earlier versions, which have no letters left.
        others = others.filter(version__gte=version)
    if others.exists() or (group.is_held and not successor.is_held):
        regrouping.save_regrouped(group)
    else:
        inheritance.replace_group(group, successor)


@transaction.atomic
def _check_fingerprint(letter: DeadLetter, new: Fingerprint) -> None:
    """Let the group of a new fingerprint inherit from its siblings, the groups of the same error in the same function.

    - If a sibling predates a change of the fingerprint rules, the group inherits all of that sibling's triage.
    - If any sibling is held, the group is held too (see `shared_holds`).

    This also stores the fingerprint's `site`, which marks the fingerprint as checked.
    """
    regrouping.lock_grouping()
    unchecked = GroupFingerprint.objects.filter(pk=(new.value, new.version), site=None)
    group = inheritance.lock_group((new.value, new.version))
    if not group or not unchecked.exists():
        return
    old_key = _find_predecessor(new)
    old_group = inheritance.lock_group(old_key) if old_key else None
    if old_key and old_group:
        was_held = group.is_held
        group = inheritance.inherit(old_group, old_key, new, letter)
        _copy_source_history([letter], old_key, new)
        # An inherited hold must end together with the original hold. `held_with` names the groups that have the
        # original: `old_group`, or the groups from which `old_group` itself got the hold.
        if old_group.is_held and group != old_group and not was_held:
            group.held_with = old_group.held_with or [old_group.pk]
            group.save(update_fields=["held_with"])
    unchecked.update(site=new.site)
    # Share the hold of each held sibling. Lock all siblings, because a user may be placing a hold on one right now.
    # With the lock, either this loop sees that hold, or the user's transaction sees the new group.
    at_site = GroupFingerprint.objects.filter(site=new.site).exclude(group=group).values("group")
    for sibling in FailureGroup.objects.filter(pk__in=at_site).order_by("pk").select_for_update(no_key=True):
        if sibling.is_held:
            shared_holds.hold_with(group, sibling, Actor(name="grouping"))


def _find_predecessor(new: Fingerprint) -> FingerprintKey | None:
    """Return the fingerprint from which `new` should inherit after a change of the fingerprint rules, or None.

    The result has a retired version, and the same value or site as `new`. It must also meet one of two conditions:

    - Its group has no current fingerprint, because the group had no letters to move.
    - Its error last occurred within the `INHERITANCE_PERIOD`. The new rules may split that error into several errors,
      some of which have no stored letter yet. Without a time limit, no later error in the same function would ever
      count as new.

    The same value is preferred, and then the group that failed most recently.
    """
    retired = GroupFingerprint.objects.filter(Q(fingerprint=new.value) | Q(site=new.site), version__in=RETIRED_VERSIONS)
    successors = GroupFingerprint.objects.filter(group=OuterRef("group"), version=VERSION)
    recent_failures = FingerprintSource.objects.filter(
        fingerprint=OuterRef("fingerprint"), version=OuterRef("version"), last_seen_at__gt=Now() - INHERITANCE_PERIOD
    )
    candidates = retired.filter(~Exists(successors) | Exists(recent_failures)).alias(is_same=Q(fingerprint=new.value))
    return candidates.order_by("-is_same", "-group__last_seen_at").values_list("fingerprint", "version").first()
