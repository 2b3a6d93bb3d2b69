"""Summarize a sample of a group's newest letters."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db.models import Count

from deadletters.groups.queries.lookup import MAX_FINGERPRINTS
from deadletters.letters.queries.rows import LIST_FIELDS
from deadletters.models import DeadLetter, DeadLetterSubject
from deadletters.models.letters import EARLIEST_TIME

SAMPLE_SIZE = 200
MAX_SUBJECTS_PER_LETTER = 20
TOP_VALUES = 6

# One index scan per fingerprint, so that a large group is never sorted.
_NEWEST_LETTERS = f"""
SELECT l.*
  FROM (SELECT fingerprint, version FROM deadletters_group_fingerprints WHERE group_id = %(group_id)s
         ORDER BY version DESC, fingerprint LIMIT %(max_fingerprints)s) f
 CROSS JOIN LATERAL (
       SELECT {", ".join(LIST_FIELDS)}, stream_id, generation FROM wh_dead_letters
        WHERE error_fingerprint = f.fingerprint AND error_fingerprint_version = f.version
          AND (%(source)s::text IS NULL OR source_table = %(source)s AND dead_lettered_at >= '{EARLIEST_TIME}')
        ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(limit)s) l
 ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT %(limit)s
"""  # noqa: S608 - the column names are constants


@dataclass(frozen=True, kw_only=True)
class RecentLetters:
    """A group's newest letters and their most common values.

    Attributes:
        letters: Up to `SAMPLE_SIZE` letters, newest first.
        destinations: (value, letter count) pairs, most common first. `builds` has the same shape.
        stream_count: The number of distinct streams in the sample.
        subjects: Dictionaries with the keys "type", "id" and "count", most common first.
    """

    letters: Sequence[DeadLetter]
    stream_count: int
    destinations: Sequence[tuple[str, int]]
    builds: Sequence[tuple[str, int]]
    subjects: Sequence[Mapping[str, Any]]

    @property
    def sample_size(self) -> int:
        return len(self.letters)

    @property
    def truncated(self) -> bool:
        return self.sample_size >= SAMPLE_SIZE


def get_recent_letters(group_id: UUID, source: str | None = None) -> RecentLetters:
    """Load and summarize the newest letters of a group, from one source or from all."""
    params = {"group_id": group_id, "max_fingerprints": MAX_FINGERPRINTS, "limit": SAMPLE_SIZE, "source": source}
    letters = list(DeadLetter.objects.raw(_NEWEST_LETTERS, params))
    destinations = Counter(filter(None, (letter.perspective_name or letter.destination for letter in letters)))
    subjects = (
        DeadLetterSubject.objects.filter(dead_letter__in=letters, position__lte=MAX_SUBJECTS_PER_LETTER)
        .values("type", "id")
        .annotate(count=Count("dead_letter", distinct=True))
        .order_by("-count", "type", "id")
    )
    return RecentLetters(
        letters=letters,
        stream_count=len({letter.stream_id for letter in letters if letter.stream_id}),
        destinations=destinations.most_common(TOP_VALUES),
        builds=Counter(letter.generation for letter in letters if letter.generation).most_common(TOP_VALUES),
        subjects=list(subjects[:TOP_VALUES]),
    )
