"""Merge failure groups, and undo a merge.

A merged group is replaced by a `GroupAlias` with the same ID, so its URL and legal holds keep working. The alias
stores a snapshot from which the group can be restored. Letters keep their fingerprints.
"""

from collections.abc import Collection, Iterable, Mapping
from copy import copy
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import Max, Min, Q
from django.utils import timezone
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange
from deadletters.contents.errors.fingerprints import VERSIONS_IN_USE
from deadletters.groups import inheritance, regrouping, rollup, snapshots
from deadletters.groups.queries.lookup import MAX_FINGERPRINTS
from deadletters.groups.queries.mutes import has_mute
from deadletters.groups.services import authorize_groups
from deadletters.groups.snapshots import Snapshot
from deadletters.letters.services.changes import ChangeSet
from deadletters.lifecycle import policy_updates
from deadletters.models import DeadLetter, FailureGroup, FingerprintSource, GroupAlias, GroupFingerprint, GroupState
from deadletters.signals import group_inherited
from queues.store.controls import database_now

AUDITED_FIELDS = ("state", "operator_disposition", "owner", "ticket", "runbook", "muted_until")


@transaction.atomic
def merge_groups(
    *,
    target_id: UUID,
    merged_ids: Collection[UUID],
    user: Any,
    reason: str = "",
    row_versions: Mapping[UUID, int] | None = None,
) -> FailureGroup:
    """Move the fingerprints and notes of the merged groups to the target, and return the target.

    The target keeps its title. If it has no owner, ticket or runbook, it takes one from a merged group. It is held or
    muted if any of the groups was. A fixed or resolved target is reopened if any merged group was still unresolved.

    Args:
        target_id: The group that remains.
        merged_ids: The groups to merge into it.
        user: Needs the triage permission.
        reason: A comment for the audit log.
        row_versions: The row versions that the user saw, by group ID. Groups that are not listed are not checked.

    Raises:
        PermissionDenied: The user lacks a permission.
        FailureGroup.DoesNotExist: A group is unknown or has been merged already.
        StaleChange: A group has changed since the user saw it.
        ValidationError: With the code "too_few_groups" or "too_many_fingerprints".
    """
    # The user's permission for the groups' sources is checked below, once the groups are locked.
    actor = log.authorize_ignoring_limits(user, permissions.TRIAGE)
    group_ids = {target_id, *merged_ids}
    if len(group_ids) < 2:
        raise ValidationError(_("Select at least two groups to merge."), code="too_few_groups")
    regrouping.lock_grouping()
    groups = FailureGroup.objects.select_for_update().order_by("pk").in_bulk(group_ids)
    if missing := group_ids - groups.keys():
        raise FailureGroup.DoesNotExist(str(missing.pop()))
    authorize_groups(user, permissions.TRIAGE, group_ids)
    _authorize_holds_and_mutes(user, groups.values())
    if row_versions and any(row_versions.get(pk) not in (None, group.row_version) for pk, group in groups.items()):
        raise StaleChange
    # Fingerprints from old versions of the algorithm have no letters left, so they do not count towards the limit.
    if GroupFingerprint.objects.filter(group__in=group_ids, version__in=VERSIONS_IN_USE).count() > MAX_FINGERPRINTS:
        message = _("A group can have at most %(limit)s fingerprints.") % {"limit": MAX_FINGERPRINTS}
        raise ValidationError(message, code="too_many_fingerprints")

    target = groups.pop(target_id)
    original = copy(target)
    if target.held_at:
        # A group's hold exempts the letters that an operator has released since `held_at`. Restart the hold, so that a
        # release from before the merge does not exempt a letter of the merged groups.
        target.held_at = database_now()
    for merged in groups.values():
        snapshot = Snapshot.take(merged, target, actor.name)
        snapshot.apply(target)
        snapshot.save()
        merged.fingerprints.update(group=target)
        merged.notes.update(group=target)
        merged.aliases.update(group=target)
        target.last_seen_at = max(target.last_seen_at, merged.last_seen_at)
        regrouping.inherit_triage(merged, target)
        merged.delete()
    regrouping.save_regrouped(target)
    regrouping.transfer_letter_holds(DeadLetter.objects.filter(held_by_group__in=groups), target)
    # Apply the target's hold, if any, to the letters that it has gained.
    policy_updates.enqueue_group_update(target_id)

    before, after = ChangeSet.compare(original, {name: getattr(target, name) for name in AUDITED_FIELDS}).as_json()
    log.record(
        actor=actor,
        action="merge_groups",
        group_id=target_id,
        before=before,
        after={"groups": [str(group_id) for group_id in groups], **after},
        reason=reason,
    )
    return target


@transaction.atomic
def unmerge_group(*, group_id: UUID, user: Any, reason: str = "", row_version: int | None = None) -> FailureGroup:
    """Restore a merged group with its ID, fingerprints, notes and triage, and return it.

    The combined group loses what it took from the restored group. Both keep the hold and the legal holds, and a mute
    that an operator has set or ended since the merge. Later notes and other changes stay with the combined group.

    Args:
        group_id: The ID that the group had before it was merged.
        user: Needs the triage permission.
        reason: A comment for the audit log.
        row_version: The version of the combined group that the user saw, or None to skip the check.

    Raises:
        PermissionDenied: The user lacks a permission.
        GroupAlias.DoesNotExist: No group with this ID is currently merged.
        StaleChange: The combined group has changed since the user saw it.
        ValidationError: One of the two groups would be left without a fingerprint (code "not_separable").
    """
    actor = log.authorize_ignoring_limits(user, permissions.TRIAGE)
    regrouping.lock_grouping()
    alias = GroupAlias.objects.get(pk=group_id)
    combined = FailureGroup.objects.select_for_update().get(pk=alias.group_id)
    authorize_groups(user, permissions.TRIAGE, [combined.pk])
    _authorize_holds_and_mutes(user, [combined])
    if row_version not in (None, combined.row_version):
        raise StaleChange
    # An automatic merge stores no snapshot. It then has no fingerprints to restore, and is refused below.
    snapshot = alias.snapshot or {"fingerprints": []}
    all_keys = list(combined.fingerprints.values_list("fingerprint", "version"))
    restored_keys = [key for key in all_keys if list(key) in snapshot["fingerprints"]]
    both_get_a_fingerprint = 0 < len(restored_keys) < len(all_keys)
    if not both_get_a_fingerprint:
        message = _("These groups have the same fingerprint and cannot be separated.")
        raise ValidationError(message, code="not_separable")

    original = copy(combined)
    all_snapshots = snapshots.lock_snapshots(combined)
    removed = next(each for each in all_snapshots if each.alias == alias)
    changed_facts = snapshots.subtract(combined, removed, all_snapshots)
    alias.delete()
    group = removed.group
    group.save()
    combined.fingerprints.filter(pk__in=restored_keys).update(group=group)
    combined.notes.filter(pk__in=snapshot["notes"]).update(group=group)
    combined.aliases.filter(pk__in=snapshot["aliases"]).update(group=group)
    regrouping.copy_legal_holds(combined, group)
    regrouping.copy_legal_holds(group, combined)
    group_inherited.send(FailureGroup, previous=combined, target=group)

    if "mute" in changed_facts:
        group.muted_until, group.muted_sources = combined.muted_until, combined.muted_sources
    elif "changes" not in snapshot and _is_same_time(combined.muted_until, group.muted_until):
        combined.muted_until = None
    _copy_hold(combined, group)
    _update_failure_times(group, is_first_seen_known=True)
    _update_failure_times(combined, is_first_seen_known=not _is_same_time(combined.first_seen_at, group.first_seen_at))
    in_group = Q()
    for fingerprint, version in restored_keys:
        in_group |= Q(error_fingerprint=fingerprint, error_fingerprint_version=version)
    if DeadLetter.objects.filter(in_group, pk__in=[combined.sample_letter_id]).exists():  # type: ignore[misc]
        combined.sample_letter_id = uuid4()  # `replace_samples` replaces a sample that does not exist.
    regrouping.save_regrouped(group)
    regrouping.save_regrouped(combined)
    rollup.replace_samples([group.pk, combined.pk])  # A sample letter may have been deleted since the merge.
    group.refresh_from_db()
    rollup.describe_group(group)  # The masking rules may have changed since the snapshot.

    # The restored group takes over the holds that the combined group has placed on the restored group's letters.
    held_letters = DeadLetter.objects.filter(in_group, held_by_group=combined.pk)
    regrouping.transfer_letter_holds(held_letters, group)
    policy_updates.enqueue_group_update(group_id)

    before, after = ChangeSet.compare(original, {name: getattr(combined, name) for name in AUDITED_FIELDS}).as_json()
    log.record(
        actor=actor,
        action="unmerge_group",
        group_id=combined.pk,
        before=before,
        after={"group": str(group_id), **after},
        reason=reason,
    )
    return group


def get_merged_groups(group: FailureGroup) -> list[FailureGroup]:
    """Return the groups that were merged into `group` and can be restored, most recently merged first.

    A merge deletes the merged group, and stores a serialized copy of it. The returned instances are built from these
    copies, so they show each group as it was when merged. Do not save them.
    """
    aliases = group.aliases.filter(snapshot__isnull=False).order_by("-merged_at")[:MAX_FINGERPRINTS]
    return [Snapshot(alias).group for alias in aliases]


def preview_merge(target: FailureGroup, groups: Iterable[FailureGroup]) -> FailureGroup:
    """Return an unsaved copy of `target` with the owner, links and mute that merging `groups` into it would give."""
    combined = copy(target)
    for group in sorted(groups, key=lambda group: group.pk):
        regrouping.combine_triage(group, combined)
    return combined


def _authorize_holds_and_mutes(user: Any, groups: Iterable[FailureGroup]) -> None:
    """Require the triage permission for every source that the holds and mutes of these groups cover.

    Merging or unmerging passes a hold or mute on to another group, so it needs the same permission as setting one.

    Raises:
        PermissionDenied: The user lacks the permission for one of the sources.
    """
    for group in groups:
        if group.is_held:
            log.authorize(user, permissions.TRIAGE, sources=group.held_sources)
        if has_mute(group, timezone.now()):
            log.authorize(user, permissions.TRIAGE, sources=group.muted_sources)


def _is_same_time(first: datetime | None, second: datetime | None) -> bool:
    """Compare two times. A snapshot may have cut one of them to milliseconds."""
    return first is not None and second is not None and abs(first - second) < timedelta(milliseconds=1)


def _copy_hold(combined: FailureGroup, group: FailureGroup) -> None:
    """Give the restored `group` the current hold of `combined`, instead of the hold in its snapshot."""
    if combined.is_held and not group.is_held:
        group.state, group.state_at = GroupState.HELD, timezone.now()
    elif group.state == GroupState.HELD and not combined.is_held:
        group.state, group.state_at = GroupState.ONGOING, timezone.now()
    group.operator_disposition, group.held_at = combined.operator_disposition, combined.held_at
    group.held_sources = combined.held_sources
    group.held_with = []  # Any hold is now the group's own, and does not end with a sibling's (see `shared_holds`).


def _update_failure_times(group: FailureGroup, *, is_first_seen_known: bool) -> None:
    """Set a group's first and last failure, and whether it has regressed, from the failures of its own fingerprints."""
    keys = list(group.fingerprints.values_list("fingerprint", "version"))
    in_group = Q()
    for fingerprint, version in keys:
        in_group |= Q(fingerprint=fingerprint, version=version)
    seen = FingerprintSource.objects.filter(in_group).aggregate(first=Min("first_seen_at"), last=Max("last_seen_at"))
    if seen["first"]:
        group.first_seen_at = min(group.first_seen_at, seen["first"]) if is_first_seen_known else seen["first"]
        group.last_seen_at = seen["last"]

    if group.state == GroupState.REGRESSED and group.regressed_after and group.last_seen_at <= group.regressed_after:
        # Only the error of the other group has recurred.
        group.state = GroupState.FIXED if group.fixed_in_generation else GroupState.RESOLVED
        group.state_at, group.regressed_after = group.regressed_after, None
    elif group.state == GroupState.RESOLVED and group.last_seen_at > group.state_at:
        group.state, group.regressed_after, group.state_at = GroupState.REGRESSED, group.state_at, group.last_seen_at
    elif group.state == GroupState.FIXED:  # The roll-up knows which builds include the fix.
        for key in keys:
            inheritance.queue_regression_check(key)
