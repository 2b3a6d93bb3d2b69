"""Load the data for the rows of a letter list: each letter's main columns, masked error line and first subject."""

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from uuid import UUID

from django.db.models import Count, Window
from django.utils.translation import gettext as _

from deadletters.contents.errors.error_lines import get_error_line
from deadletters.contents.payloads.letters import mask_letter, read_letters
from deadletters.letters.actions import TRIAGE_COLUMNS
from deadletters.letters.search_index import get_current_entries
from deadletters.models import DeadLetter, DeadLetterSubject

LIST_FIELDS = (
    "dead_letter_id",
    "dead_lettered_at",
    "source_table",
    "message_type",
    "failure_reason",
    "source_reason",
    "hold_reason",
    "cause",
    "origin",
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

# A letter that has no search entry yet is masked during the request, if its error has at most `MAX_ERROR_LENGTH`
# characters. All such letters share a time limit of `MASKING_SECONDS`, plus `MASKING_SECONDS_PER_LETTER` for each.
MAX_ERROR_LENGTH = 64_000
MASKING_SECONDS = 1
MASKING_SECONDS_PER_LETTER = 0.005


@dataclass(frozen=True, kw_only=True)
class LetterRow:
    """A letter with its first subject and the number of further subjects."""

    letter: DeadLetter
    subject: DeadLetterSubject | None
    more_subjects: int


def get_summaries(dead_letter_ids: Iterable[UUID]) -> Mapping[UUID, DeadLetter]:
    """Return letters by ID, with only `LIST_FIELDS` and `stream_id` loaded, and a masked `error_line`.

    Purged letters are omitted.
    """
    letters = DeadLetter.objects.only(*LIST_FIELDS, "stream_id").in_bulk(list(dead_letter_ids))
    load_error_lines(letters.values())
    return letters


def load_error_lines(letters: Collection[DeadLetter]) -> None:
    """Set each letter's `error_line`, in memory, to the masked one-line summary of its error.

    The lines come from the letters' search entries, in one query. Letters without a usable entry are masked here
    instead. A letter gets a placeholder text if it is too large for that, or if time runs out.
    """
    letter_ids = [letter.pk for letter in letters]
    # Skip the stored line if the letter's payload could not be decoded. The secrets of such a payload are unknown, so
    # the line may still quote them. Its entry has `has_secrets`, but no masked error texts (`errors`).
    entries = get_current_entries().exclude(has_secrets=True, errors={}, error_line__gt="")
    lines = dict(entries.filter(pk__in=letter_ids).values_list("pk", "error_line"))
    stale_ids = [pk for pk in letter_ids if pk not in lines]
    deadline = time.monotonic() + MASKING_SECONDS + MASKING_SECONDS_PER_LETTER * len(stale_ids)
    for pk, stale in read_letters(stale_ids, smallest_first=True, skip_large=True):
        if time.monotonic() >= deadline:
            break
        # `read_letters` yields an exception in place of a letter that it could not load.
        if isinstance(stale, DeadLetter) and len(stale.error_text or "") <= MAX_ERROR_LENGTH:
            lines[pk] = get_error_line(mask_letter(stale).error)
    for letter in letters:
        letter.error_line = lines[letter.pk] if letter.pk in lines else _("Open the letter to see the error.")


def with_subjects(letters: Sequence[DeadLetter]) -> Sequence[LetterRow]:
    """Build a row for each letter, loading the error lines and the subjects."""
    load_error_lines(letters)
    # DISTINCT ON keeps each letter's first subject, after the window function has counted all of its subjects.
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
        more_subjects = subject.total - 1 if subject else 0
        rows.append(LetterRow(letter=letter, subject=subject, more_subjects=more_subjects))
    return rows


def get_row(dead_letter_id: UUID) -> LetterRow:
    """Return one letter's row, or raise `DeadLetter.DoesNotExist`."""
    return with_subjects([DeadLetter.objects.only(*LIST_FIELDS).get(pk=dead_letter_id)])[0]


def get_newest_rows(dead_letter_ids: Iterable[UUID], limit: int) -> Sequence[LetterRow]:
    """Return rows for the newest of the given letters, omitting purged ones."""
    letters = DeadLetter.objects.filter(pk__in=list(dead_letter_ids)).newest_first()
    return with_subjects(list(letters.only(*LIST_FIELDS)[:limit]))
