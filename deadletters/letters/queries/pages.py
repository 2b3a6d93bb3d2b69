"""Read and count the pages of the letters that match a filter. A payload search stops at a deadline."""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from uuid import UUID

from django.db import DatabaseError
from django.db.models import Q, QuerySet
from django.utils.translation import ngettext

from deadletters.base.filters import Cursor, CursorPage, LetterFilter
from deadletters.base.timeouts import is_timeout, statement_timeout
from deadletters.letters.queries import keyset, listing, text_search
from deadletters.letters.queries.listing import apply_indexed_filters, apply_scan_filters
from deadletters.letters.queries.omissions import Omission, count_unindexed, count_unsearchable, list_omissions
from deadletters.letters.queries.rows import LetterRow, with_subjects
from deadletters.models import DeadLetter

MAX_CLOCK_SKEW = timedelta(minutes=1)
"""Letters dated further in the future than this are not reported as new."""

FIRST_WINDOW = 200
"""The number of letters that a payload search reads in its first query. See `_search_payloads`."""
WINDOW_GROWTH = 10
"""Each further query of a payload search reads this many times more letters."""

_MAX_UUID = UUID(int=2**128 - 1)  # A cursor with this ID is newer than every letter that has the same time.


@dataclass(frozen=True, kw_only=True)
class LetterPage(CursorPage[LetterRow]):
    """A page of the letter list.

    Attributes:
        newest: The cursor to pass to `count_newer` when polling for new letters.
        querysets: The matching letters on all pages, for counting.
        skipped: Why letters may be missing. After `Omission.DEADLINE`, the page can have few or no rows, and `next`
            continues the search.
        unindexed: The number of letters that were not searched because they are not indexed yet, up to `COUNT_CAP` + 1.
        unsearchable: The number of letters whose payload is hidden or too large to search, with the same cap.
    """

    newest: Cursor | None
    querysets: Sequence[QuerySet[DeadLetter]] = ()
    skipped: Sequence[Omission] = ()
    unindexed: int = 0
    unsearchable: int = 0

    @property
    def skipped_messages(self) -> dict[str, str]:
        """A message for the user about each omission, by the value of the `Omission`."""
        messages = {reason.value: reason.label % {"limit": f"{self.scan_limit:,}"} for reason in self.skipped}
        if self.unindexed:
            messages[Omission.INDEX.value] = ngettext(
                "%(count)s letter is still being indexed and was not searched.",
                "%(count)s letters are still being indexed and were not searched.",
                self.unindexed,
            ) % {"count": _format_capped(self.unindexed)}
        if self.unsearchable:
            messages[Omission.HIDDEN.value] = ngettext(
                "%(count)s payload is hidden or too large, and was not fully searched.",
                "%(count)s payloads are hidden or too large, and were not fully searched.",
                self.unsearchable,
            ) % {"count": _format_capped(self.unsearchable)}
        return messages


def _format_capped(count: int) -> str:
    return f"{listing.COUNT_CAP:,}+" if count > listing.COUNT_CAP else f"{count:,}"


def get_page(filters: LetterFilter, *, now: datetime) -> LetterPage:
    """Return one page of matching letters, newest first.

    Args:
        filters: The filter, including the cursor and page size.
        now: The reference time for relative dates such as "24h".
    """
    candidates = apply_indexed_filters(filters, now)
    querysets: Sequence[QuerySet[DeadLetter]]
    stopped_at = None  # Where the next page resumes a payload search that has timed out.
    if filters.reads_payloads:
        querysets = [apply_scan_filters(letters, filters) for letters in candidates]
        found_ids, stopped_at, timed_out = _search_payloads(candidates, filters, filters.size + 1)
        letters = keyset.fetch([DeadLetter.objects.filter(pk__in=found_ids)], None, filters.size + 1)
        skipped = [Omission.DEADLINE] if timed_out else []
    else:
        querysets, truncated = listing.scan(candidates, filters)
        letters = keyset.fetch(querysets, filters.after, filters.size + 1)
        skipped = [Omission.SCAN] if truncated else []
    rows = with_subjects(letters[: filters.size])
    unindexed = count_unindexed(filters, now, listing.COUNT_CAP)
    unsearchable = count_unsearchable(filters, now, listing.COUNT_CAP)
    skipped += list_omissions(unindexed, unsearchable)

    # `newest` ignores letters that are dated in the future. Polling from such a cursor would miss all new letters.
    cursors = (keyset.get_cursor(row) for row in rows if row.letter.dead_lettered_at <= now + MAX_CLOCK_SKEW)
    return LetterPage(
        rows=rows,
        next=keyset.get_cursor(rows[-1]) if len(letters) > filters.size else stopped_at,
        newest=next(cursors, Cursor(at=now, id=_MAX_UUID)) if rows else None,
        truncated=bool(skipped),
        scan_limit=listing.get_scan_limit(filters),
        querysets=querysets,
        skipped=skipped,
        unindexed=unindexed,
        unsearchable=unsearchable,
    )


def iter_pages(filters: LetterFilter, limit: int, *, size: int, now: datetime) -> Iterator[LetterPage]:
    """Yield the first `limit` matching letters, in pages of `size` rows. Stop early if a payload search times out."""
    while limit > 0:
        page = get_page(replace(filters, size=min(size, limit)), now=now)
        yield page
        if not isinstance(page.next, Cursor) or Omission.DEADLINE in page.skipped:
            return
        filters = replace(filters, after=page.next)
        limit -= len(page.rows)


def count(filters: LetterFilter, cap: int, *, now: datetime) -> tuple[int, bool]:
    """Count the matching letters up to `cap` + 1. The second result is False if a payload search has timed out."""
    if filters.reads_payloads:
        found_ids, _stopped_at, timed_out = _search_payloads(apply_indexed_filters(filters, now), filters, cap + 1)
        return len(found_ids), not timed_out
    return listing.count_capped(listing.get_querysets(filters, now), cap, is_search=bool(filters.q)), True


def count_newer(filters: LetterFilter, cursor: Cursor | None, *, now: datetime) -> int:
    """Count the matching letters that are newer than the cursor, stopping at COUNT_CAP + 1."""
    condition = keyset.newer_than(cursor) & Q(dead_lettered_at__lte=now + MAX_CLOCK_SKEW)
    candidates = [letters.filter(condition) for letters in apply_indexed_filters(filters, now)]
    querysets, _truncated = listing.scan(candidates, filters)
    return listing.count_capped(querysets)


def _search_payloads(
    candidates: Sequence[QuerySet[DeadLetter]], filters: LetterFilter, limit: int
) -> tuple[list[UUID], Cursor | None, bool]:
    """Find up to `limit` matching letters after the filter's cursor, newest first, until a deadline.

    The `candidates` are read in batches (windows) of growing size. The search can therefore stop as soon as it has
    enough matches, and knows where to resume after a timeout.

    Returns:
        A tuple (letter IDs, cursor from which to resume, whether the search timed out). After a timeout, the cursor is
        the end of the last finished window. It is None if there was no timeout, or if no window was finished.
    """
    deadline = time.monotonic() + listing.get_search_seconds()
    found_ids: list[UUID] = []
    start = filters.after
    size = FIRST_WINDOW
    while time.monotonic() < deadline:
        remaining = [letters.filter(keyset.older_than(start)) for letters in candidates]
        try:
            with statement_timeout(deadline - time.monotonic()):
                end = keyset.find_cursor(remaining, offset=size - 1)
            window = [letters.filter(keyset.up_to(end)) for letters in remaining]
            # `merge_newest` adds a LIMIT. The planner would then expect an early match, and look up the payloads one by
            # one. `is_among` prevents that, by moving the search into a subquery that is planned separately.
            matches = [
                DeadLetter.objects.filter(text_search.is_among(apply_scan_filters(letters, filters).values("pk")))
                for letters in window
            ]
            sort_keys = (letters.values_list(*keyset.SORT_KEY) for letters in matches)
            with statement_timeout(deadline - time.monotonic()):
                keys = keyset.merge_newest(sort_keys, limit - len(found_ids))
            found_ids += [pk for _at, pk in keys]
        except DatabaseError as error:
            if not is_timeout(error):
                raise
            break
        if end is None or len(found_ids) == limit:  # `end` is None if this window had all the remaining letters.
            return found_ids, None, False
        start = end
        size *= WINDOW_GROWTH
    resume_at = None if start == filters.after else start
    return found_ids, resume_at, True
