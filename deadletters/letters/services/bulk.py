"""Apply one triage action, such as Hold or Give up, to many letters.

`resolve_selection` turns the user's selection into letter IDs. `bulk_triage` changes those letters in batches, and
counts the letters that it has to skip.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import reduce
from itertools import batched
from operator import or_
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import Max, QuerySet
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize_selection
from deadletters.base.exceptions import field_error
from deadletters.base.fields import clean_note
from deadletters.base.filters.selection import Letters, Matching
from deadletters.base.source_permissions import get_allowed_sources
from deadletters.common.text import make_storable
from deadletters.connectors.remote.services import revoke_tokens
from deadletters.letters.actions import BULK_ACTIONS, TRIAGE_COLUMNS, Action
from deadletters.letters.forms import LetterTriageForm
from deadletters.letters.queries.omissions import select_for_action
from deadletters.letters.search_index import get_note_index
from deadletters.letters.services.changes import ChangeSet
from deadletters.letters.services.inspection import NoteHold, hold_for_note, record_note_hold
from deadletters.letters.services.note_holds import end_operator_holds, find_note_holds
from deadletters.letters.services.triage import find_refused_retries, get_action, record_changes, save_values
from deadletters.lifecycle.transitions import Cancellation
from deadletters.models import DeadLetter, HoldReason, Note
from queues.masking.text import mask_text
from queues.store.controls import database_now

MAX_LETTERS = 10_000
BATCH_ROWS = 500
"""Letters per transaction."""
CONFIRM_ABOVE = 100
"""For larger selections, the user confirms by typing the number of letters."""


@dataclass(frozen=True, kw_only=True)
class BulkResult:
    """The result of a bulk action.

    Attributes:
        changes: The changes, by letter ID. A letter that needed no change is left out.
        unchanged_ids: The letters that needed no change.
        refused: The letters whose status or warnings do not allow the action.
        noted_ids: The letters that were skipped because a note or an erasure holds them.
        skipped: The number of skipped letters for each reason. The keys are translated labels.
        started_at: The database time at which the request began.
        cancellation: The recoveries that were cancelled, and those that could no longer be cancelled.
        note_hold: The letters that a note has held.
    """

    changes: Mapping[UUID, ChangeSet] = field(default_factory=dict)
    unchanged_ids: Sequence[UUID] = ()
    refused: Sequence[DeadLetter] = ()
    noted_ids: Sequence[UUID] = ()
    skipped: Mapping[str, int] = field(default_factory=dict)
    started_at: datetime | None = None
    cancellation: Cancellation = field(default_factory=Cancellation)
    note_hold: NoteHold = field(default_factory=NoteHold)

    @property
    def ids(self) -> list[UUID]:
        """The letters that were changed."""
        return list(self.changes)

    @property
    def count(self) -> int:
        return len(self.changes)


def adds_recovering(scope: Letters | Matching, action: Action) -> bool:
    """Return True if recovering letters should be added to the selection of a bulk action.

    This applies when an operator holds or gives up all open letters that match a filter. Some of them may have started
    recovering since the operator saw the list. Including those letters lets the action cancel their recoveries.
    """
    return action.cancels_recovery and isinstance(scope, Matching) and scope.filters.status == "open"


def find_noted(ids: Sequence[UUID], action: Action) -> set[UUID]:
    """Return the IDs of the letters on which `action` would end the hold of a note or an erasure."""
    if "hold_reason" not in action.values:
        return set()
    letters = DeadLetter.objects.filter(pk__in=ids)
    return {*find_note_holds(letters), *letters.filter(hold_reason=HoldReason.ERASED).values_list("pk", flat=True)}


def resolve_selection(scope: Letters | Matching, *, now: datetime, with_recovering: bool = False) -> Sequence[UUID]:
    """Return the IDs of the selected letters.

    Args:
        scope: Either a list of letters (`Letters`), or all letters that match a filter (`Matching`).
        now: The reference time for relative dates in the filter.
        with_recovering: Also include the recovering letters that match the filter's other terms.

    Raises:
        ValidationError: The filter matches more than `MAX_LETTERS`, or it searches letters that cannot all be read.
    """
    if isinstance(scope, Letters):
        return list(dict.fromkeys(scope.ids))
    ids: list[UUID] = []
    for letters in select_letters(scope, now=now, with_recovering=with_recovering):
        ids += letters.order_by().values_list("pk", flat=True)[: MAX_LETTERS + 1 - len(ids)]
    if len(ids) > MAX_LETTERS:
        message = _("More than %(limit)s letters match. Narrow the filter.")
        raise ValidationError(message % {"limit": f"{MAX_LETTERS:,}"}, code="too_many")
    return ids


def select_letters(scope: Matching, *, now: datetime, with_recovering: bool) -> list[QuerySet[DeadLetter]]:
    """Return the letters that match a filter as disjoint querysets, without a limit. See `resolve_selection`."""
    querysets = list(select_for_action(scope.filters, now=now))
    if with_recovering:
        querysets += select_for_action(replace(scope.filters, status="recovering"), now=now)
    return querysets


def bulk_triage(
    *,
    user: Any,
    ids: Iterable[UUID],
    action: str,
    changes: Mapping[str, Any] | None = None,
    reason: str = "",
    description: str,
    hold_noted: bool = False,
    is_by_filter: bool = False,
) -> BulkResult:
    """Apply one action to many letters.

    A letter is skipped if the action is not possible for it, or if the user's permission does not cover its source.
    Each batch is its own transaction. The audit log gets one entry for each changed letter, and one for the result.
    A request of several batches also gets an entry for its start.

    Args:
        user: The acting user, who needs the action's permission.
        ids: At most MAX_LETTERS ids.
        action: One of `BULK_ACTIONS`.
        changes: The values of the action's fields, or the `text` of a note.
        reason: A comment for the audit log. It is required if the action has `needs_reason`.
        description: The selection as it was shown to the user, for the audit log.
        hold_noted: A note also holds its letters for inspection.
        is_by_filter: A filter has selected the letters, so the user may not have read their notes. A letter that a
            note holds then stays held, and only an operator's hold on it ends.

    Raises:
        PermissionDenied: The user lacks the permission, or has it for none of the letters.
        ValidationError: The action or a value is invalid, or there are too many ids.
    """
    rule = get_action(action, BULK_ACTIONS)
    letter_ids = sorted(set(ids))
    actor = authorize_selection(user, rule.permission, DeadLetter.objects.filter(pk__in=letter_ids))
    sources = get_allowed_sources(user, rule.permission)
    rule.check_reason(reason)
    changes = changes or {}
    note = clean_note(changes.get("text", "")) if action == "note" else ""
    # The new column values are those that the user has entered, such as an owner, and those that the action fixes.
    values = LetterTriageForm({name: changes.get(name) for name in rule.fields}, reason=reason).get_values()
    values |= rule.get_values()
    if len(letter_ids) > MAX_LETTERS:
        raise field_error(
            "letters", _("are limited to %(limit)s at a time") % {"limit": f"{MAX_LETTERS:,}"}, code="too_many"
        )

    all_changes: dict[UUID, ChangeSet] = {}
    unchanged_ids: list[UUID] = []
    refused_letters: list[DeadLetter] = []
    all_noted_ids: list[UUID] = []
    skipped = Counter[str]()
    started_at = database_now()
    request = {"action": action, "selected": len(letter_ids), "scope": mask_text(make_storable(description))}
    cancellation = Cancellation()
    note_hold = NoteHold()
    for start in range(0, len(letter_ids), BATCH_ROWS):
        batch = letter_ids[start : start + BATCH_ROWS]
        with transaction.atomic():
            selected = DeadLetter.objects.filter(pk__in=batch)
            forbidden_count = 0 if sources.is_all else selected.exclude(sources.as_filter()).count()
            letters = list(selected.filter(sources.as_filter()).locked().only(*TRIAGE_COLUMNS, *rule.obstacle_columns))
            # An obstacle is the reason why the action is not possible for a letter, such as its status.
            allowed = [letter for letter in letters if not rule.get_obstacle(letter)]
            refused = find_refused_retries(allowed, values)
            allowed = [letter for letter in allowed if letter.pk not in refused]
            noted_ids = find_noted([letter.pk for letter in allowed], rule) if is_by_filter else set()
            end_operator_holds((letter for letter in allowed if letter.pk in noted_ids), actor, reason)
            allowed = [letter for letter in allowed if letter.pk not in noted_ids]
            if note:
                changed = _add_notes(allowed, note, actor, reason, started_at)
                note_hold += _hold_noted(allowed, note, actor, is_wanted=hold_noted)
            else:
                changed = save_values(allowed, values, actor, reason)
            batch_cancellations = (change.cancellation for change in changed.values())
            cancellation |= reduce(or_, batch_cancellations, Cancellation())
            all_changes |= changed
            if start + BATCH_ROWS >= len(letter_ids):  # This is the last batch.
                _record_result(actor, {**request, "letters": len(all_changes)}, cancellation, reason)
            elif start == 0:  # An error in a later batch would leave the request without any entry.
                log.record(actor=actor, action="bulk_triage_start", after=request, reason=reason)
        allowed_ids = {letter.pk for letter in allowed}
        unchanged_ids += allowed_ids - changed.keys()
        refused_letters += [letter for letter in letters if letter.pk not in allowed_ids and letter.pk not in noted_ids]
        all_noted_ids += noted_ids
        # Count the skipped letters by reason. Adding counters drops the reasons whose count is zero.
        obstacles = [rule.get_obstacle(letter) for letter in letters]
        skipped += Counter(obstacle for obstacle in obstacles if obstacle)
        skipped += Counter(
            {
                _("with warnings"): len(refused),
                _("held by a note or an erasure"): len(noted_ids),
                _("of sources that your permission does not cover"): forbidden_count,
                _("already up to date"): len(allowed) - len(changed),
                _("gone"): len(batch) - len(letters) - forbidden_count,
            }
        )
    return BulkResult(
        changes=all_changes,
        unchanged_ids=unchanged_ids,
        refused=refused_letters,
        noted_ids=all_noted_ids,
        skipped=dict(skipped),
        started_at=started_at,
        cancellation=cancellation,
        note_hold=note_hold,
    )


def _record_result(actor: Actor, result: Mapping[str, object], cancellation: Cancellation, reason: str) -> None:
    """Write the audit entries that sum up all batches."""
    log.record(actor=actor, action="bulk_triage", after=result, reason=reason)
    if cancellation:
        log.record(actor=actor, action="cancel_recoveries", after=cancellation.as_json(), reason=reason)


def revoke_and_hold(*, user: Any, name: str, token_id: int | None = None, reason: str = "") -> tuple[int, int]:
    """Revoke the access tokens of the source `name`, and hold all its unresolved letters.

    Whoever had a token may have used it to forge letters. With `token_id`, only that token is revoked.

    Returns:
        The numbers of revoked tokens and of newly held letters.
    """
    log.authorize(user, get_action("hold", BULK_ACTIONS).permission, sources=[name])
    revoked = revoke_tokens(user=user, name=name, token_id=token_id, reason=reason)
    held = triage_unresolved(
        user=user, action="hold", source=name, reason=reason or "A token of the source was revoked."
    )
    return revoked, held


def triage_unresolved(
    *, user: Any, action: str, source: str | None = None, changes: Mapping[str, Any] | None = None, reason: str = ""
) -> int:
    """Apply an action to all unresolved letters, or to those of one `source`, and return the number changed."""
    # Whichever action is applied, the unresolved statuses are those that allow Hold: open, held and recovering.
    letters = DeadLetter.objects.filter(recovery_status__in=get_action("hold", BULK_ACTIONS).statuses)
    if source:
        letters = letters.filter(source_table=source)
    ids = list(letters.newest_first().values_list("pk", flat=True))
    description = f"source={source or '*'}"
    changed_count = 0
    for chunk in batched(ids, MAX_LETTERS):
        result = bulk_triage(
            user=user, ids=chunk, action=action, changes=changes, reason=reason, description=description
        )
        changed_count += result.count
    return changed_count


def _hold_noted(letters: Sequence[DeadLetter], text: str, actor: Actor, *, is_wanted: bool) -> NoteHold:
    """Hold letters to which the actor has just added the note `text`."""
    if not is_wanted:
        return NoteHold()
    hold = hold_for_note([letter.pk for letter in letters])
    notes = Note.objects.filter(dead_letter__in=letters, author=actor.name, text=text)
    record_note_hold(hold, dict(notes.values_list("dead_letter").annotate(Max("pk"))), actor)
    return hold


def _add_notes(
    letters: Sequence[DeadLetter], text: str, actor: Actor, reason: str, written_at: datetime
) -> dict[UUID, ChangeSet]:
    """Add and audit the same note on each letter, and return the changes by letter ID.

    A letter is skipped if the actor has just added that note to it, as when a form is submitted twice. All batches
    pass the same `written_at`, by which the notes are later recognized as copies of each other.
    """
    earlier_notes = Note.objects.find_duplicates(text, actor.name).filter(dead_letter__in=letters)
    duplicates = set(earlier_notes.values_list("dead_letter", flat=True))
    index = get_note_index(text)
    notes = {
        letter.pk: Note(dead_letter=letter, text=text, author=actor.name, written_at=written_at, **index)
        for letter in letters
        if letter.pk not in duplicates
    }
    Note.objects.bulk_create(notes.values())
    DeadLetter.objects.filter(pk__in=notes).record_operator(actor.name, text)
    changes = {letter_id: ChangeSet(after={"note_id": note.pk}) for letter_id, note in notes.items()}
    record_changes("note", changes, actor, reason)
    return changes
