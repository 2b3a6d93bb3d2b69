"""Read-only columns shared by several model admins."""

from collections.abc import Iterable
from typing import Any
from uuid import UUID

from django.contrib import admin
from django.template.loader import render_to_string
from django.urls import NoReverseMatch, reverse
from django.utils.text import Truncator

from deadletters.base.filters import reason_name
from deadletters.base.labels import display_name, get_label, get_reason_title, source_label
from deadletters.common.text import truncate
from deadletters.models import DeadLetter, FailureGroup
from deadletters.models.subjects import select_first_subject
from queues.admin.base import EMPTY, MAX_LINE, table
from queues.admin.columns import MAX_NAME_LENGTH, format_name
from queues.masking.text import mask_subject, mask_text

MAX_RELATED_ROWS = 100
MAX_NOTE_LENGTH = 500
NARROW_LENGTH = 24
"""Maximum characters of a name in the narrow columns of a list."""


def render_link(text: str, view_name: str, *args: Any, **url_parts: Any) -> str:
    """Render a link to a view, or a dash if the host project does not serve it. `reverse()` takes `url_parts`."""
    try:
        url = reverse(view_name, args=args, **url_parts)
    except NoReverseMatch:
        return EMPTY
    return render_to_string("admin/deadletters/link.html", {"url": url, "text": text})


@admin.display(description="reason")
def reason_label(obj: Any) -> str:
    """Return the label of a letter's failure reason, preferring the more specific reason that its source reported."""
    if obj.source_reason:
        return get_reason_title(obj.source_reason)
    return get_label(reason_name(obj.failure_reason))


@admin.display(description="comment")
def comment(obj: Any) -> str:
    """Return the user's comment, which is stored in the `reason` column, with secrets masked."""
    return Truncator(display_name(obj.reason)).chars(MAX_LINE)


@admin.display(description="source")
def source_name(rule: Any) -> str:
    return display_name(source_label(rule.source)) if rule.source else "All"


def name_letter(message_type: str, subject_type: str | None, subject_id: str | None) -> str:
    """Name a letter by its masked first subject and its task, such as "order 42 · shop.SendReceipt"."""
    subject = name_subject(subject_type, subject_id or "") if subject_type else ""
    return " · ".join(filter(None, [subject, format_name(message_type)]))


def name_letters(letter_ids: Iterable[UUID | None]) -> dict[UUID | None, str]:
    """Return `name_letter` for those of the letters that still exist, in one query."""
    letters = DeadLetter.objects.filter(pk__in=[letter_id for letter_id in letter_ids if letter_id])
    rows = letters.values_list("pk", "message_type", *select_first_subject("pk").values())
    return {letter_id: name_letter(*parts) for letter_id, *parts in rows}


def format_narrow(name: str) -> str:
    return format_name(name, NARROW_LENGTH)


def name_subject(subject_type: str, subject_id: str, limit: int = MAX_NAME_LENGTH) -> str:
    return " ".join(format_name(part, limit) for part in (subject_type, mask_subject(subject_type, subject_id)))


@admin.display(description="how the task failed")
def cause_label(obj: Any) -> str:
    return get_label(mask_text(obj.cause)) if obj.cause else "not recorded"


@admin.display(description="notes")
def notes_table(obj: DeadLetter | FailureGroup) -> str:
    notes = obj.notes.order_by("-written_at", "-id")[:MAX_RELATED_ROWS]
    rows = [(note.written_at, note.author, truncate(mask_text(note.text), MAX_NOTE_LENGTH)) for note in notes]
    return table(("time", "author", "text"), rows)
