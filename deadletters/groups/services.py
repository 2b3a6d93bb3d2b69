"""Triage a failure group. Used by the dashboard, the admin and the CLI."""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F
from django.db.models.functions import Now

from deadletters.audit import log
from deadletters.core import permissions
from deadletters.core.exceptions import StaleChange
from deadletters.groups.queries import lookup
from deadletters.letters.forms import GroupTriageForm
from deadletters.letters.services.changes import ChangeSet
from deadletters.models import Disposition, FailureGroup, GroupState, RecoveryStatus
from deadletters.policies import apply

INHERITED_FIELDS = {"operator_disposition", "muted_until", "muted_until_generation", "muted_until_count"}
"""Changes to these fields are applied to the group's letters."""


@transaction.atomic
def change_group(
    *,
    group_id: UUID,
    user: Any,
    changes: Mapping[str, object],
    reason: str = "",
    row_version: int | None = None,
    open_count: int | None = None,
) -> ChangeSet:
    """Update a group's triage fields, and return the changes. Nothing is written if no value differs.

    Unless `changes` sets the state, a new group becomes ongoing, and holding or releasing a group sets its state.
    Holds and mutes reach the first batch of letters immediately and the rest in the background.

    Args:
        group_id: The group to change.
        user: Needs the triage permission. Marking the group as fixed in a build replays its letters, so that also
            needs the recover permission.
        changes: New values for fields of `GroupTriageForm`.
        reason: A comment for the audit log.
        row_version: The version that the user saw, or None to skip the check.
        open_count: The number of open letters that the user saw. New failures do not change the row version, but a
            group that has more open letters than this is not resolved.

    Raises:
        PermissionDenied: The user lacks a permission.
        FailureGroup.DoesNotExist: The group is unknown or has been merged.
        StaleChange: The group has changed since the user saw it.
        ValidationError: A field cannot be changed or its value is invalid.
    """
    actor = log.authorize(user, permissions.TRIAGE)
    group = FailureGroup.objects.select_for_update(no_key=True).get(pk=group_id)
    if row_version not in (None, group.row_version):
        raise StaleChange
    cleaned = GroupTriageForm(changes, instance=group, reason=reason).get_values()
    if open_count is not None and cleaned.get("state") == GroupState.RESOLVED and count_open(group) > open_count:
        raise StaleChange
    changed = ChangeSet.compare(group, cleaned)
    if not changed:
        return changed

    disposition = changed.after.get("operator_disposition")
    if "state" not in cleaned:
        if disposition == Disposition.HOLD_INDEFINITELY:
            cleaned["state"] = GroupState.HELD.value
        elif group.state == GroupState.NEW or (group.state == GroupState.HELD and disposition == Disposition.NONE):
            cleaned["state"] = GroupState.ONGOING.value
        changed = ChangeSet.compare(group, cleaned)
    if cleaned.get("state", group.state) == GroupState.FIXED and changed.after.keys() & {
        "state",
        "fixed_in_generation",
    }:
        log.authorize(user, permissions.RECOVER)

    values = {**changed.after, "row_version": F("row_version") + 1}
    if "state" in changed.after:
        values["state_at"] = Now()
    if disposition is not None:
        values["held_at"] = Now() if disposition == Disposition.HOLD_INDEFINITELY else None
    FailureGroup.objects.filter(pk=group_id).update(**values)
    if INHERITED_FIELDS.intersection(changed.after):
        apply.enqueue_group_update(group_id)
    before, after = changed.as_json()
    log.record(actor=actor, action="triage", group_id=group_id, before=before, after=after, reason=reason)
    return changed


def count_open(group: FailureGroup) -> int:
    """Return the exact number of open letters in a group."""
    return lookup.count_by_status(group).get(RecoveryStatus.PENDING, 0)
