"""Give a current fingerprint the group, or the triage, of the fingerprint that it replaces.

The first successor takes over the group, and each further one gets a copy, unless a user has merged the group. Callers
take the locks of `regrouping`.
"""

from collections.abc import Iterable
from copy import copy
from uuid import uuid4

from deadletters.contents.errors.fingerprints import SQL_VERSION, VERSION, Fingerprint
from deadletters.lifecycle.policies import apply
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupAlias,
    GroupDelta,
    GroupFingerprint,
    GroupState,
)
from deadletters.triage.groups import regrouping, rollup
from deadletters.triage.groups.queries.lookup import MAX_FINGERPRINTS, FingerprintKey


def lock_group(key: FingerprintKey) -> FailureGroup | None:
    """Lock and return the group of a fingerprint."""
    fingerprint, version = key
    groups = FailureGroup.objects.select_for_update(of=["self"])
    return groups.filter(fingerprints__fingerprint=fingerprint, fingerprints__version=version).first()


def inherit(source: FailureGroup, old_key: FingerprintKey, new: Fingerprint, sample: DeadLetter) -> FailureGroup:
    """Return the locked group for `new`, which replaces the fingerprint `old_key` of `source`.

    Triage is passed on only once, so that a letter from an archive does not bring back a hold that has ended.
    """
    old_value, old_version = old_key
    new_key = (new.value, new.version)
    existing = lock_group(new_key)
    row = GroupFingerprint.objects.filter(pk=new_key).first() or GroupFingerprint(pk=new_key)
    if existing and old_value in row.replaces:
        return existing
    # The roll-up makes a group for a new failure before its predecessor is known.
    is_provisional = existing is not None and row.site is None and not existing.aliases.exists()

    merges = source.aliases.filter(snapshot__isnull=False)
    current_fingerprints = GroupFingerprint.objects.filter(group__in=[source, existing], version=VERSION)
    if merges.exists() and current_fingerprints.count() < MAX_FINGERPRINTS:
        # A user put these letters together, so they stay together, and the merge can still be undone.
        target = source
        _add_to_snapshots(merges, old_key, new_key)
    elif existing and not is_provisional:
        target = existing
    else:
        target = _take_over_or_copy(source, sample)

    row.group, row.site = target, new.site
    if old_version != SQL_VERSION:  # Unrelated errors share such a fingerprint.
        row.replaces.append(old_value)
    row.save()
    if target != source:
        _copy_triage(source, target)
    if existing and existing != target:
        _absorb(existing, target, new_key, is_provisional=is_provisional)
    if existing and target.held_at:
        apply.enqueue_group_update(target.pk)
    return target


def replace_group(group: FailureGroup, successor: FailureGroup) -> None:
    """Replace a group, whose triage `successor` has inherited, with an alias."""
    regrouping.transfer_letter_holds(DeadLetter.objects.filter(held_by_group=group.pk), successor)
    group.fingerprints.update(group=successor)
    group.aliases.update(group=successor)
    GroupAlias.objects.create(alias=group.pk, group=successor, merged_by="")
    successor.first_seen_at = min(successor.first_seen_at, group.first_seen_at)
    successor.last_seen_at = max(successor.last_seen_at, group.last_seen_at)
    group.delete()
    regrouping.save_regrouped(successor)


def _take_over_or_copy(source: FailureGroup, sample: DeadLetter) -> FailureGroup:
    """Return `source`, or a copy if another successor has taken it over. The group gets `sample` as its sample."""
    target = source
    if source.fingerprints.filter(version=VERSION, is_revised=False).exists():
        target = copy(source)
        target.group_id = uuid4()
        target.first_seen_at = target.last_seen_at = sample.dead_lettered_at
    target.sample_letter_id, target.message_type = sample.pk, sample.message_type
    target.save()
    rollup.describe_group(target)
    return target


def _absorb(existing: FailureGroup, target: FailureGroup, key: FingerprintKey, *, is_provisional: bool) -> None:
    """Replace the group that a fingerprint already had with `target`, which gets its triage."""
    if is_provisional and existing.state == GroupState.NEW:  # Nobody has chosen this state, so it must not prevail.
        existing.state, existing.state_at = target.state, target.state_at
        existing.fixed_in_generation = target.fixed_in_generation
        _queue_regression_check(key)
    _copy_triage(existing, target)
    replace_group(existing, target)


def _add_to_snapshots(merges: Iterable[GroupAlias], old_key: FingerprintKey, new_key: FingerprintKey) -> None:
    """Add the new fingerprint to each merge that has the old one, so that undoing the merge moves both."""
    for alias in merges:
        if alias.snapshot and list(old_key) in alias.snapshot["fingerprints"]:
            alias.snapshot["fingerprints"].append(new_key)
            alias.save()


def _copy_triage(source: FailureGroup, target: FailureGroup) -> None:
    """Give `target` the triage and notes of `source`, and keep it from repeating that group's alerts."""
    is_same_fix = source.state == target.state and source.fixed_in_generation == target.fixed_in_generation
    if target.is_closed and is_same_fix:
        target.state_at = max(target.state_at, source.state_at)
    elif target.is_closed:
        target.state = GroupState.ONGOING
    target.upgraded_at = target.upgraded_at or source.upgraded_at
    regrouping.inherit_triage(source, target)
    regrouping.save_regrouped(target)
    regrouping.copy_legal_holds(source, target)
    for note in source.notes.values("text", "author", "written_at"):
        if not target.notes.filter(**note).exists():
            target.notes.create(**note)
    regrouping.copy_alerts(source, target)


def _queue_regression_check(key: FingerprintKey) -> None:
    """Show the newest failure to the roll-up again, in two deltas that cancel out, now that it has another group."""
    fingerprint, version = key
    letters = DeadLetter.objects.filter(error_fingerprint=fingerprint, error_fingerprint_version=version).newest_first()
    fields = ("source_table", "recovery_status", "operator_disposition", "generation", "dead_lettered_at")
    for letter in letters.values(*fields)[:1]:
        delta: dict[str, object] = {**letter, "generation": letter["generation"][:200], "n": 0}
        delta["seen_at"] = delta.pop("dead_lettered_at")
        delta["minute"] = letter["dead_lettered_at"].replace(second=0, microsecond=0)
        for count in (1, -1):
            GroupDelta.objects.create(fingerprint=fingerprint, version=version, occurrence_count=count, **delta)
