"""Apply one triage action to many letters."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import F
from django.utils.translation import gettext as _
from django.utils.translation import gettext_noop

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize
from deadletters.core import permissions
from deadletters.core.exceptions import field_error
from deadletters.filters.selection import Letters, Matching
from deadletters.letters.queries import listing
from deadletters.letters.services.changes import MAX_OWNER, ChangeSet, add_derived_change, text_cleaner
from deadletters.letters.services.notes import clean_note, find_duplicates
from deadletters.letters.services.transitions import set_dispositions
from deadletters.models import DeadLetter, Disposition, Note, OperatorAction, RecoveryStatus
from deadletters.policies import apply
from deadletters.policies.rules import Event, next_disposition, next_status
from queues.core.redaction import mask_text
from queues.core.text import make_storable

MAX_LETTERS = 10_000
BATCH_ROWS = 500
"""Letters per transaction."""
CONFIRM_ABOVE = 100
"""For larger selections, the user confirms by typing the number of letters."""

DECISIONS = {"hold": Event.HOLD, "release": Event.RELEASE, "give_up": Event.GIVE_UP, "reopen": Event.REOPEN}
ACTIONS = (*DECISIONS, "assign", "note")

# Reasons for skipping a letter. They are translated when displayed.
UNCHANGED = gettext_noop("already up to date")
WRONG_STATUS: Mapping[int, str] = {
    RecoveryStatus.PENDING: "open",
    RecoveryStatus.RECOVERING: "recovering",
    RecoveryStatus.HELD: "held",
    RecoveryStatus.RECOVERED: "recovered",
    RecoveryStatus.PERMANENTLY_FAILED: "given up",
    RecoveryStatus.REDELIVERED: "redelivered",
}

_FIELDS = (
    "recovery_status",
    "operator_disposition",
    "owner",
    "source_table",
    "perspective_name",
    "stream_id",
)

_BatchResult = tuple[dict[UUID, ChangeSet], Counter[str]]
"""The changes by letter id, and the number of skipped letters by reason."""


@dataclass(frozen=True, kw_only=True)
class BulkAction:
    """An action to apply to each selected letter.

    Attributes:
        name: One of ACTIONS.
        value: The owner for "assign", or the text for "note".
        reason: An optional comment for the audit log.
    """

    name: str
    value: str = ""
    reason: str = ""


@dataclass(frozen=True, kw_only=True)
class BulkResult:
    """The ids of the changed letters, the number skipped by reason, and the time of the first audit entry."""

    ids: Sequence[UUID] = ()
    skipped: Mapping[str, int] = field(default_factory=dict)
    started_at: datetime | None = None

    @property
    def count(self) -> int:
        return len(self.ids)


def resolve_selection(scope: Letters | Matching, *, now: datetime) -> Sequence[UUID]:
    """Return the ids of the selected letters. Raise `ValidationError` if a filter matches more than MAX_LETTERS."""
    if isinstance(scope, Letters):
        return list(dict.fromkeys(scope.ids))
    ids: list[UUID] = []
    for letters in listing.select_for_action(scope.filters, now=now):
        ids += letters.order_by().values_list("pk", flat=True)[: MAX_LETTERS + 1 - len(ids)]
    if len(ids) > MAX_LETTERS:
        message = _("More than %(limit)s letters match. Narrow the filter.")
        raise ValidationError(message % {"limit": f"{MAX_LETTERS:,}"}, code="too_many")
    return ids


def count_applicable(states: Mapping[tuple[int, int], int], action_name: str) -> int:
    """Return how many letters an action applies to, given their counts by (recovery status, disposition)."""
    event = DECISIONS.get(action_name)
    return sum(count for state, count in states.items() if event is None or not _get_skip_reason(*state, event))


def bulk_triage(*, user: Any, ids: Iterable[UUID], action: BulkAction, description: str) -> BulkResult:
    """Apply an action to letters, skipping those to which it does not apply.

    Each batch is its own transaction. The audit log gets one entry for the request, which includes `description`
    (the selection as shown to the user), and one for each changed letter.

    Raises:
        PermissionDenied: The user may not triage.
        ValidationError: The action is invalid, or there are more than MAX_LETTERS ids.
    """
    actor = authorize(user, permissions.TRIAGE)
    if action.name not in ACTIONS:
        raise field_error("action", _("must be one of %(choices)s") % {"choices": ", ".join(ACTIONS)})
    owner = text_cleaner("owner", MAX_OWNER)(action.value) if action.name == "assign" else None
    note = clean_note(action.value) if action.name == "note" else ""
    reason = mask_text(make_storable(action.reason))
    letter_ids = sorted(set(ids))
    if len(letter_ids) > MAX_LETTERS:
        raise field_error(
            "letters", _("are limited to %(limit)s at a time") % {"limit": f"{MAX_LETTERS:,}"}, code="too_many"
        )

    changed_ids: list[UUID] = []
    skipped = Counter[str]()
    started_at = None
    for start in range(0, len(letter_ids), BATCH_ROWS):
        batch = letter_ids[start : start + BATCH_ROWS]
        with transaction.atomic():
            if start == 0:
                request = {
                    "action": action.name,
                    "letters": len(letter_ids),
                    "scope": mask_text(make_storable(description)),
                }
                started_at = log.record(actor=actor, action="bulk_triage", after=request, reason=reason).at
            letters = list(DeadLetter.objects.filter(pk__in=batch).locked().only(*_FIELDS))
            if action.name == "assign":
                changes, batch_skipped = _assign(letters, owner)
            elif action.name == "note":
                changes, batch_skipped = _add_notes(letters, note, actor)
            else:
                changes, batch_skipped = _decide(letters, DECISIONS[action.name])
            OperatorAction.objects.bulk_create(
                OperatorAction(
                    actor=actor.name,
                    actor_id=actor.id,
                    action="note" if note else "triage",
                    dead_letter_id=letter_id,
                    before=change.before or None,
                    after=change.after,
                    reason=reason,
                )
                for letter_id, change in changes.items()
            )
        changed_ids.extend(changes)
        skipped += batch_skipped + Counter(gone=len(batch) - len(letters))
    return BulkResult(ids=changed_ids, skipped=dict(skipped), started_at=started_at)


def _get_skip_reason(status: int, disposition: int, event: Event) -> str:
    new_status = next_status(status, event)
    if new_status is None:
        return WRONG_STATUS[status]
    return UNCHANGED if (new_status, next_disposition(Disposition.NONE, event)) == (status, disposition) else ""


def _decide(letters: Sequence[DeadLetter], event: Event) -> _BatchResult:
    skipped = Counter[str]()
    eligible = []
    for letter in letters:
        if reason := _get_skip_reason(letter.recovery_status, letter.operator_disposition, event):
            skipped[reason] += 1
        else:
            eligible.append(letter)

    # Giving up a letter locks its stream. A consistent stream order prevents deadlocks.
    by_stream = sorted(
        eligible,
        key=lambda letter: (letter.source_table, letter.perspective_name or "", letter.stream_id or UUID(int=0)),
    )
    disposition = next_disposition(Disposition.NONE, event)
    rejections = set_dispositions([letter.pk for letter in by_stream], disposition)

    changes = {}
    for letter in eligible:
        if reason := rejections[letter.pk]:
            skipped[reason] += 1
            continue
        change = add_derived_change(ChangeSet(), letter, "operator_disposition", disposition)
        changes[letter.pk] = add_derived_change(
            change, letter, "recovery_status", next_status(letter.recovery_status, event)
        )
    apply.apply_policies(list(changes))
    return changes, skipped


def _assign(letters: Sequence[DeadLetter], owner: object) -> _BatchResult:
    old_owners = {letter.pk: letter.owner for letter in letters if (letter.owner or None) != owner}
    changes = {
        letter_id: ChangeSet(before={"owner": old_owner}, after={"owner": owner})
        for letter_id, old_owner in old_owners.items()
    }
    DeadLetter.objects.filter(pk__in=changes).update(owner=owner, row_version=F("row_version") + 1)
    return changes, Counter({UNCHANGED: len(letters) - len(old_owners)})


def _add_notes(letters: Sequence[DeadLetter], text: str, actor: Actor) -> _BatchResult:
    duplicates = set(find_duplicates(text, actor).filter(dead_letter__in=letters).values_list("dead_letter", flat=True))
    notes = {
        letter.pk: Note(dead_letter=letter, text=text, author=actor.name)
        for letter in letters
        if letter.pk not in duplicates
    }
    Note.objects.bulk_create(notes.values())
    changes = {letter_id: ChangeSet(after={"note_id": note.pk}) for letter_id, note in notes.items()}
    return changes, Counter({UNCHANGED: len(duplicates)})
