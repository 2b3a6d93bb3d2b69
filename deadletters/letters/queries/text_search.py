"""Filter letters by a free-text search term.

The search reads `LetterSearchEntry.text`, which has a letter's masked error lines, its message type, the values of its
variables and detail, and the identifiers in its headers, such as trace IDs. `letters.search_index` builds that text,
and a trigram index covers it.
"""

import re
from collections.abc import Sequence
from functools import reduce
from operator import or_
from typing import Any

from django.contrib.postgres.expressions import ArraySubquery
from django.db.models import BooleanField, F, Func, OuterRef, Q, QuerySet, Subquery

from deadletters.base.filters.fields import parse_uuid
from deadletters.contents.payloads.identifiers import parse_search_term
from deadletters.letters.search_index import encode_identifier, fold, get_current_entries
from deadletters.models import DeadLetter

# `_is_common` requires both of these of a search term:
# - More than FEW_MATCHES letters contain it.
# - At least PAGE_MATCHES of the newest RECENT_LETTERS letters contain it.
FEW_MATCHES = 1_000
PAGE_MATCHES = 50
RECENT_LETTERS = 50_000


class EqualsAny(Func):
    """The SQL condition `value = ANY(array)`."""

    arity = 2
    arg_joiner = " = ANY("
    template = "%(expressions)s)"
    output_field = BooleanField()


def is_among(keys: QuerySet[Any]) -> EqualsAny:
    """Return a condition like `pk__in=keys`, in the form `pk = ANY(ARRAY(subquery))`.

    With this form, PostgreSQL plans the subquery separately and runs it first, instead of turning it into a join.
    """
    return EqualsAny(F("pk"), ArraySubquery(keys))


def can_use_index(term: str) -> bool:
    """Return True if the term has three consecutive letters or digits, which a trigram index needs."""
    return re.search(r"[^\W_]{3}", term) is not None


def get_needles(term: str) -> list[str]:
    """Return the substrings to look for in a letter's search text. The letter matches if it contains any of them.

    Ordinary text is found by the case-folded term. Identifiers, such as trace IDs, are stored as hashes, so a term that
    could be an identifier adds its hashes to the list. For a UUID, only the hashes are returned.
    """
    words = [encode_identifier(identifier) for identifier in parse_search_term(term)]
    if words and parse_uuid(term):
        return words
    return [fold(term), *words]


def filter_letters(letters: QuerySet[DeadLetter], term: str) -> QuerySet[DeadLetter]:
    """Keep the letters whose error lines, message type or identifiers match `term`. The search ignores case."""
    has_term = reduce(or_, (Q(text__contains=needle) for needle in get_needles(term)))
    return _filter(letters, has_term, is_indexed=can_use_index(fold(term)))


def get_words(term: str) -> list[str]:
    """Return the folded words of a term, without quotes or the punctuation that pages put between an error's parts."""
    return [fold(word) for part in re.split(r"[\s…·]+", term) if (word := part.strip('"“”„').removesuffix(":"))]


def filter_by_words(letters: QuerySet[DeadLetter], words: Sequence[str]) -> QuerySet[DeadLetter]:
    """Keep the letters whose error lines and message type contain all the folded `words`, in any order."""
    has_words = Q(*(Q(text__contains=word) for word in words))
    return _filter(letters, has_words, is_indexed=any(map(can_use_index, words)))


def _filter(letters: QuerySet[DeadLetter], has_term: Q, *, is_indexed: bool) -> QuerySet[DeadLetter]:
    matches = get_current_entries().filter(has_term).values("pk")
    if not is_indexed or _is_common(has_term):
        return letters.filter(pk__in=matches)

    # The planner assumes that matches are spread evenly over time, so it would walk through every newer letter to
    # reach an old incident. Comparing with an array makes it start from the trigram index.
    return letters.filter(is_among(matches))


def _is_common(has_term: Q) -> bool:
    """Return True if many letters match a search term, including enough recent letters to fill a page.

    Reading the letters from newest to oldest is then faster than finding and sorting all matches.
    """
    if get_current_entries().filter(has_term)[: FEW_MATCHES + 1].count() <= FEW_MATCHES:
        return False
    recent = DeadLetter.objects.newest_first()
    if cutoff := recent.values_list("dead_lettered_at", flat=True)[RECENT_LETTERS:].first():
        recent = recent.filter(dead_lettered_at__gt=cutoff)
    text = Subquery(get_current_entries().filter(pk=OuterRef("pk")).values("text"))
    return recent.alias(text=text).filter(has_term).values("pk")[:PAGE_MATCHES].count() == PAGE_MATCHES
