"""Find notes: those that an operator should read before recovering letters, and those that match a search."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import Count, Exists, F, Min, OuterRef, Q, QuerySet, Subquery, Window
from django.db.models.functions import RowNumber

from deadletters.contents.payloads.letters import get_view_version
from deadletters.letters.search_index import fold, has_stale_rows
from deadletters.models import DeadLetter, DeadLetterSubject, GroupFingerprint, Note
from deadletters.models.subjects import select_first_subject
from deadletters.subjects.queries import find_retrying_subjects, has_masked_ids

MAX_RELATED_NOTES = 50
_TERM = re.compile(r'["“„]([^"“”„]*)["”“]|([^\s"“”„]+)')
"""Matches a phrase in quotes, or a word."""


@dataclass(frozen=True, kw_only=True)
class NotePage:
    """One page of the notes that match a search.

    Attributes:
        notes: Unmasked notes, newest first. A note that a bulk action added to several letters is listed once. Each has
            the attributes `other_copies`, `subject_type` and `subject_id`, and its letter's `message_type`,
            `first_subject_type` and `first_subject_id`.
        next_before: The `before` that selects the next page, or None if there is none.
        is_indexing: Some notes are waiting to be masked, and were not searched.
    """

    notes: Sequence[Note]
    next_before: datetime | None
    is_indexing: bool


def search_notes(text: str, *, limit: int, before: datetime | None = None) -> NotePage:
    """Return the newest notes that contain every word and quoted phrase of `text`, in any order and case.

    A blank text matches all notes.
    """
    matches = Note.objects.filter(written_at__lt=before) if before else Note.objects.all()
    if text.strip():
        matches = matches.filter(_match_terms(text), rules_version=get_view_version())
    # The notes of a bulk action have the same time.
    copies = matches.values("written_at", "author", "text").annotate(first_id=Min("pk"), total=Count("pk"))
    totals = dict(copies.order_by("-written_at", "author", "text").values_list("first_id", "total")[: limit + 1])

    on_page = _with_subjects(Note.objects.filter(pk__in=list(totals)[:limit])).select_related("group")
    on_page = on_page.annotate(message_type=F("dead_letter__message_type"), **select_first_subject("dead_letter"))
    notes: list[Any] = list(on_page.order_by("-written_at", "-pk"))
    _name_subjects_without_letters([note for note in notes if note.subject_key and not note.subject_type])
    for note in notes:
        note.other_copies = totals[note.pk] - 1
    return NotePage(
        notes=notes,
        next_before=notes[-1].written_at if notes and len(totals) > limit else None,
        is_indexing=bool(text.strip()) and has_stale_rows(Note),
    )


def _match_terms(text: str) -> Q:
    condition = Q()
    for phrase, word in _TERM.findall(text):
        words = [fold(part) for part in (phrase or word).split()]
        condition &= Q(*(Q(search_text__contains=part) for part in words))
        if len(words) > 1:  # A phrase may continue on the next line.
            condition &= Q(search_text__regex=r"\s+".join(map(re.escape, words)))
    return condition or Q(search_text__contains=fold(text.strip()))  # The text has only quotation marks.


def _name_subjects_without_letters(notes: Sequence[Any]) -> None:
    """Set `subject_type` and `subject_id` from what each note has stored, or else from a retrying message."""
    # A message or a masking rule that has arrived since the note was written may mask the stored ID.
    stored_types = {note.stored_subject_type for note in notes} - {None}
    shown_types = {subject_type for subject_type in stored_types if not has_masked_ids(subject_type)}
    retrying = find_retrying_subjects(
        {note.subject_key for note in notes if note.stored_subject_type not in shown_types}
    )
    for note in notes:
        if note.stored_subject_type in shown_types:
            note.subject_type, note.subject_id = note.stored_subject_type, note.stored_subject_id
        elif note.subject_key in retrying:
            note.subject_type, note.subject_id = retrying[note.subject_key]


def get_related_notes(letter_ids: Sequence[UUID] | QuerySet[Any, Any], *conditions: Q) -> Sequence[Note]:
    """Return the latest notes on the given letters, on their groups and on their subjects, with one query.

    The result starts with the newest note of each group, subject and letter, followed by the second newest of each, and
    so on. A long discussion on one of them therefore cannot push out the notes on the others.

    Args:
        letter_ids: The IDs of the letters, as a list or a subquery.
        conditions: Extra filters on `Note`, for example to leave out the notes that a page shows elsewhere.

    Returns:
        Up to `MAX_RELATED_NOTES` unmasked notes. Each is annotated with `total`, the number of notes without that
        limit, and with `subject_type` and `subject_id`, which may be None.
    """
    letters = DeadLetter.objects.filter(
        pk__in=letter_ids, error_fingerprint=OuterRef("fingerprint"), error_fingerprint_version=OuterRef("version")
    )
    groups = GroupFingerprint.objects.filter(Exists(letters)).values("group")
    subjects = DeadLetterSubject.objects.filter(dead_letter__in=letter_ids).values("subject_key")
    on_letters = Note.objects.filter(dead_letter__in=letter_ids)
    note_ids = on_letters.values("pk").union(
        Note.objects.filter(group__in=groups).values("pk"), Note.objects.filter(subject_key__in=subjects).values("pk")
    )
    newest_first = [F("written_at").desc(), F("pk").desc()]
    notes = _with_subjects(Note.objects.filter(*conditions, pk__in=note_ids)).annotate(
        total=Window(Count("pk")),
        rank=Window(RowNumber(), partition_by=["group", "subject_key", "dead_letter"], order_by=newest_first),
        is_on_group=Q(group__isnull=False),
        is_on_subject=Q(subject_key__isnull=False),
    )
    notes = notes.order_by("rank", "-is_on_group", "-is_on_subject", *newest_first)
    return list(notes.select_related("group")[:MAX_RELATED_NOTES])


def _with_subjects(notes: QuerySet[Note]) -> QuerySet[Note]:
    """Annotate notes with `subject_type` and `subject_id`. Both are None unless the note's subject has a letter."""
    # Look up the type and ID on any letter that has the subject, because it knows whether the ID is masked. The
    # ordering makes PostgreSQL use the index. Otherwise it expects an early match, and scans the table for each note.
    subject = DeadLetterSubject.objects.filter(subject_key=OuterRef("subject_key")).order_by("dead_letter_id")
    return notes.annotate(
        subject_type=Subquery(subject.values("type")[:1]),
        subject_id=Subquery(subject.values("id")[:1]),
    )
