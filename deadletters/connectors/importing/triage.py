"""Copy the holds and notes that operators have put on failures in another system to the imported letters."""

from collections.abc import Mapping
from uuid import UUID

from django.db.models import F

from deadletters.base.digests import get_digest
from deadletters.common.text import excerpt
from deadletters.connectors.base import Triage
from deadletters.lifecycle.policies.decisions import apply_policies
from deadletters.lifecycle.rules import HELD, OPEN, Event
from deadletters.models import DeadLetter, Disposition, Note
from deadletters.models.origin import Origin

MAX_NOTE_LENGTH = 4_000
MAX_ACTOR_LENGTH = 200


def store_triage(source: str, triage_by_letter: Mapping[UUID, Triage]) -> None:
    """Copy to letters the holds and notes that operators have added in the source system since the last import.

    Each letter's JSON field `origin` remembers the hold and a hash of the note from the last import. Unchanged values
    are skipped, so that an import does not undo an operator's actions in the dashboard.

    Removing a hold in the source system does not release the letter, because an operator may have confirmed the hold in
    the dashboard.

    Locks: the letters, in id order.
    """
    held_ids = []
    letters = DeadLetter.objects.filter(pk__in=triage_by_letter, source_table=source)
    for letter_id, origin in letters.locked().values_list("pk", "origin"):
        triage = triage_by_letter[letter_id]
        assert origin is not None  # The letter was imported.
        note_digest = get_digest(triage.note, triage.actor) if triage.note or triage.actor else ""
        was_held, previous_digest = origin.get("is_held", False), origin.get("note_digest", "")
        if (triage.is_held, note_digest) != (was_held, previous_digest):
            imported: Origin = {"is_held": triage.is_held, "note_digest": note_digest}
            DeadLetter.objects.filter(pk=letter_id).update(origin=origin | imported)
        if note_digest and note_digest != previous_digest:
            _add_note(letter_id, triage.note, triage.actor or source)
        if triage.is_held and not was_held:
            held_ids.append(letter_id)

    if held_ids:
        # Hold the letters as an operator would. A letter that is already held is included, so that a hold from a policy
        # or a failure group becomes the letter's own.
        DeadLetter.objects.filter(pk__in=held_ids, recovery_status__in=(OPEN, HELD)).update(
            recovery_status=HELD,
            operator_disposition=Disposition.HOLD_INDEFINITELY,
            held_by_group=None,
            last_event=Event.HOLD,
            next_recovery_at=None,
            row_version=F("row_version") + 1,
        )
        apply_policies(held_ids)


def _add_note(letter_id: UUID, text: str, author: str) -> None:
    text, author = excerpt(text.strip(), MAX_NOTE_LENGTH), excerpt(author, MAX_ACTOR_LENGTH)
    DeadLetter.objects.filter(pk=letter_id).record_operator(author, text)  # Sets the last operator and note.
    if text:
        Note.objects.create(dead_letter_id=letter_id, text=text, author=author)
