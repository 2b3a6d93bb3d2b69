"""Read disjoint querysets of letters as one list, by keyset pagination. A `Cursor` is the time and ID of a letter."""

from collections.abc import Iterable, Sequence
from typing import Any

from django.db.models import Q, QuerySet

from deadletters.base.filters import Cursor
from deadletters.letters.queries.rows import LIST_FIELDS, LetterRow
from deadletters.models import DeadLetter

SORT_KEY = ("dead_lettered_at", "dead_letter_id")
ORDER = ("-dead_lettered_at", "-dead_letter_id")


def get_cursor(row: LetterRow) -> Cursor:
    """Return the cursor that continues the list after this row."""
    return Cursor(at=row.letter.dead_lettered_at, id=row.letter.pk)


def older_than(cursor: Cursor | None) -> Q:
    """Return a condition for the letters that are older than the cursor, or for all letters if it is None."""
    if cursor is None:
        return Q()
    return Q(dead_lettered_at__lte=cursor.at) & (Q(dead_lettered_at__lt=cursor.at) | Q(pk__lt=cursor.id))


def newer_than(cursor: Cursor | None) -> Q:
    """Return a condition for the letters that are newer than the cursor, or for all letters if it is None."""
    if cursor is None:
        return Q()
    return Q(dead_lettered_at__gte=cursor.at) & (Q(dead_lettered_at__gt=cursor.at) | Q(pk__gt=cursor.id))


def up_to(cursor: Cursor | None) -> Q:
    """Return a condition for the letter at the cursor and all newer letters, or for all letters if it is None."""
    if cursor is None:
        return Q()
    return Q(dead_lettered_at__gte=cursor.at) & (Q(dead_lettered_at__gt=cursor.at) | Q(pk__gte=cursor.id))


def merge_newest(querysets: Iterable[QuerySet[Any, Any]], limit: int, offset: int = 0) -> list[Any]:
    """Merge several querysets in one query, and return the newest `limit` rows.

    The `offset` newest rows of each queryset are skipped first. The querysets must select the columns of `SORT_KEY`.
    """
    first, *others = (letters.order_by(*ORDER)[offset : offset + limit] for letters in querysets)
    if not others:
        return list(first)
    return list(first.union(*others, all=True).order_by(*ORDER)[:limit])


def find_cursor(querysets: Iterable[QuerySet[Any, Any]], offset: int) -> Cursor | None:
    """Skip the `offset` newest letters of each queryset. Return the cursor of the newest remaining letter, or None."""
    rows = merge_newest((letters.values_list(*SORT_KEY, named=True) for letters in querysets), 1, offset=offset)
    return Cursor(at=rows[0].dead_lettered_at, id=rows[0].dead_letter_id) if rows else None


def fetch(
    querysets: Sequence[QuerySet[DeadLetter]], after: Cursor | None, limit: int, *fields: str
) -> Sequence[DeadLetter]:
    """Return the newest `limit` letters that are older than `after`, with only `LIST_FIELDS` and `fields` loaded."""
    return merge_newest((letters.filter(older_than(after)).only(*LIST_FIELDS, *fields) for letters in querysets), limit)
