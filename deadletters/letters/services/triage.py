"""Apply triage actions, such as Hold, Give up and Assign, to letters.

`change_letter` validates a request for one letter against the rules in `letters.actions`. `save_values` then writes the
new column values and handles their consequences, such as cancelling a recovery or unblocking a stream.

Most actions set two columns: the letter's status (`recovery_status`), and its disposition (`operator_disposition`).

    Action            Status      Disposition
    Hold              held        HOLD_INDEFINITELY
    Release           open        NONE
    Give up           given up    MARK_PERMANENTLY_FAILED
    Retry now         open        RETRY_NOW
    Reopen            open        NONE                       (for a given-up or unconfirmed letter)
    Reopen and hold   held        HOLD_INDEFINITELY          (for a recovered letter)

An operator can also hold a whole failure group. A letter that inherits such a hold has the group in `held_by_group`.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import F, OuterRef, Q, Subquery
from django.db.models.functions import Coalesce, Now
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize_letter
from deadletters.base import permissions
from deadletters.base.exceptions import StaleChange, field_error
from deadletters.base.wakeups import wake_scheduler
from deadletters.contents.payloads.secrets import get_masked_warnings
from deadletters.letters.actions import (
    ACTIONS,
    TRIAGE_ACTIONS,
    TRIAGE_COLUMNS,
    Action,
    cancels_recovery,
    get_differences,
)
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.released import find_released_messages
from deadletters.letters.reopening import mark_done_before
from deadletters.letters.services.changes import ChangeSet
from deadletters.lifecycle import transitions
from deadletters.lifecycle.decisions import apply_policies
from deadletters.lifecycle.policy_updates import cancel_unwanted_recoveries
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, Event, get_statuses
from deadletters.models import DeadLetter, Disposition, FailureGroup, ItemState, RecoveryItem, RecoveryStatus
from queues.db import fetch_all

_ACTION_BY_DISPOSITION: Mapping[object, str] = {
    action.values["operator_disposition"]: name
    for name, action in reversed(TRIAGE_ACTIONS.items())
    if "operator_disposition" in action.values
}
"""The name of the action that sets each disposition. If several do, the first in `TRIAGE_ACTIONS` is used."""
_EVENT_BY_STATUS = {OPEN: Event.RELEASE, HELD: Event.HOLD, GIVEN_UP: Event.GIVE_UP}
_REOPENABLE = get_statuses(Event.REOPEN)


@transaction.atomic
def change_letter(
    *,
    dead_letter_id: UUID,
    user: Any,
    action: str = "",
    changes: Mapping[str, object] | None = None,
    reason: str = "",
    row_version: int | None = None,
) -> ChangeSet:
    """Apply triage actions to a letter, and return the changes. A request that changes nothing is not audited.

    Args:
        dead_letter_id: The letter to change.
        user: The acting user, who needs the permission of every action that is applied.
        action: The name of one of `TRIAGE_ACTIONS`, or "" if `changes` implies the actions.
        changes: New values for the fields of `LetterTriageForm`. A field implies the action that sets it, so
            `{"owner": "ann"}` applies Assign. The key `operator_disposition` is an alternative to `action`. For
            example, the value `Disposition.HOLD_INDEFINITELY` applies Hold.
        reason: A comment for the audit log. It is required if the action has `needs_reason`.
        row_version: The version of the letter that the user saw, or None to skip that check.

    Raises:
        PermissionDenied: The user lacks a permission.
        DeadLetter.DoesNotExist: There is no such letter.
        ValidationError: A value is invalid, or the letter's status does not allow an action ("wrong_status"), or
            its warnings prevent a retry ("has_warnings").
        StaleChange: The letter no longer has `row_version`.
    """
    entered = dict(changes or {})
    disposition = entered.pop("operator_disposition", None)
    if disposition is not None:
        if action or disposition not in _ACTION_BY_DISPOSITION:
            raise field_error("operator_disposition", _("is invalid, or was given together with an action"))
        action = _ACTION_BY_DISPOSITION[disposition]
    requested = _collect_actions(action, entered)
    # A request that involves no action still needs the triage permission.
    required_permissions = [rule.permission for rule in requested.values()] or [permissions.TRIAGE]
    for permission in required_permissions:
        actor = authorize_letter(user, permission, dead_letter_id)

    letter = lock_letter(dead_letter_id, row_version)
    # Clearing the disposition normally means Release, but for a given-up or unconfirmed letter it means Reopen.
    if disposition == Disposition.NONE and ACTIONS["reopen"].applies_to(letter):
        authorize_letter(user, ACTIONS["reopen"].permission, dead_letter_id)
        requested[action] = ACTIONS["reopen"]
    values = LetterTriageForm(entered, instance=letter, reason=reason).get_values()
    for rule in requested.values():
        rule.check_status(letter)
        rule.check_reason(reason)
        values |= rule.get_values()
    if find_refused_retries([letter], values):
        raise ValidationError({"action": ValidationError(explain_refused_retry(letter), code="has_warnings")})
    # Find the messages that wait for the letter now, because saving removes its block.
    unblocks_stream = any(rule.unblocks_stream for rule in requested.values())
    released = find_released_messages(DeadLetter.objects.filter(pk=letter.pk)) if unblocks_stream else None
    changed = save_values([letter], values, actor, reason).get(letter.pk, ChangeSet())
    return replace(changed, released=released)


def _collect_actions(action: str, entered: Mapping[str, object]) -> dict[str, Action]:
    """Return the actions that a request involves, by name.

    These are `action` itself and the actions that the `entered` fields imply. For example, `owner` implies Assign.
    Raises `ValidationError` for an unknown action, or for a field that cannot be changed.
    """
    requested = {action: get_action(action, TRIAGE_ACTIONS)} if action else {}
    covered_fields = requested[action].fields if action else ()
    for name in entered.keys() - covered_fields:
        # Find the action that sets this field. Skip actions that also set fixed `values`, such as a status.
        setter = next((rule for rule in TRIAGE_ACTIONS.values() if name in rule.fields and not rule.values), None)
        if setter is None:
            raise field_error(name, _("cannot be changed"), code="read_only")
        requested[setter.name] = setter
    return requested


def get_action(name: str, choices: Mapping[str, Action]) -> Action:
    """Return an action by name. Raises `ValidationError` if it is not among the choices."""
    if name not in choices:
        raise field_error("action", _("must be one of %(choices)s") % {"choices": ", ".join(choices)})
    return choices[name]


def find_refused_retries(letters: Sequence[DeadLetter], values: Mapping[str, Any]) -> set[UUID]:
    """Return the IDs of the letters whose warnings forbid the action Retry now.

    The result is empty if `values`, the new column values, belong to any other action.
    """
    if values.get("operator_disposition") != Disposition.RETRY_NOW:
        return set()
    sql = "SELECT id FROM unnest(%s::uuid[]) AS id WHERE deadletters_get_warning_restriction(id) IS NOT NULL"
    return {letter_id for (letter_id,) in fetch_all(sql, [[letter.pk for letter in letters]])}


def explain_refused_retry(letter: DeadLetter) -> str:
    """Return the error message for a letter that `find_refused_retries` has found."""
    message = _("Retry now does not send a letter that has warnings. Read them, and recover it yourself:")
    return " ".join([message, *get_masked_warnings(letter)])


def save_values(
    letters: Sequence[DeadLetter], values: Mapping[str, Any], actor: Actor, reason: str
) -> dict[UUID, ChangeSet]:
    """Write validated column values to letters, handle the consequences, and record the changes in the audit log.

    The caller must have checked the permission and the statuses, and must have locked the letters.

    Returns:
        A `ChangeSet` for each letter that has changed, by the letter's ID.
    """
    # The update depends on each letter's current state. Letters that need the same update share one query.
    changes = {}
    ids_by_update = defaultdict(list)
    for letter in letters:
        if differences := get_differences(letter, values):
            changes[letter.pk] = ChangeSet.compare(letter, differences)
            is_reopened = "recovery_status" in differences and letter.recovery_status in _REOPENABLE
            update_key = (tuple(differences), is_reopened, differences.get("recovery_status"))
            ids_by_update[update_key].append(letter.pk)

    for (columns, is_reopened, _status), ids in ids_by_update.items():
        new_values = changes[ids[0]].after
        updates = {name: new_values[name] for name in columns}
        _update_letters(ids, updates, values, is_reopened=is_reopened)
    # Every change except a new owner can affect when a policy recovers the letter.
    ids_to_schedule = [letter_id for letter_id, change in changes.items() if change.after.keys() != {"owner"}]
    apply_policies(ids_to_schedule)
    if values.get("operator_disposition") == Disposition.HOLD_INDEFINITELY:
        # The unchanged letters were already held.
        changes |= _renew_holds([letter.pk for letter in letters if letter.pk not in changes])
    if cancels_recovery(values):  # The action holds the letters, or gives them up.
        changes |= _cancel_recoveries(letters, changes)
        if any(change.cancellation for change in changes.values()):
            # Also cancel the automatic recoveries of later letters in the same streams, to keep their order.
            cancel_unwanted_recoveries()
    if changes and values.get("operator_disposition") == Disposition.RETRY_NOW:
        wake_scheduler()
    DeadLetter.objects.filter(pk__in=changes).record_operator(actor.name, reason)
    record_changes("triage", changes, actor, reason)
    return changes


def _update_letters(ids: list[UUID], updates: dict[str, Any], values: Mapping[str, Any], *, is_reopened: bool) -> None:
    """Write the same `updates` to several letters, together with the columns that depend on them.

    `values` has every column value that the action sets. `updates` has only those that differ from the stored values.
    """
    if updates.keys() & {"operator_disposition", "recovery_status"}:
        updates |= _get_decision_columns(values, is_reopened=is_reopened)
    if "recovery_status" not in updates:
        # `last_event` records the letter's latest change of status. The status stays the same, so leave it alone.
        updates.pop("last_event", None)
    if is_reopened:
        _copy_group_holds(ids)
        # A letter that was already recovered gets the warning that another recovery may repeat its work.
        mark_done_before(ids)
    if updates.keys() == {"owner"}:
        # A recovery run stores each letter's `row_version` in a `RecoveryItem`, and skips the letter if the version
        # changes. A new owner is no reason to skip the letter, so increment the item's version too.
        items = RecoveryItem.objects.filter(dead_letter_id__in=ids, state=ItemState.WAITING)
        # Waiting for a locked item could deadlock, because its run may be waiting for our lock on the letter.
        unlocked = items.select_for_update(skip_locked=True)
        RecoveryItem.objects.filter(pk__in=unlocked.values("pk")).update(row_version=F("row_version") + 1)
    DeadLetter.objects.filter(pk__in=ids).update(**updates, row_version=F("row_version") + 1)
    if updates.get("recovery_status") == RecoveryStatus.PERMANENTLY_FAILED:
        transitions.unblock_streams(ids)


def _renew_holds(ids: list[UUID]) -> dict[UUID, ChangeSet]:
    """Make Hold take effect on letters that are already held, but that a recovery run is about to send.

    Holding a letter again normally changes nothing, so the run would still send it. But a run skips any letter whose
    `row_version` has changed. This function therefore increments that version for each letter that waits in a run, and
    returns a `ChangeSet` for each of them.
    """
    if not ids:
        return {}
    sql = "SELECT id FROM unnest(%s::uuid[]) AS id, deadletters_get_waiting_run(id, clock_timestamp())"
    waiting_ids = [letter_id for (letter_id,) in fetch_all(sql, [ids])]
    DeadLetter.objects.filter(pk__in=waiting_ids).update(row_version=F("row_version") + 1)
    return dict.fromkeys(waiting_ids, ChangeSet(after={"operator_disposition": Disposition.HOLD_INDEFINITELY}))


def _cancel_recoveries(letters: Sequence[DeadLetter], changes: Mapping[UUID, ChangeSet]) -> dict[UUID, ChangeSet]:
    """Cancel the recoveries of those `letters` that are recovering.

    Returns a `ChangeSet` for each of them: its entry in `changes`, with the outcome added as `cancellation`.
    """
    ids = [letter.pk for letter in letters if letter.recovery_status == RecoveryStatus.RECOVERING]
    cancellation = transitions.cancel_recoveries(DeadLetter.objects.filter(pk__in=ids))
    return {pk: replace(changes.get(pk, ChangeSet()), cancellation=cancellation.for_letter(pk)) for pk in ids}


def _get_decision_columns(values: Mapping[str, Any], *, is_reopened: bool) -> dict[str, Any]:
    """Return the columns that change together with a letter's status or disposition."""
    disposition = values.get("operator_disposition")
    # Retry now makes the letter due at once. For any other open letter, `apply_policies` sets the time afterwards.
    columns: dict[str, Any] = {"next_recovery_at": Now() if disposition == Disposition.RETRY_NOW else None}
    if disposition == Disposition.NONE:
        # Release or Reopen. Record when the operator decided, and restart the time limit of automatic recovery,
        # which is measured from `due_since`.
        columns |= {"decided_at": Now(), "due_since": None}
    if disposition == Disposition.NONE and not is_reopened:  # Release restarts the policy's count of recoveries.
        columns["recovery_attempts"] = 0
    if "recovery_status" in values:
        columns["last_event"] = Event.REOPEN if is_reopened else _EVENT_BY_STATUS[values["recovery_status"]]
    if is_reopened:
        columns["recovered_at"] = None
    # The operator's decision replaces a hold from the letter's group. The exception is Reopen, which keeps that hold.
    if not is_reopened or disposition == Disposition.HOLD_INDEFINITELY:
        columns["held_by_group"] = None
    return columns


def record_changes(code: str, changes: Mapping[UUID, ChangeSet], actor: Actor, reason: str) -> None:
    """Write one audit entry for each changed letter. `code` is the entry's action, such as "triage" or "note"."""
    entries = []
    for letter_id, change in changes.items():
        before, after = change.as_json()
        after |= change.cancellation.as_json()
        entries.append({"dead_letter_id": letter_id, "before": before or None, "after": after})
    log.record_many(entries, actor=actor, action=code, reason=reason)


def _copy_group_holds(ids: Sequence[UUID]) -> None:
    """Make letters that are being reopened inherit the hold of their group, if the group is held.

    Release exempts a letter from its group's hold by setting `decided_at`. Reopen sets that column too, so without this
    step a reopened letter would look exempt. Letters that have a hold of their own are left unchanged.
    """
    held_groups = FailureGroup.objects.filter(
        # A group's hold covers either all sources (None), or only those in `held_sources`.
        Q(held_sources=None) | Q(held_sources__contains=[OuterRef("source_table")]),
        held_at__isnull=False,
        fingerprints__fingerprint=OuterRef("error_fingerprint"),
        fingerprints__version=OuterRef("error_fingerprint_version"),
    )
    letters = DeadLetter.objects.filter(pk__in=ids)
    letters = letters.exclude(operator_disposition=Disposition.HOLD_INDEFINITELY, held_by_group=None)
    letters.update(held_by_group=Coalesce(Subquery(held_groups.values("pk")), "held_by_group"))


def lock_letter(dead_letter_id: UUID, row_version: int | None) -> DeadLetter:
    """Lock and return a letter. Raise `StaleChange` if `row_version` is given and is no longer the letter's."""
    columns = ("row_version", "source_table", "origin", "destination", *TRIAGE_COLUMNS)
    letter = DeadLetter.objects.locked().only(*columns).get(pk=dead_letter_id)
    if row_version not in (None, letter.row_version):
        raise StaleChange
    return letter
