"""Build and match `LetterSearchEntry.subjects_version`, which says what the subject rules have done with a letter.

The stored value is a version of the rules, followed by an `Outcome`. A version is 12 hexadecimal digits, or "" without
rules. A letter is *unseen* unless its value is the current version with any outcome. A letter that no rule has seen
has "". One that has changed since, or was left for the scan, has "0" (`OUTDATED`). The column's collation is C.

Only a `COMPLETE` letter has exactly the current version. SQL relies on that: it purges no other letter while a legal
hold could cover one of its missing subjects (see `deadletters_possibly_held`).
"""

from enum import StrEnum
from typing import NamedTuple

from django.db.models import Q


class Outcome(StrEnum):
    """What the rules did with a letter. Each value sorts before any digit, so a version's outcomes form one range."""

    COMPLETE = ""  # All the subjects that the rules can find are stored.
    FAILED = "!"  # The rules failed on the letter. The scan does not try them again.
    MASKED = "#"  # The letter has masked subjects, which are not stored.


HAS_UNSEEN_SQL = f"""(
    SELECT min(subjects_version) < version OR max(subjects_version) > version || '{max(Outcome)}'
      FROM deadletters_search_entries)"""  # noqa: S608 - a constant
"""True if the rules of `version` have unseen letters, and NULL without letters. Reads only the two ends of an index."""


class SubjectsVersion(NamedTuple):
    """The stored values for one version of the rules. The conditions are ranges, which unlike `~Q` use the index."""

    rules_version: str

    def encode(self, outcome: Outcome) -> str:
        return self.rules_version + outcome

    def match_incomplete(self) -> Q:
        """Match the letters that may have subjects which are not stored: the unseen, `FAILED` and `MASKED` ones."""
        complete = self.encode(Outcome.COMPLETE)
        return Q(subjects_version__lt=complete) | Q(subjects_version__gt=complete)

    def match_unseen(self) -> tuple[Q, Q]:
        """Match the unseen letters, in two ranges: below this version's outcomes, and above them."""
        return Q(subjects_version__lt=self.encode(min(Outcome))), Q(subjects_version__gt=self.encode(max(Outcome)))
