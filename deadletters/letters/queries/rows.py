"""What the rows of lists show of letters."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from uuid import UUID

from django.db import connection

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
    "deaths",
    "recovery_status",
    "operator_disposition",
    "decided_at",
    "held_by_group",
    "owner",
    "destination",
    "perspective_name",
    "edited_version",
    "row_version",
)


@dataclass(frozen=True, kw_only=True)
class LetterRow:
    """One row of the list with its first subject."""

    letter: DeadLetter
    subject: DeadLetterSubject | None
    more_subjects: int


_FIRST = """
SELECT DISTINCT ON (dead_letter_id) dead_letter_id, type, id, count(*) OVER (PARTITION BY dead_letter_id) - 1
  FROM deadletters_subjects WHERE dead_letter_id = ANY(%s) ORDER BY dead_letter_id, position
"""


def with_subjects(letters: Sequence[DeadLetter]) -> Sequence[LetterRow]:
    """Return letters as rows, each with its first subject."""
    with connection.cursor() as cursor:
        cursor.execute(_FIRST, [[letter.dead_letter_id for letter in letters]])
        first = {letter_id: (DeadLetterSubject(type=kind, id=one), more) for letter_id, kind, one, more in cursor}
    return [_row(letter, *first.get(letter.dead_letter_id, (None, 0))) for letter in letters]


def _row(letter: DeadLetter, subject: DeadLetterSubject | None, more_subjects: int) -> LetterRow:
    return LetterRow(letter=letter, subject=subject, more_subjects=more_subjects)


def get_row(dead_letter_id: UUID) -> LetterRow:
    """Return one letter as the list shows it; raises DeadLetter.DoesNotExist."""
    found = get_rows([dead_letter_id])
    if not found:
        raise DeadLetter.DoesNotExist(str(dead_letter_id))
    return found[0]


def get_rows(dead_letter_ids: Iterable[UUID]) -> Sequence[LetterRow]:
    """Return letters as the list shows them, those that are still there, in no order."""
    there = DeadLetter.objects.filter(pk__in=list(dead_letter_ids), superseded_by=None)
    return with_subjects(list(there.only(*LIST_FIELDS)))


def get_statuses(dead_letter_ids: Iterable[UUID]) -> Mapping[UUID, int]:
    """Return the recovery status of letters, of those that are still there."""
    there = DeadLetter.objects.filter(pk__in=list(dead_letter_ids), superseded_by=None)
    return dict(there.values_list("pk", "recovery_status"))
