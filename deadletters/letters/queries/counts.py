"""Count the letters that match a filter, and how many of them can be recovered.

Filters on only status, source and disposition are answered exactly from two *counter tables*: `SourceCount` has the
totals, and `GroupDelta` has the recent changes that the roll-up has not yet added to them. For any other filter, the
letters themselves are counted, up to a cap.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from django.db.models import Count, Q, QuerySet, Sum

from deadletters.base.filters import STATUSES, LetterFilter
from deadletters.letters.actions import ACTIONS
from deadletters.letters.queries import listing
from deadletters.letters.queries.rows import LetterRow
from deadletters.models import DeadLetter, GroupDelta, RecoveryStatus, SourceCount

RECOVERABLE_STATUSES = ACTIONS["recover"].statuses
RECOVERABLE_COUNT_LIMIT = 1_000
"""Above this many matches, recoverable letters are not counted separately, because that means reading every row."""
_IS_RECOVERABLE = Q(recovery_status__in=RECOVERABLE_STATUSES)
_IS_HELD = Q(recovery_status=RecoveryStatus.HELD)


@dataclass(frozen=True, kw_only=True)
class LetterCount:
    """The size of a set of letters.

    Attributes:
        total: The number of letters.
        recoverable: How many of them are open or held.
        held: How many of them are held. A run skips these, unless its filter or an operator asks for them.
        is_capped: True if counting stopped early, so that `total` is one more than the cap.
        is_recoverable_exact: False if `recoverable` is only an upper bound.
    """

    total: int
    recoverable: int
    held: int = 0
    is_capped: bool = False
    is_recoverable_exact: bool = True


def count_letters(
    filters: LetterFilter, *, now: datetime, exactly: bool = False, querysets: Sequence[QuerySet[DeadLetter]] = ()
) -> LetterCount:
    """Count the letters that match a filter.

    Args:
        filters: The filter. Its cursor is ignored.
        now: The reference time for relative dates.
        exactly: Keep counting past `listing.COUNT_CAP` or `listing.SEARCH_COUNT_CAP`.
        querysets: `LetterPage.querysets`, if available, to avoid building them again.
    """
    if stored_count := read_counters(filters):
        return stored_count
    querysets = querysets or listing.get_querysets(filters, now)
    # Searches of text or payloads have their own cap. Search text that is a UUID (`exact_id`) is not such a search.
    is_search = (filters.q and not filters.exact_id) or filters.reads_payloads
    cap = listing.SEARCH_COUNT_CAP if is_search else listing.COUNT_CAP
    if listing.requires_scan(filters) and not exactly:
        return _count_by_scan(querysets, cap)

    if exactly:
        total = sum(letters.count() for letters in querysets)
    else:
        total = listing.count_capped(querysets, cap, is_search=bool(filters.q))
    return _count_recoverable(filters, querysets, total, is_capped=not exactly and total > cap)


def _count_recoverable(
    filters: LetterFilter, querysets: Sequence[QuerySet[DeadLetter]], total: int, *, is_capped: bool
) -> LetterCount:
    """Complete the count of a filter that has `total` letters."""
    if filters.status:
        recoverable = total if STATUSES[filters.status] in RECOVERABLE_STATUSES else 0
        held = total if filters.status == "held" else 0
        return LetterCount(total=total, recoverable=recoverable, held=held, is_capped=is_capped)
    if total > RECOVERABLE_COUNT_LIMIT:
        return LetterCount(total=total, recoverable=total, is_capped=is_capped, is_recoverable_exact=False)
    recoverable = listing.count_capped([letters.filter(_IS_RECOVERABLE) for letters in querysets]) if total else 0
    held = listing.count_capped([letters.filter(_IS_HELD) for letters in querysets]) if recoverable else 0
    return LetterCount(total=total, recoverable=recoverable, held=held, is_capped=is_capped)


def _count_by_scan(querysets: Sequence[QuerySet[DeadLetter]], cap: int) -> LetterCount:
    """Count up to `cap` + 1 letters for a filter that no index supports."""
    # A scan reads every row anyway, so both numbers come from one pass.
    total = recoverable = held = 0
    for letters in querysets:
        statuses = letters.values("recovery_status")[: cap + 1 - total]
        counts = statuses.aggregate(
            total=Count("*"),
            recoverable=Count("recovery_status", filter=_IS_RECOVERABLE),
            held=Count("recovery_status", filter=_IS_HELD),
        )
        held += counts["held"]
        total += counts["total"]
        recoverable += counts["recoverable"]
    return LetterCount(total=total, recoverable=recoverable, held=held, is_capped=total > cap)


def has_counters(filters: LetterFilter) -> bool:
    """Return True if the counter tables can answer a filter, so that no letters have to be read."""
    is_covered = set(filters.terms) <= {"status", "source", "disposition"}
    # `is_other_source` selects several sources, but `read_counters` looks up one. A filter that `names_secret` must
    # match nothing, because a count would confirm a guess at a masked value.
    return is_covered and not filters.is_other_source and not filters.names_secret


def read_counters(filters: LetterFilter) -> LetterCount | None:
    """Return an exact count from the counter tables, or None if they do not cover the filter."""
    if not has_counters(filters):
        return None
    lookups = {
        "recovery_status": STATUSES.get(filters.status),
        "source_table": filters.source_table,
        "operator_disposition": filters.disposition_number,
    }
    by_source = count_by_source(**{lookup: value for lookup, value in lookups.items() if value is not None})
    return sum_statuses(sum(by_source.values(), Counter()))


def count_by_source(**lookups: object) -> defaultdict[str, Counter[int]]:
    """Return the exact number of letters as `counts[source_table][recovery_status]`, from the counter tables.

    `lookups` are Django field lookups on `SourceCount`, such as `source_table="shop"`.
    """
    rolled_up, pending = (
        model.objects.filter(**lookups).values_list("source_table", "recovery_status").annotate(Sum("n"))
        for model in (SourceCount, GroupDelta)
    )
    counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
    # The roll-up moves counts from `GroupDelta` to `SourceCount`. Read both in one query, so that none is miscounted.
    for source, status, total in rolled_up.union(pending, all=True):
        counts[source][status] += int(total)
    return counts


def count_rows(rows: Iterable[LetterRow]) -> LetterCount:
    """Return the total and the recoverable count for list rows that are already loaded. Makes no query."""
    return sum_statuses(Counter(row.letter.recovery_status for row in rows))


def sum_statuses(by_status: Mapping[int, int]) -> LetterCount:
    """Return the total and the recoverable count, given the number of letters in each recovery status."""
    recoverable = sum(by_status.get(status, 0) for status in RECOVERABLE_STATUSES)
    return LetterCount(
        total=sum(by_status.values()), recoverable=recoverable, held=by_status.get(RecoveryStatus.HELD, 0)
    )
