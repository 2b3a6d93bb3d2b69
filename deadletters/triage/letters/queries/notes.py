"""Find the notes that an operator should read before recovering letters."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from django.db.models import Count, Exists, F, OuterRef, Q, QuerySet, Subquery, Window
from django.db.models.functions import RowNumber

from deadletters.models import DeadLetter, DeadLetterSubject, GroupFingerprint, Note

MAX_RELATED_NOTES = 50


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
    # A note stores only a hash of its subject, so look up the type and ID on any letter that has the subject. The
    # ordering makes PostgreSQL use the index. Otherwise it expects an early match, and scans the table for each note.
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
