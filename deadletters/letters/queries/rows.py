"""Rows of the letter list."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from uuid import UUID

from django.db.models import Count, Window

from deadletters.letters.actions import TRIAGE_COLUMNS
from deadletters.models import DeadLetter, DeadLetterSubject

LIST_FIELDS = (
    "dead_letter_id",
    "dead_lettered_at",
    "source_table",
    "message_type",
    "failure_reason",
    "cause",
    "error_line",
    "attempts_when_dlq",
    "occurrence_count",
    "held_by_group",
    "destination",
    "perspective_name",
    "edited_version",
    "row_version",
    *TRIAGE_COLUMNS,
)
"""The columns that lists load. Payloads and full error texts are left out because they can be very large."""


@dataclass(frozen=True, kw_only=True)
class LetterRow:
    """A letter with its first subject and the number of further subjects."""

    letter: DeadLetter
    subject: DeadLetterSubject | None
    more_subjects: int


def with_subjects(letters: Sequence[DeadLetter]) -> Sequence[LetterRow]:
    """Build a row for each letter, loading the subjects in one query."""
    first_subjects = (
        DeadLetterSubject.objects.filter(dead_letter__in=letters)
        .annotate(total=Window(Count("*"), partition_by="dead_letter_id"))
        .order_by("dead_letter_id", "position")
        .distinct("dead_letter_id")
    )
    by_letter = {subject.dead_letter_id: subject for subject in first_subjects}
    rows = []
    for letter in letters:
        subject = by_letter.get(letter.pk)
        rows.append(LetterRow(letter=letter, subject=subject, more_subjects=subject.total - 1 if subject else 0))
    return rows


def get_row(dead_letter_id: UUID) -> LetterRow:
    """Return one letter's row, or raise `DeadLetter.DoesNotExist`."""
    return with_subjects([DeadLetter.objects.only(*LIST_FIELDS).get(pk=dead_letter_id)])[0]


def get_newest_rows(dead_letter_ids: Iterable[UUID], limit: int) -> Sequence[LetterRow]:
    """Return rows for the newest of the given letters, omitting purged ones."""
    letters = DeadLetter.objects.filter(pk__in=list(dead_letter_ids)).newest_first()
    return with_subjects(list(letters.only(*LIST_FIELDS)[:limit]))
