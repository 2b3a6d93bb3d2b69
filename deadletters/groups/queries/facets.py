"""Count letters by message type, reason, destination, stream, build or subject.

Only subjects have stored counts. The other facets are counted in a bounded sample, and the page reports the bound.
With a source filter, every facet is counted in a sample of that source's letters.
"""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cached_property
from typing import Any
from uuid import UUID

from django.core.exceptions import ValidationError

from deadletters.core.db import fetch_all
from deadletters.core.digests import get_sort_key, get_sort_salt
from deadletters.core.labels import display_name, get_reason_title
from deadletters.filters import CountCursor, Cursor, CursorPage, GroupFilter, LetterFilter, reason_name
from deadletters.letters.search import fold
from deadletters.models import RecoveryStatus
from deadletters.models.letters import EARLIEST_TIME, TYPE_PREFIX
from deadletters.subjects.queries import count_by_subject
from queues.masking.text import mask_subject, mask_text

SCAN_LIMIT = 10_000
"""The number of newest letters that are counted for a facet without an index."""
COUNT_CAP = 500
"""The number of newest letters that are counted for each type or reason."""
MAX_VALUES = 2_000
"""The number of distinct types or reasons that are read."""
MAX_RANKED_VALUES = 100
"""The number of most recently seen types or reasons that can be sorted by count."""
MAX_SUBJECTS = 3_000
"""The number of subjects that are sorted, starting with those that have the most open letters."""
MAX_TYPE_LENGTH = 5_000
"""Characters that are read of a message type. Far fewer are shown, but a truncated secret may not be recognised."""
SEARCH_SECONDS = 2
"""The time for masking the values that a search compares."""


@dataclass(frozen=True, kw_only=True)
class FacetCount:
    """The letters that share one value of a facet.

    Attributes:
        facet: The name of the facet, as in `GroupFilter.by`.
        value: The value in filter syntax, or "" for letters without one.
        key: A salted hash of the value, which breaks ties in the sort order.
        is_capped: There are more letters than `total`.
        subject: The (type, ID) pair, for the subject facet.
        subject_key: The key of that subject.
        source: The `source` parameter by which the letters were filtered.
    """

    facet: str
    value: str
    key: UUID
    newest_at: datetime
    oldest_at: datetime | None = None
    open: int = 0
    total: int = 0
    is_capped: bool = False
    subject: tuple[str, str] | None = None
    subject_key: UUID | None = None
    source: str = ""

    @cached_property
    def filters(self) -> LetterFilter | None:
        """The filter for exactly these letters, or None if there is none or its URL would reveal a secret."""
        if not self.value or self.value != self.value.strip() or mask_text(self.value) != self.value:
            return None
        if self.facet == "type" and len(self.value) >= TYPE_PREFIX:
            return None
        if self.subject and (":" in self.subject[0] or mask_subject(*self.subject) != self.subject[1]):
            return None
        try:
            name = "generation" if self.facet == "build" else self.facet
            return LetterFilter.parse({name: self.value, "source": self.source})
        except ValidationError:
            return None


@dataclass(frozen=True, kw_only=True)
class FacetPage(CursorPage[FacetCount]):
    """A page of facet values. Each limit, including `scan_limit`, is None unless it was reached.

    Attributes:
        count_cap: The most letters that were counted for one value.
        value_limit: The most values that were sorted.
        is_late: The search ran out of time before it had compared every value.
    """

    count_cap: int | None = None
    value_limit: int | None = None
    is_late: bool = False


# The index is used only if this expression is compared.
_TYPE = f"left(l.message_type, {TYPE_PREFIX})"
_SAMPLED_FACETS = {
    "destination": "destination",
    "stream": "stream_id",
    "build": "generation",
    "type": f"left(message_type, {MAX_TYPE_LENGTH})",
}

# A loose index scan: one lookup per distinct value.
_DISTINCT_VALUES = """
WITH RECURSIVE scan AS (
    (SELECT {expression} AS value FROM wh_dead_letters l WHERE {expression} >= %s ORDER BY 1 LIMIT 1)
    UNION ALL
    SELECT (SELECT {expression} FROM wh_dead_letters l
             WHERE {expression} > scan.value ORDER BY 1 LIMIT 1)
      FROM scan WHERE scan.value IS NOT NULL
)
SELECT v.value, newest.dead_lettered_at, newest.message_type
  FROM (SELECT value FROM scan WHERE value IS NOT NULL LIMIT %s) v
 CROSS JOIN LATERAL (
       SELECT l.dead_lettered_at, left(l.message_type, %s) AS message_type
         FROM wh_dead_letters l WHERE {expression} = v.value
        ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT 1) newest
 ORDER BY 2 DESC
"""

_COUNT_VALUES = f"""
SELECT v.value, counts.open, counts.total, oldest.dead_lettered_at
  FROM unnest(%s::text[]) v (value)
 CROSS JOIN LATERAL (
       SELECT count(*) FILTER (WHERE recovery_status = {RecoveryStatus.PENDING}) AS open, count(*) AS total
         FROM (SELECT l.recovery_status FROM wh_dead_letters l WHERE {{expression}} = v.value
                ORDER BY l.dead_lettered_at DESC, l.dead_letter_id DESC LIMIT %s) sample) counts
 CROSS JOIN LATERAL (
       SELECT l.dead_lettered_at FROM wh_dead_letters l WHERE {{expression}} = v.value
        ORDER BY l.dead_lettered_at, l.dead_letter_id LIMIT 1) oldest
"""  # noqa: S608 - built from constants

_SAMPLE = f"""
SELECT {{columns}}, recovery_status, dead_lettered_at FROM wh_dead_letters
 WHERE dead_lettered_at >= '{EARLIEST_TIME}' AND (%(source)s::text IS NULL OR source_table = %(source)s)
 ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(scan_limit)s
"""  # noqa: S608 - built from constants

_COUNT_SAMPLE = f"""
SELECT *, sum(total) OVER () AS scanned
  FROM (SELECT value, md5(%(salt)s || value)::uuid AS key,
               count(*) FILTER (WHERE recovery_status = {RecoveryStatus.PENDING}) AS open, count(*) AS total,
               max(dead_lettered_at) AS last_seen, min(dead_lettered_at)
          FROM ({_SAMPLE.format(columns="coalesce({column}::text, '') AS value")}) sample
         GROUP BY value) counts
"""  # noqa: S608 - built from constants

_REASON_COLUMNS = "failure_reason, source_reason"
_NEWEST_BY_REASON = f"""
SELECT newest.* FROM unnest(%(reasons)s::int[]) v (value) CROSS JOIN LATERAL (
       SELECT {_REASON_COLUMNS}, recovery_status, dead_lettered_at FROM wh_dead_letters WHERE failure_reason = v.value
        ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(scan_limit)s) newest
"""  # noqa: S608 - built from constants

# One row for each source's term. A stored reason has a row only if some letter has no such term, and that row counts
# every letter that its filter selects.
_COUNT_REASONS = f"""
SELECT failure_reason, source_reason, count(*) FILTER (WHERE recovery_status = {RecoveryStatus.PENDING}), count(*),
       max(dead_lettered_at), min(dead_lettered_at), max(of_reason), max(scanned)
  FROM (SELECT *, count(*) OVER (PARTITION BY failure_reason) AS of_reason, count(*) OVER () AS scanned
          FROM ({{sample}}) sample) letters
 GROUP BY GROUPING SETS ((failure_reason), (failure_reason, source_reason))
HAVING CASE WHEN grouping(source_reason) = 1 THEN count(source_reason) < count(*) ELSE source_reason IS NOT NULL END
"""  # noqa: S608 - built from constants

_COUNT_SAMPLED_SUBJECTS = f"""
WITH sample AS MATERIALIZED ({_SAMPLE.format(columns="dead_letter_id")})
SELECT s.subject_key, md5(%(salt)s || s.subject_key)::uuid AS key, min(s.type), min(s.id),
       count(*) FILTER (WHERE recovery_status = {RecoveryStatus.PENDING}) AS open, count(*) AS total,
       max(dead_lettered_at) AS last_seen, (SELECT count(*) FROM sample)
  FROM sample
 CROSS JOIN LATERAL (
       SELECT subject_key, type, id FROM deadletters_subjects WHERE dead_letter_id = sample.dead_letter_id LIMIT 100) s
 GROUP BY 1
"""  # noqa: S608 - built from constants

_TOP_SUBJECTS = f"""
SELECT c.subject_key, md5(%(salt)s || c.subject_key)::uuid AS key, c.type, c.id, c.n AS open, {{total}} AS total,
       c.last_seen_at AS last_seen, count(*) OVER ()
  FROM (SELECT * FROM deadletters_subject_counts
         WHERE recovery_status = {RecoveryStatus.PENDING} AND n > 0 ORDER BY n DESC LIMIT %(scan_limit)s) c
"""  # noqa: S608 - built from constants
_SUBJECT_TOTAL = "(SELECT sum(s.n)::bigint FROM deadletters_subject_counts s WHERE s.subject_key = c.subject_key)"


def get_facet_page(filters: GroupFilter) -> FacetPage:
    """Return one page of the facet `filters.by`, limited to values whose masked text contains `filters.q`."""
    if filters.by == "subject":
        return _get_subject_page(filters)
    if filters.by == "reason":
        return _get_reason_page(filters)
    if filters.by == "type" and not filters.source:
        return _get_type_page(filters)
    return _get_sampled_page(filters)


def _get_reason_page(filters: GroupFilter) -> FacetPage:
    """Count the newest letters of each stored reason, or of one source."""
    if filters.source:
        sample, limit, reasons = _SAMPLE.format(columns=_REASON_COLUMNS), SCAN_LIMIT, []
    else:
        sample, limit = _NEWEST_BY_REASON, COUNT_CAP + 1
        sql = _DISTINCT_VALUES.format(expression="l.failure_reason")
        reasons = [value for value, *_ in fetch_all(sql, [-(2**31), MAX_VALUES + 1, 0])]
    params = {"source": filters.source_table, "scan_limit": limit, "reasons": reasons[:MAX_RANKED_VALUES]}
    records = fetch_all(_COUNT_REASONS.format(sample=sample), params)
    rows = [
        FacetCount(
            facet="reason",
            value=name or reason_name(stored),
            source=filters.source,
            key=get_sort_key(name or reason_name(stored)),
            open=open_count,
            total=total if filters.source else min(total, COUNT_CAP),
            is_capped=not filters.source and of_reason > COUNT_CAP,
            newest_at=newest,
            oldest_at=oldest if filters.source or of_reason <= COUNT_CAP else None,
        )
        for stored, name, open_count, total, newest, oldest, of_reason, _scanned in records
    ]
    page = _paginate(rows, filters)
    if filters.source and records and records[0][-1] >= SCAN_LIMIT:
        return replace(page, truncated=True, scan_limit=SCAN_LIMIT)
    return replace(
        page,
        count_cap=COUNT_CAP if any(row.is_capped for row in page.rows) else None,
        value_limit=MAX_RANKED_VALUES if len(reasons) > MAX_RANKED_VALUES else None,
    )


def _get_type_page(filters: GroupFilter) -> FacetPage:
    values = fetch_all(_DISTINCT_VALUES.format(expression=_TYPE), ["", MAX_VALUES + 1, MAX_TYPE_LENGTH])
    value_limit = MAX_VALUES if filters.sort == "last_seen" else MAX_RANKED_VALUES
    candidates = {}
    for value, newest_at, text in values[:value_limit]:
        candidates[value] = FacetCount(facet=filters.by, value=text, key=get_sort_key(text), newest_at=newest_at)
    matches, is_late = _search(candidates.values(), filters.q)
    # The order by time does not depend on the counts, so only one page needs to be counted.
    keys = {row.key for row in (_select_rows(matches, filters) if filters.sort == "last_seen" else matches)}
    candidates = {value: row for value, row in candidates.items() if row.key in keys}

    sql = _COUNT_VALUES.format(expression=_TYPE)
    rows = [
        replace(
            candidates[value],
            open=open_count,
            total=min(total, COUNT_CAP),
            is_capped=total > COUNT_CAP,
            oldest_at=oldest_at,
        )
        for value, open_count, total, oldest_at in fetch_all(sql, [list(candidates), COUNT_CAP + 1])
    ]
    page = _paginate(rows, replace(filters, q=""))
    return replace(
        page,
        is_late=is_late,
        count_cap=COUNT_CAP if any(row.is_capped for row in page.rows) else None,
        value_limit=value_limit if len(values) > value_limit else None,
    )


def _get_sampled_page(filters: GroupFilter) -> FacetPage:
    records, scanned = _fetch_candidates(_COUNT_SAMPLE.format(column=_SAMPLED_FACETS[filters.by]), SCAN_LIMIT, filters)
    rows = [
        FacetCount(
            facet=filters.by,
            value=value,
            source=filters.source,
            key=key,
            open=open_count,
            total=total,
            newest_at=newest,
            oldest_at=oldest,
        )
        for value, key, open_count, total, newest, oldest in records
    ]
    page = _paginate(rows, filters)
    return replace(page, truncated=True, scan_limit=SCAN_LIMIT) if scanned >= SCAN_LIMIT else page


def _get_subject_page(filters: GroupFilter) -> FacetPage:
    """Sort subjects by their rolled-up counts, then load exact counts for the page. A source's are sampled."""
    if filters.source:
        records, scanned = _fetch_candidates(_COUNT_SAMPLED_SUBJECTS, SCAN_LIMIT, filters)
    else:
        sql = _TOP_SUBJECTS.format(total=_SUBJECT_TOTAL if filters.sort == "total" else "0")
        records, scanned = _fetch_candidates(sql, MAX_SUBJECTS + 1, filters)
    candidates = [
        FacetCount(
            facet="subject",
            value=f"{subject_type}:{subject_id}",
            subject=(subject_type, subject_id),
            subject_key=subject_key,
            source=filters.source,
            key=key,
            open=open_count,
            total=total,
            newest_at=newest,
        )
        for subject_key, key, subject_type, subject_id, open_count, total, newest in records
    ]
    page = _paginate(candidates, filters)
    if filters.source:
        return replace(page, truncated=True, scan_limit=SCAN_LIMIT) if scanned >= SCAN_LIMIT else page
    exact_counts = count_by_subject(row.subject_key for row in page.rows if row.subject_key)
    rows = []
    for row in page.rows:
        by_status = exact_counts.get(row.subject_key, {}) if row.subject_key else {}
        rows.append(replace(row, open=by_status.get(RecoveryStatus.PENDING, 0), total=sum(by_status.values())))
    return replace(page, rows=rows, value_limit=MAX_SUBJECTS if scanned > MAX_SUBJECTS else None)


def _fetch_candidates(sql: str, scan_limit: int, filters: GroupFilter) -> tuple[list[tuple[Any, ...]], int]:
    """Run a facet query whose last column is the number of rows scanned. Return the other columns and that number.

    A search fetches every value, because it must compare masked text: even the length of a page filtered in SQL
    would reveal whether a secret matched.
    """
    params: dict[str, Any] = {"scan_limit": scan_limit, "source": filters.source_table, "salt": get_sort_salt()}
    if not filters.q:
        after = _get_cursor_position(filters)
        condition = f"({filters.sort}, key) < (%(rank)s, %(key)s)" if after else "true"
        order = f"{filters.sort} DESC, key DESC"
        sql = f"SELECT * FROM ({sql}) facet WHERE {condition} ORDER BY {order} LIMIT %(limit)s"  # noqa: S608 - a validated choice
        params |= {"rank": after and after[0], "key": after and after[1], "limit": filters.size + 1}
    records = fetch_all(sql, params)
    return [record[:-1] for record in records], records[0][-1] if records else 0


def _paginate(rows: Iterable[FacetCount], filters: GroupFilter) -> FacetPage:
    matches, is_late = _search(rows, filters.q)
    selected = _select_rows(matches, filters)
    if len(selected) <= filters.size:
        return FacetPage(rows=selected, is_late=is_late)
    rank, key = _get_position(selected[filters.size - 1], filters.sort)
    cursor = Cursor(at=rank, id=key) if filters.sort == "last_seen" else CountCursor(count=rank, id=key)
    return FacetPage(rows=selected[: filters.size], next=cursor, is_late=is_late)


def _select_rows(rows: Iterable[FacetCount], filters: GroupFilter) -> Sequence[FacetCount]:
    """Return the rows after the cursor in order: one page, plus one row if there are more."""
    if after := _get_cursor_position(filters):
        rows = (row for row in rows if _get_position(row, filters.sort) < after)
    return sorted(rows, key=lambda row: _get_position(row, filters.sort), reverse=True)[: filters.size + 1]


def _search(rows: Iterable[FacetCount], term: str) -> tuple[list[FacetCount], bool]:
    """Return the rows whose displayed value contains the term, and whether the time ran out.

    Every value is masked first. Otherwise the time would show whether an original contains the term.
    """
    if not term:
        return list(rows), False
    deadline, term = time.monotonic() + SEARCH_SECONDS, fold(term)
    matches: list[FacetCount] = []
    for row in rows:
        if time.monotonic() > deadline:
            return matches, True
        text = f"{mask_text(row.subject[0])}:{mask_subject(*row.subject)}" if row.subject else display_name(row.value)
        if term in fold(text) or (row.facet == "reason" and term in fold(get_reason_title(row.value))):
            matches.append(row)
    return matches, False


def _get_position(row: FacetCount, sort: str) -> tuple[Any, UUID]:
    return {"last_seen": row.newest_at, "open": row.open, "total": row.total}[sort], row.key


def _get_cursor_position(filters: GroupFilter) -> tuple[Any, UUID] | None:
    if isinstance(filters.after, Cursor):
        return filters.after.at, filters.after.id
    if isinstance(filters.after, CountCursor):
        return filters.after.count, filters.after.id
    return None
