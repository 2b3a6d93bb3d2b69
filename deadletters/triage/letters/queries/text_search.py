"""Search the masked error lines, message types and identifiers of letters, with a trigram index where possible."""

import re
from functools import reduce
from operator import or_
from typing import Any

from django.contrib.postgres.expressions import ArraySubquery
from django.db.models import BooleanField, F, Func, OuterRef, Q, QuerySet, Subquery

from deadletters.base.filters.fields import parse_uuid
from deadletters.contents.payloads.identifiers import parse_search_term
from deadletters.models import DeadLetter
from deadletters.triage.letters.search import encode_identifier, fold, get_current_entries

# A search term is common if more than FEW_MATCHES letters contain it, and at least PAGE_MATCHES of them are among the
# newest RECENT_LETTERS letters.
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
    """Match the primary keys that a query returns. Unlike with `pk__in`, that query is planned alone and runs first."""
    return EqualsAny(F("pk"), ArraySubquery(keys))


def can_use_index(term: str) -> bool:
    """Return True if the term has three consecutive letters or digits, which a trigram index needs."""
    return re.search(r"[^\W_]{3}", term) is not None


def get_needles(term: str) -> list[str]:
    """Return the texts of which an entry must contain one. A UUID is searched for only as an identifier."""
    words = [encode_identifier(identifier) for identifier in parse_search_term(term)]
    if words and parse_uuid(term):
        return words
    return [fold(term), *words]


def filter_letters(letters: QuerySet[DeadLetter], term: str) -> QuerySet[DeadLetter]:
    """Keep the letters with the term in their masked error line or message type, or as an identifier, in any case."""
    has_term = reduce(or_, (Q(text__contains=needle) for needle in get_needles(term)))
    matches = get_current_entries().filter(has_term).values("pk")
    if not can_use_index(fold(term)) or _is_common(has_term):
        return letters.filter(pk__in=matches)

    # The planner assumes that matches are spread evenly over time, so it would walk through every newer letter to
    # reach an old incident. Comparing with an array makes it start from the trigram index.
    return letters.filter(is_among(matches))


def _is_common(has_term: Q) -> bool:
    """Return True if reading the newest letters fills a page sooner than sorting every match would."""
    if get_current_entries().filter(has_term)[: FEW_MATCHES + 1].count() <= FEW_MATCHES:
        return False
    recent = DeadLetter.objects.newest_first()
    if cutoff := recent.values_list("dead_lettered_at", flat=True)[RECENT_LETTERS:].first():
        recent = recent.filter(dead_lettered_at__gt=cutoff)
    text = Subquery(get_current_entries().filter(pk=OuterRef("pk")).values("text"))
    return recent.alias(text=text).filter(has_term).values("pk")[:PAGE_MATCHES].count() == PAGE_MATCHES
