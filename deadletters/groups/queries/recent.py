"""Summarize a sample of a group's newest letters."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from django.utils import timezone

from deadletters.base.filters import LetterFilter
from deadletters.letters.queries import keyset, listing
from deadletters.models import DeadLetter

SAMPLE_SIZE = 200
TOP_VALUES = 6


@dataclass(frozen=True, kw_only=True)
class RecentLetters:
    """A group's newest letters and their most common values.

    Attributes:
        letters: Up to `SAMPLE_SIZE` letters, newest first.
        destinations: (destination or perspective, letter count) pairs, most common first.
        builds: (build, letter count) pairs, most common first.
        stream_count: The number of distinct streams in the sample.
    """

    letters: Sequence[DeadLetter]
    stream_count: int
    destinations: Sequence[tuple[str, int]]
    builds: Sequence[tuple[str, int]]

    @property
    def sample_size(self) -> int:
        return len(self.letters)

    @property
    def truncated(self) -> bool:
        return self.sample_size >= SAMPLE_SIZE


def get_recent_letters(filters: LetterFilter) -> RecentLetters:
    """Load and summarize the newest letters of a group, which `filters` can limit to one source."""
    querysets = listing.get_querysets(filters, timezone.now())
    letters = keyset.fetch(querysets, None, SAMPLE_SIZE, "stream_id", "generation")
    destinations = Counter(filter(None, (letter.perspective_name or letter.destination for letter in letters)))
    return RecentLetters(
        letters=letters,
        stream_count=len({letter.stream_id for letter in letters if letter.stream_id}),
        destinations=destinations.most_common(TOP_VALUES),
        builds=Counter(letter.generation for letter in letters if letter.generation).most_common(TOP_VALUES),
    )
