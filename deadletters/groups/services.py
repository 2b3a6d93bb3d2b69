"""Triage a failure group. Used by the dashboard, the admin and the CLI."""

from collections.abc import Mapping
from typing import Any
from uuid import UUID

from django.db import transaction
from django.db.models import F
from django.db.models.functions import Now
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.core import permissions
from deadletters.core.exceptions import StaleChange, field_error
from deadletters.letters.services.changes import (
    MAX_BUILD,
    MAX_OWNER,
    MAX_RUNBOOK,
    MAX_TICKET,
    ChangeSet,
    Cleaner,
    add_derived_change,
    clean_group_disposition,
    clean_group_state,
    compare,
    count_cleaner,
    datetime_cleaner,
    link_cleaner,
    text_cleaner,
)
from deadletters.models import Disposition, FailureGroup, GroupState
from deadletters.policies import apply

CHANGEABLE: Mapping[str, Cleaner] = {
    "owner": text_cleaner("owner", MAX_OWNER),
    "state": clean_group_state,
    "fixed_in_generation": text_cleaner("fixed_in_generation", MAX_BUILD),
    "operator_disposition": clean_group_disposition,
    "muted_until": datetime_cleaner("muted_until"),
    "muted_until_generation": text_cleaner("muted_until_generation", MAX_BUILD),
    "muted_until_count": count_cleaner("muted_until_count"),
    "ticket": link_cleaner("ticket", MAX_TICKET),
    "runbook": link_cleaner("runbook", MAX_RUNBOOK),
}

INHERITED_FIELDS = {"operator_disposition", "muted_until", "muted_until_generation", "muted_until_count"}
"""Changes to these fields are applied to the group's letters."""


@transaction.atomic
def change_group(
    *, group_id: UUID, user: Any, changes: Mapping[str, object], reason: str = "", row_version: int | None = None
) -> ChangeSet:
    """Update a group's triage fields, and return the changes. Nothing is written if no value differs.

    Unless `changes` sets the state, a new group becomes ongoing, and holding or releasing a group sets its state.
    Holds and mutes reach the first batch of letters immediately and the rest in the background.

    Args:
        group_id: The group to change.
        user: Needs the triage permission.
        changes: New values for fields in `CHANGEABLE`.
        reason: A comment for the audit log.
        row_version: The version that the user saw, or None to skip the check.

    Raises:
        PermissionDenied: The user may not triage.
        FailureGroup.DoesNotExist: The group is unknown or has been merged.
        StaleChange: The group has changed since the user saw it.
        ValidationError: A field cannot be changed or its value is invalid.
    """
    actor = log.authorize(user, permissions.TRIAGE)
    group = FailureGroup.objects.select_for_update(no_key=True).get(pk=group_id)
    if row_version not in (None, group.row_version):
        raise StaleChange
    changed = compare(group, changes, CHANGEABLE)
    if not changed:
        return changed

    disposition = changed.after.get("operator_disposition")
    if "state" not in changes:
        if disposition == Disposition.HOLD_INDEFINITELY:
            changed = add_derived_change(changed, group, "state", GroupState.HELD.value)
        elif group.state == GroupState.NEW or (group.state == GroupState.HELD and disposition == Disposition.NONE):
            changed = add_derived_change(changed, group, "state", GroupState.ONGOING.value)
    is_fixed = changed.after.get("state", group.state) == GroupState.FIXED
    if is_fixed and not changed.after.get("fixed_in_generation", group.fixed_in_generation):
        raise field_error("fixed_in_generation", _("must name the build in which it is fixed"), code="required")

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
