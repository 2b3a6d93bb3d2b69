"""Notes on letters and on groups."""

from datetime import timedelta
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import transaction
from django.db.models import Exists, OuterRef, Q, QuerySet
from django.db.models.functions import Now
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize
from deadletters.core import permissions
from deadletters.models import DeadLetter, FailureGroup, Note
from queues.core.text import make_storable

MAX_NOTE = 4_000
"""Characters of a note."""
SENT_AGAIN = timedelta(minutes=2)
"""Time in which a person's last text is the same note when it comes again: its answer was late."""


@transaction.atomic
def add_note(*, text: str, user: Any, dead_letter_id: UUID | None = None, group_id: UUID | None = None) -> Note:
    """Write a note on a letter or on a group; one that is sent again is the one that was written, see SENT_AGAIN.

    Raises PermissionDenied, DeadLetter.DoesNotExist, FailureGroup.DoesNotExist, ValidationError.
    """
    by = authorize(user, permissions.TRIAGE)
    kept = kept_text(text)
    _lock(dead_letter_id, group_id)
    if written := already_written(kept, by).filter(dead_letter_id=dead_letter_id, group_id=group_id).first():
        return written
    note = Note.objects.create(dead_letter_id=dead_letter_id, group_id=group_id, text=kept, author=by.name)
    after = {"note_id": note.pk}
    log.record(actor=by, action="note", dead_letter_id=dead_letter_id, group_id=group_id, after=after)
    return note


def kept_text(text: str) -> str:
    """Return a note's text as it is kept; raises ValidationError."""
    kept = make_storable(text.replace("\r\n", "\n").strip())
    if not kept:
        raise ValidationError(_("A note needs some text."), code="invalid_note")
    if len(kept) > MAX_NOTE:
        raise ValidationError(
            _("A note may have %(most)s characters; this one has %(n)s.")
            % {"most": f"{MAX_NOTE:,}", "n": f"{len(kept):,}"},
            code="invalid_note",
        )
    return kept


def already_written(text: str, by: Actor) -> QuerySet[Note]:
    """Return the notes that a person wrote just now with this text, as it is kept, and none after it on the same."""
    same = Q(dead_letter=OuterRef("dead_letter")) | Q(group=OuterRef("group"))
    later = Note.objects.filter(same, author=by.name, pk__gt=OuterRef("pk"))
    return Note.objects.filter(~Exists(later), author=by.name, text=text, written_at__gt=Now() - SENT_AGAIN)


def _lock(dead_letter_id: UUID | None, group_id: UUID | None) -> None:
    """Lock what a note is on, so that of two that come at once the second finds the first."""
    if (dead_letter_id is None) == (group_id is None):
        raise TypeError("a note is on a letter or on a group")
    if dead_letter_id is not None and not _locked(DeadLetter, dead_letter_id):
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    if group_id is not None and not _locked(FailureGroup, group_id):
        raise FailureGroup.DoesNotExist(str(group_id))


def _locked(kind: type[DeadLetter | FailureGroup], key: UUID) -> bool:
    return bool(kind._default_manager.select_for_update(no_key=True).filter(pk=key).values_list("pk"))
