"""Point an operator to the rows that have a bare ID, without showing the ID or any other text of those rows."""

from typing import NamedTuple
from uuid import UUID

from django.db.models import Model
from django.urls import reverse
from django.utils.text import capfirst
from django.utils.translation import gettext as _

from deadletters.base.filters import NumberedCursor
from deadletters.models import AuditText, DeadLetterSubject, FailureGroup, Note, OperatorAction, RecoveryRun, SavedView


class Example(NamedTuple):
    """A row to review. `url` is the path of a page that shows the row, or "" if there is none."""

    label: str
    url: str = ""


def build_example(model: type[Model], key: int | UUID) -> Example:
    if model in (AuditText, OperatorAction):
        entries = OperatorAction.objects.filter(**{"text" if model is AuditText else "pk": key})
        if entry := entries.order_by("pk").values_list("pk", "at", named=True).last():
            cursor = NumberedCursor(at=entry.at, position=entry.pk + 1)  # The page starts after the cursor.
            url = reverse("deadletters:audit_list", query={"after": str(cursor)})
            return Example(_("Audit entry %(id)s") % {"id": entry.pk}, url)
    label = f"{capfirst(model._meta.verbose_name)} {key}"
    if model is SavedView:
        if SavedView.objects.filter(pk=int(key), is_shared=True).exists():
            return Example(label, reverse("deadletters:saved_view_detail", args=[key]))
        return Example(_("Private view %(id)s") % {"id": key})
    if model is FailureGroup:
        return Example(label, reverse("deadletters:group_detail", args=[key]))
    if model is RecoveryRun:
        return Example(label, reverse("deadletters:run_detail", args=[key]))
    return Example(label)


def find_showing_letter(note_id: int | UUID) -> UUID | None:
    """Return a letter whose page shows a note: the note's own letter, or one of its group or subject."""
    note = Note.objects.filter(pk=int(note_id)).first()
    if note is None:
        return None
    if note.group:
        return note.group.sample_letter_id
    if note.subject_key:
        links = DeadLetterSubject.objects.filter(subject_key=note.subject_key).order_by("dead_letter_id")
        return links.values_list("dead_letter_id", flat=True).last()
    return note.dead_letter_id
