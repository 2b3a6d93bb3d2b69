"""Find the operators' notes about the letters that a run would send, so that they can be read before it starts.

A letter *has a note* if a note was written on the letter itself or on any of its subjects, such as its order. This
includes notes about earlier failures, because a message keeps its letter when it fails again. Notes on a failure group
concern no particular letter, so they are returned separately.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db.models import Count, Q, Window
from django.db.models.functions import RowNumber

from deadletters.models import DeadLetter, DeadLetterSubject, ItemState, Note, RecoveryRun
from deadletters.notes.queries import get_related_notes
from queues.db import fetch_all

PAGE_SIZE = 10
NOTES_PER_TARGET = 20
"""How many notes are loaded for each letter and for each subject."""
SUBJECTS_PER_LETTER = 3

NOTED_ITEMS_SQL = """
SELECT i.item_id, i.dead_letter_id, i.position, i.state = 'waiting' AS is_waiting, max(n.id) AS note_id
  FROM deadletters_recovery_items i
  JOIN deadletters_notes n USING (dead_letter_id)
 WHERE i.run_id = %(run)s AND (i.state = 'waiting' OR i.state = 'skipped' AND i.reason IN ('recovering', 'in_flight'))
 GROUP BY 1, 2, 3, 4
UNION ALL
SELECT i.item_id, i.dead_letter_id, i.position, i.state = 'waiting', n.note_id
  FROM deadletters_recovery_items i
  JOIN deadletters_subjects s USING (dead_letter_id)
  JOIN (SELECT subject_key, max(id) AS note_id FROM deadletters_notes WHERE subject_key IS NOT NULL GROUP BY 1) n
       USING (subject_key)
 WHERE i.run_id = %(run)s AND (i.state = 'waiting' OR i.state = 'skipped' AND i.reason IN ('recovering', 'in_flight'))
"""
"""Selects the run's waiting items (its unsent letters) that have a note.

An item gets one row for the newest note on its letter, and one row for the newest note on each of its subjects. The
query also covers the items that were skipped because their task might still be running (the reasons 'recovering' and
'in_flight'). Automatic recovery may send those letters again.
"""

# Selects one page of the letters that have a note. One note can apply to many letters: a note on a customer applies to
# all that customer's letters, which could push every other note to a late page. So the order is:
# - First, one letter for each note (`rank` 1), newest note first.
# - Then the remaining letters, in the run's order.
# `max(max(note_id)) OVER ()` is the ID of the newest note on all pages.
_PAGE_SQL = f"""
SELECT dead_letter_id, count(*) OVER () AS total, max(max(note_id)) OVER () AS latest_note_id
  FROM (SELECT *, row_number() OVER (PARTITION BY note_id ORDER BY position) AS rank FROM ({NOTED_ITEMS_SQL}) i) noted
 GROUP BY dead_letter_id
 ORDER BY max(note_id) FILTER (WHERE rank = 1) DESC NULLS LAST, min(position), dead_letter_id
 LIMIT %(limit)s OFFSET %(offset)s
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class NoteThread:
    """The newest notes on one subject or letter.

    Attributes:
        subject: The subject that the notes were written on, or None if they were written on the letter itself.
        notes: Up to `NOTES_PER_TARGET` notes, newest first.
        older: The number of older notes that were left out.
    """

    subject: DeadLetterSubject | None
    notes: Sequence[Note]
    older: int


@dataclass(frozen=True, kw_only=True)
class NotedLetter:
    """A letter that has notes.

    Attributes:
        subjects: The letter's first `SUBJECTS_PER_LETTER` subjects.
        threads: The notes on the letter itself, followed by the notes on each of its subjects.
    """

    letter: DeadLetter
    subjects: Sequence[DeadLetterSubject]
    threads: Sequence[NoteThread]


@dataclass(frozen=True, kw_only=True)
class RunNotes:
    """One page of a run's letters that have notes, and the notes on the run's groups. The notes are not masked.

    Attributes:
        letters: The letters on this page.
        on_groups: The notes on the failure groups of the run's unsent letters.
        page: The page number, starting at 1.
        total: The number of letters that have notes, on all pages.
        latest_id: The ID of the newest note on any page or in `on_groups`, or 0 if there are no notes.
    """

    letters: Sequence[NotedLetter]
    on_groups: Sequence[Note]
    page: int
    total: int
    latest_id: int

    @property
    def remaining(self) -> int:
        """The number of letters on later pages."""
        return max(self.total - self.page * PAGE_SIZE, 0)


def get_run_notes(run: RecoveryRun, page: int) -> RunNotes:
    """Return one page of the operators' notes about the letters that a run would send.

    `page` starts at 1. If it is past the last page, return the first page.
    """
    matches = fetch_all(_PAGE_SQL, {"run": run.pk, "limit": PAGE_SIZE, "offset": (page - 1) * PAGE_SIZE})
    if not matches and page > 1:
        return get_run_notes(run, 1)
    waiting = run.items.filter(state=ItemState.WAITING).values("dead_letter_id")
    on_groups = get_related_notes(waiting, Q(group__isnull=False))
    total = matches[0].total if matches else 0  # Every row has the same `total` and `latest_note_id`.
    latest_letter_note_id = matches[0].latest_note_id if matches else 0
    return RunNotes(
        letters=_load_letters([match.dead_letter_id for match in matches]),
        on_groups=on_groups,
        page=page,
        total=total,
        latest_id=max([latest_letter_note_id, *(note.pk for note in on_groups)]),
    )


def _load_letters(letter_ids: Sequence[UUID]) -> list[NotedLetter]:
    """Load the letters with their subjects and their newest notes, in the order of `letter_ids`."""
    subjects = list(DeadLetterSubject.objects.filter(dead_letter__in=letter_ids).order_by("position"))
    is_relevant = Q(dead_letter__in=letter_ids) | Q(subject_key__in={subject.subject_key for subject in subjects})
    # A note's target is a letter or a subject. `rank` numbers the notes of each target, and `total` counts them.
    target = ["dead_letter", "subject_key"]
    notes = Note.objects.filter(is_relevant).annotate(
        rank=Window(RowNumber(), partition_by=target, order_by="-id"), total=Window(Count("id"), partition_by=target)
    )
    by_target: defaultdict[UUID | None, list[Any]] = defaultdict(list)
    for note in notes.filter(rank__lte=NOTES_PER_TARGET).order_by("-id"):
        by_target[note.dead_letter_id or note.subject_key].append(note)

    letters = DeadLetter.objects.filter(pk__in=letter_ids).only("message_type")
    noted_letters = []
    for letter in sorted(letters, key=lambda letter: letter_ids.index(letter.pk)):
        subjects_by_key = {subject.subject_key: subject for subject in subjects if subject.dead_letter_id == letter.pk}
        threads = []
        # One thread for the letter itself, and one for each of its subjects.
        for key in (letter.pk, *subjects_by_key):
            newest_notes = by_target.get(key)
            if newest_notes:
                older = newest_notes[0].total - len(newest_notes)
                threads.append(NoteThread(subject=subjects_by_key.get(key), notes=newest_notes, older=older))
        shown_subjects = list(subjects_by_key.values())[:SUBJECTS_PER_LETTER]
        noted_letters.append(NotedLetter(letter=letter, subjects=shown_subjects, threads=threads))
    return noted_letters
