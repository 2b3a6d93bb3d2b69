"""The notes that an operator should read before recovering letters."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from django.db.models import Count, Exists, F, OuterRef, Q, QuerySet, Subquery, Window
from django.db.models.functions import RowNumber

from deadletters.models import DeadLetter, DeadLetterSubject, GroupFingerprint, Note

MAX_RELATED_NOTES = 50


def get_related_notes(letter_ids: Sequence[UUID] | QuerySet[Any, Any], *conditions: Q) -> Sequence[Note]:
    """Return the latest notes on some letters, their groups and their subjects, with one query.

    The newest note of each group, subject and letter comes first, so that a long discussion cannot hide another
    target's note. `conditions` leave out the notes that a page shows elsewhere.

    Returns:
        Up to `MAX_RELATED_NOTES` unmasked notes. Each has `subject_type` and `subject_id`, which may be None, and
        `total`, the number of notes without that limit.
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
    # Without the order of the index, PostgreSQL expects an early match and scans the whole table for each note.
    subject = DeadLetterSubject.objects.filter(subject_key=OuterRef("subject_key")).order_by("dead_letter_id")
    newest_first = [F("written_at").desc(), F("pk").desc()]
    notes = Note.objects.filter(*conditions, pk__in=note_ids).annotate(
        subject_type=Subquery(subject.values("type")[:1]),
        subject_id=Subquery(subject.values("id")[:1]),
        total=Window(Count("pk")),
        rank=Window(RowNumber(), partition_by=["group", "subject_key", "dead_letter"], order_by=newest_first),
        is_on_group=Q(group__isnull=False),
        is_on_subject=Q(subject_key__isnull=False),
    )
    notes = notes.order_by("rank", "-is_on_group", "-is_on_subject", *newest_first)
    return list(notes.select_related("group")[:MAX_RELATED_NOTES])
