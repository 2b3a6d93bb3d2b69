"""How many letters a filter finds, and how many of them can be sent: of a table that counts them, or counted."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from django.db import connection
from django.db.models import Count, Q, QuerySet

from deadletters.filters import STATUSES, LetterFilter
from deadletters.letters.queries import listing
from deadletters.letters.queries.rows import LetterRow
from deadletters.models import DeadLetter, RecoveryStatus

RECOVERABLE_STATUSES = (RecoveryStatus.PENDING, RecoveryStatus.HELD)
"""States of letters that a recovery can send."""
_SENDABLE = Q(recovery_status__in=RECOVERABLE_STATUSES)
RECOVERABLE_COUNT_LIMIT = 1_000
"""Letters up to which those are counted that a recovery can send."""

_COUNTED = {"status", "source", "disposition"}
_TOTAL = """
SELECT coalesce(sum(n), 0)::bigint, coalesce(sum(n) FILTER (WHERE recovery_status IN (0, 2)), 0)::bigint
  FROM (SELECT source_table, recovery_status, operator_disposition, n FROM deadletters_source_counts
        UNION ALL
        SELECT source_table, recovery_status, operator_disposition, n FROM deadletters_group_deltas) c
 WHERE (%(status)s::int IS NULL OR recovery_status = %(status)s)
   AND (%(source)s::text IS NULL OR source_table = %(source)s)
   AND (%(disposition)s::int IS NULL OR operator_disposition = %(disposition)s)
"""


@dataclass(frozen=True, kw_only=True)
class LetterCount:
    """How many letters match, and how many of them a recovery can send: the open and the held ones.

    is_capped: there are more than were counted. Not `is_sure`: as many can be sent at most.
    """

    n: int
    sendable: int
    is_capped: bool = False
    is_sure: bool = True

    @property
    def may_send(self) -> bool:
        """Whether any can be sent, as far as is known."""
        return self.sendable > 0


def count_letters(
    filters: LetterFilter, *, now: datetime, exactly: bool = False, parts: Sequence[QuerySet[DeadLetter]] = ()
) -> LetterCount:
    """Return how many letters match: of a kept count, else of what is counted up to COUNT_CAP, or to the end.

    parts: the matching letters, where a page of them was read already.
    """
    known = read_counters(filters)
    if known is not None:
        return known
    parts = parts or listing.get_querysets(filters, now)
    if listing.is_looked_through(filters) and not exactly:
        return _looked_at(parts)
    n = sum(part.count() for part in parts) if exactly else listing.count_of(parts)
    sendable = _sendable(parts, filters, n)
    is_capped = not exactly and n > listing.COUNT_CAP
    return LetterCount(
        n=n, sendable=n if sendable is None else sendable, is_capped=is_capped, is_sure=sendable is not None
    )


def _looked_at(parts: Iterable[QuerySet[DeadLetter]]) -> LetterCount:
    """Count letters of which each is looked at anyway, with those that can be sent."""
    n, sendable = 0, 0
    for part in parts:
        statuses = part.values("recovery_status")[: listing.COUNT_CAP + 1 - n]
        found = statuses.aggregate(n=Count("*"), sendable=Count("recovery_status", filter=_SENDABLE))
        n, sendable = n + found["n"], sendable + found["sendable"]
    return LetterCount(n=n, sendable=sendable, is_capped=n > listing.COUNT_CAP)


def _sendable(parts: Sequence[QuerySet[DeadLetter]], filters: LetterFilter, n: int) -> int | None:
    """Return how many of n letters can be sent: by their state, or where they are few by looking; None = not known.

    Counting needs no more than an index, while a look at the state of each is as dear as reading it.
    """
    if filters.status:
        return n if STATUSES[filters.status] in RECOVERABLE_STATUSES else 0
    if n > RECOVERABLE_COUNT_LIMIT:
        return None
    return listing.count_of([part.filter(_SENDABLE) for part in parts], RECOVERABLE_COUNT_LIMIT) if n else 0


_HAS_SOURCE = """
SELECT EXISTS (SELECT FROM deadletters_source_counts WHERE source_table = %(source)s)
    OR EXISTS (SELECT FROM deadletters_group_deltas WHERE source_table = %(source)s)
"""


def has_source(source_table: str) -> bool:
    """Say whether a letter of a source was ever counted."""
    with connection.cursor() as cursor:
        cursor.execute(_HAS_SOURCE, {"source": source_table})
        return bool(cursor.fetchone()[0])


def count_rows(rows: Iterable[LetterRow]) -> LetterCount:
    """Return the total of rows that are all that match."""
    return sum_statuses(Counter(row.letter.recovery_status for row in rows))


def sum_statuses(by_status: Mapping[int, int]) -> LetterCount:
    """Return the total of letters that are counted by recovery status."""
    return LetterCount(
        n=sum(by_status.values()), sendable=sum(by_status.get(status, 0) for status in RECOVERABLE_STATUSES)
    )


def read_counters(filters: LetterFilter) -> LetterCount | None:
    """Return how many letters a filter finds that names no more than a state, a source and a decision.

    None: of such letters no count is kept.
    """
    if filters.is_other_source or not {name for name, _ in filters.terms.items()} <= _COUNTED:
        return None
    wanted = {
        "status": STATUSES.get(filters.status),
        "source": filters.source_table,
        "disposition": filters.disposition_number,
    }
    with connection.cursor() as cursor:
        cursor.execute(_TOTAL, wanted)
        n, sendable = cursor.fetchone()
        return LetterCount(n=n, sendable=sendable)
