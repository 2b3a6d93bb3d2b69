"""Find the notes behind a letter's hold, and end only their part of it.

A letter stores only that it is held for inspection, which has other causes too. Its audit entries say which notes have
held it, and which hold it had before.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from uuid import UUID

from django.db.models import F

from deadletters.audit import log
from deadletters.audit.log import Actor
from deadletters.letters.services.changes import ChangeSet
from deadletters.letters.services.triage import record_changes
from deadletters.lifecycle.decisions import apply_policies
from deadletters.lifecycle.rules import HELD, RECOVERING, Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, Disposition, HoldReason, OperatorAction
from deadletters.models.letters import DeadLetterQuerySet

AUDIT_ACTION = "note_hold"
NOTE_REASONS = (HoldReason.INSPECT, HoldReason.NOTED)
_NEUTRAL_ACTIONS = ("note", "reveal", "export", "download_payload", "edit", "restore", "end_operator_hold")
"""The audit actions that give no further reason to hold a letter. An action that is not listed might."""


@dataclass(kw_only=True)
class NotesBehindHold:
    """The notes that hold one letter.

    Attributes:
        note_ids: The notes that have not been deleted. None stands for a note that the audit log does not identify.
        since: When the first of them held the letter.
        reason: The `HoldReason` that they gave it.
        reason_without_notes: The `HoldReason` that the letter would have without them, or None. It is `INSPECT` if that
            is unknown, because the letter has been sent, reopened or held by something else since.
    """

    note_ids: set[int | None] = field(default_factory=set)
    since: datetime
    reason: str | None
    reason_without_notes: str | None


def find_note_holds(letters: DeadLetterQuerySet) -> dict[UUID, NotesBehindHold]:
    """Return those of the letters that a note holds, or will hold if their recovery fails, by letter ID."""
    held = letters.filter(recovery_status__in=(HELD, RECOVERING), hold_reason__in=NOTE_REASONS).order_by()
    rows = {row.pk: row for row in held.values_list("pk", "hold_reason", "last_recovery_at", named=True)}
    entries = defaultdict(list)
    for entry in (
        OperatorAction.objects.filter(dead_letter_id__in=rows).order_by("pk").only("dead_letter_id", "action", "at")
    ):
        entries[entry.dead_letter_id].append(entry)

    holds = {}
    for letter_id, row in rows.items():
        hold = None
        for entry in entries[letter_id]:
            hold = _apply_entry(hold, entry)
        if hold is None:
            continue
        if row.hold_reason != hold.reason or (row.last_recovery_at or hold.since) > hold.since:
            hold.reason_without_notes = HoldReason.INSPECT
        holds[letter_id] = hold
    return holds


def _apply_entry(hold: NotesBehindHold | None, entry: OperatorAction) -> NotesBehindHold | None:
    """Return the notes that hold a letter after one of its audit entries, given those that held it before."""
    if entry.action in (AUDIT_ACTION, "hold_noted"):
        return _add_note(hold, entry)
    if hold is None or entry.action in _NEUTRAL_ACTIONS:
        return hold
    match entry.action, entry.before, entry.after:
        case "delete_note", {"note_id": int(note_id)}, _:
            hold.note_ids.discard(note_id)
            return hold if hold.note_ids else None
        case "triage", _, {"hold_reason": None}:  # A release.
            return None
        case "triage", _, dict(after) if "recovery_status" not in after:  # A new owner, or an operator's own hold.
            return hold
    hold.reason_without_notes = HoldReason.INSPECT
    return hold


def _add_note(hold: NotesBehindHold | None, entry: OperatorAction) -> NotesBehindHold:
    after = entry.after or {}
    reason_before = (entry.before or {}).get("hold_reason", HoldReason.INSPECT)
    if hold is None or reason_before not in NOTE_REASONS:
        hold = NotesBehindHold(since=entry.at, reason=after.get("hold_reason"), reason_without_notes=reason_before)
    elif reason_before != hold.reason or not after.get("note_id"):
        hold.reason_without_notes = HoldReason.INSPECT
    hold.note_ids.add(after.get("note_id"))
    return hold


def undo_note_holds(holds: Mapping[UUID, NotesBehindHold], actor: Actor) -> None:
    """Give locked letters the hold that they would have without their notes, if any, and audit that."""
    letters = DeadLetter.objects.filter(pk__in=holds)
    letters_before = letters.only("recovery_status", "hold_reason").in_bulk()
    for reason in {hold.reason_without_notes for hold in holds.values()}:
        same_reason = letters.filter(pk__in=[pk for pk, hold in holds.items() if hold.reason_without_notes == reason])
        same_reason.update(hold_reason=reason)
        # An operator's hold on the letter or its group outlasts this event.
        apply_event(
            same_reason.filter(recovery_status=HELD).values_list("pk", flat=True),
            Event.HOLD if reason else Event.RELEASE,
        )
    changes = {
        pk: ChangeSet.compare(letters_before[pk], {"recovery_status": status, "hold_reason": reason})
        for pk, status, reason in letters.values_list("pk", "recovery_status", "hold_reason")
    }
    record_changes("triage", changes, actor, "")


def has_operator_hold(letter: DeadLetter) -> bool:
    """Return True if an operator has held the letter itself, and not only its group."""
    return letter.operator_disposition == Disposition.HOLD_INDEFINITELY and not letter.held_by_group


def end_operator_holds(letters: Iterable[DeadLetter], actor: Actor, reason: str) -> None:
    """End the operators' own holds on locked letters that a note holds too, so that they need attention again."""
    letter_ids = [letter.pk for letter in letters if has_operator_hold(letter)]
    if not letter_ids:
        return
    held = DeadLetter.objects.filter(pk__in=letter_ids)
    held.update(operator_disposition=Disposition.NONE, row_version=F("row_version") + 1)
    apply_policies(letter_ids)
    entries = [{"dead_letter_id": letter_id} for letter_id in letter_ids]
    log.record_many(entries, actor=actor, action="end_operator_hold", reason=reason)
