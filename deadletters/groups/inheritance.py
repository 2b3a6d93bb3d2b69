"""Choose the group for a fingerprint that replaces an older one, so that holds, owners and notes are not lost.

When the fingerprint rules change, the letters of one old fingerprint can get several successors. The first successor
takes over the old group, with its URL. Each further successor gets a copy of the group. But if a user has merged other
groups into the old group, all successors stay in that group.

Start reading at `inherit`. Call these functions in a transaction, after `regrouping.lock_grouping`.
"""

from collections.abc import Iterable
from copy import copy
from uuid import uuid4

from deadletters.contents.errors.fingerprints import SQL_VERSION, VERSION, Fingerprint
from deadletters.groups import regrouping, rollup
from deadletters.groups.queries.lookup import MAX_FINGERPRINTS, FingerprintKey
from deadletters.lifecycle import policy_updates
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupAlias,
    GroupDelta,
    GroupFingerprint,
    GroupState,
)
from deadletters.signals import group_inherited


def lock_group(key: FingerprintKey) -> FailureGroup | None:
    """Lock and return the group of a fingerprint."""
    fingerprint, version = key
    groups = FailureGroup.objects.select_for_update(of=["self"])
    return groups.filter(fingerprints__fingerprint=fingerprint, fingerprints__version=version).first()


def inherit(previous: FailureGroup, old_key: FingerprintKey, new: Fingerprint, sample: DeadLetter) -> FailureGroup:
    """Assign the fingerprint `new` to a group that inherits the triage of `previous`, and return that group, locked.

    The first of these rules that applies chooses the group:

    1. If a user has merged other groups into `previous`, use `previous`, unless it would get too many fingerprints.
    2. If `new` already has a group, use that group, unless it is *provisional*. A provisional group is one that the
       roll-up has created before anything was known about the predecessor of `new`.
    3. Take over `previous`. If another new fingerprint has already done so, use a copy of `previous`.

    If `new` already has a group and a different one is chosen, the existing group is merged into the chosen one.

    Args:
        previous: The locked group of the old fingerprint.
        old_key: The old fingerprint and its version.
        new: The fingerprint that replaces the old one.
        sample: A letter for the new fingerprint. If a group is taken over or copied, its title comes from this letter.
    """
    old_value, old_version = old_key
    new_key = (new.value, new.version)
    existing = lock_group(new_key)
    row = GroupFingerprint.objects.filter(pk=new_key).first() or GroupFingerprint(pk=new_key)
    # `replaces` lists the old fingerprints from which `new` has already inherited. Inherit from each only once, so that
    # restoring an old letter from an archive cannot bring back a hold that has since been released.
    if existing and old_value in row.replaces:
        return existing
    # A group stops being provisional once its predecessor has been looked for, which sets `site`, or once another group
    # has been merged into it, which gives it an alias.
    is_provisional = existing is not None and row.site is None and not existing.aliases.exists()

    # Only the aliases of a user's merge have a `snapshot`, the stored copy from which the merge can be undone.
    merges = previous.aliases.filter(snapshot__isnull=False)
    current_fingerprints = GroupFingerprint.objects.filter(group__in=[previous, existing], version=VERSION)
    if merges.exists() and current_fingerprints.count() < MAX_FINGERPRINTS:
        # A user put these letters together, so they stay together, and the merge can still be undone.
        target = previous
        _add_to_snapshots(merges, old_key, new_key)
    elif existing and not is_provisional:
        target = existing
    else:
        target = _take_over_or_copy(previous, sample)

    row.group, row.site = target, new.site
    # Unrelated errors can share a rough fingerprint that SQL computed (`SQL_VERSION`), so do not record that one.
    if old_version != SQL_VERSION:
        row.replaces.append(old_value)
    row.save()
    if target != previous:
        _copy_triage(previous, target)
    if existing and existing != target:
        _absorb(existing, target, new_key, is_provisional=is_provisional)
    # Apply the group's hold to the letters that already had the new fingerprint.
    if existing and target.held_at:
        policy_updates.enqueue_group_update(target.pk)
    return target


def replace_group(group: FailureGroup, successor: FailureGroup) -> None:
    """Delete `group`, and leave an alias that points to `successor`.

    `successor` gets the fingerprints and aliases of `group`, and takes over the holds that `group` has placed on
    letters. The caller must already have copied the triage of `group` to `successor`.
    """
    regrouping.transfer_letter_holds(DeadLetter.objects.filter(held_by_group=group.pk), successor)
    group.fingerprints.update(group=successor)
    group.aliases.update(group=successor)
    GroupAlias.objects.create(alias=group.pk, group=successor, merged_by="")
    successor.first_seen_at = min(successor.first_seen_at, group.first_seen_at)
    successor.last_seen_at = max(successor.last_seen_at, group.last_seen_at)
    group.delete()
    regrouping.save_regrouped(successor)


def _take_over_or_copy(previous: FailureGroup, sample: DeadLetter) -> FailureGroup:
    """Return the group for a new fingerprint: `previous` itself, or a copy if another new fingerprint has taken it.

    The returned group is saved with `sample` as its sample letter, and with a title derived from that letter.
    """
    target = previous
    if previous.fingerprints.filter(version=VERSION).exists():
        target = copy(previous)
        target.group_id = uuid4()
        target.first_seen_at = target.last_seen_at = sample.dead_lettered_at
    target.sample_letter_id, target.message_type = sample.pk, sample.message_type
    target.save()
    rollup.describe_group(target)
    return target


def _absorb(existing: FailureGroup, target: FailureGroup, key: FingerprintKey, *, is_provisional: bool) -> None:
    """Merge `existing`, the group that the new fingerprint `key` had until now, into `target`."""
    # A provisional group is `NEW` only by default, which is no reason to reopen a closed `target`. Give it the state of
    # `target`, so that `_copy_triage` sees no difference. The roll-up decides whether its failures are a regression.
    if is_provisional and existing.state == GroupState.NEW:
        existing.state, existing.state_at = target.state, target.state_at
        existing.fixed_in_generation = target.fixed_in_generation
        queue_regression_check(key)
    _copy_triage(existing, target)
    replace_group(existing, target)


def _add_to_snapshots(merges: Iterable[GroupAlias], old_key: FingerprintKey, new_key: FingerprintKey) -> None:
    """Make sure that undoing a merge moves the fingerprint `new_key` back together with its predecessor `old_key`.

    Each alias in `merges` has a `snapshot` that lists the fingerprints to move back. `new_key` is added to every list
    that contains `old_key`.
    """
    for alias in merges:
        if alias.snapshot and list(old_key) in alias.snapshot["fingerprints"]:
            alias.snapshot["fingerprints"].append(new_key)
            alias.save()


def _copy_triage(previous: FailureGroup, target: FailureGroup) -> None:
    """Copy the triage, legal holds and notes of `previous` to `target`, and save `target`.

    A closed (resolved or fixed) `target` is reopened, unless both groups have the same state and were fixed in the same
    build.
    """
    is_same_fix = previous.state == target.state and previous.fixed_in_generation == target.fixed_in_generation
    if target.is_closed and is_same_fix:
        target.state_at = max(target.state_at, previous.state_at)
    elif target.is_closed:
        target.state = GroupState.ONGOING
    regrouping.inherit_triage(previous, target)
    regrouping.save_regrouped(target)
    regrouping.copy_legal_holds(previous, target)
    for note in previous.notes.values("text", "author", "written_at"):
        if not target.notes.filter(**note).exists():
            target.notes.create(**note)
    group_inherited.send(FailureGroup, previous=previous, target=target)


def queue_regression_check(key: FingerprintKey) -> None:
    """Make the next roll-up check whether the newest failure of a fingerprint is a regression of its new group.

    The roll-up detects regressions while it applies deltas. This function therefore inserts two deltas for the failure,
    +1 and -1, which trigger the check without changing any count.
    """
    fingerprint, version = key
    letters = DeadLetter.objects.filter(error_fingerprint=fingerprint, error_fingerprint_version=version).newest_first()
    fields = ("source_table", "recovery_status", "operator_disposition", "generation", "dead_lettered_at")
    for letter in letters.values(*fields)[:1]:
        # The triggers in `counts.sql` also cut the name of the build to 200 characters.
        # `n` is the change in the number of letters, and `occurrence_count` the change in the number of failures.
        delta: dict[str, object] = {**letter, "generation": letter["generation"][:200], "n": 0}
        delta["seen_at"] = delta.pop("dead_lettered_at")
        delta["minute"] = letter["dead_lettered_at"].replace(second=0, microsecond=0)
        for count in (1, -1):
            GroupDelta.objects.create(fingerprint=fingerprint, version=version, occurrence_count=count, **delta)
