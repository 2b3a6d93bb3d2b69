"""Filter, sort and paginate the group list.

`get_page` first ranks the matching groups, which gives a cursor (sort value and group ID) for each, and then builds the
rows of one page. There are three ways to rank:

- By time, with a plain query on the groups.
- By a count, in `rank_by_count`. The count stored on a group lags behind, so the query adds the deltas that the
  periodic roll-up has not applied yet.
- Within one source, in `rank_in_source`. A group stores the times and counts of all its sources combined, so the query
  computes them for the one source.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.contrib.postgres.expressions import ArraySubquery
from django.db.models import F, OuterRef, Q, QuerySet, Subquery
from django.db.models.functions import Left

from deadletters.base.filters import CountCursor, Cursor, CursorPage, GroupFilter
from deadletters.contents.payloads.letters import get_view_version
from deadletters.groups.queries import group_types, lookup
from deadletters.groups.queries.group_rows import GroupRow, build_rows
from deadletters.groups.queries.sources import SOURCE_GROUPS
from deadletters.letters import search_index
from deadletters.letters.queries.text_search import EqualsAny
from deadletters.models import DeadLetter, FailureGroup, GroupAlias, GroupFingerprint, RecoveryStatus
from deadletters.models.letters import TYPE_PREFIX
from queues.db import fetch_all
from queues.masking.text import mask_text

COUNT_CAP = 10_000
SCAN_LIMIT = 20_000
"""The number of most recently seen groups that are searched when no index supports the filter or sort order."""
SUGGESTION_SAMPLE_SIZE = 1_000
MAX_SUGGESTIONS = 50

_INDEXED_SORTS = ("last_seen", "open")
_TIME_SORTS = {"last_seen": "last_seen_at", "first_seen": "first_seen_at"}

# The failures of each fingerprint from `since` on, including pending deltas.
_RECENT_FAILURES = """
SELECT fingerprint, version, occurrence_count AS n FROM (
    SELECT fingerprint, version, source_table, occurrence_count FROM deadletters_group_hours WHERE hour >= %(since)s
    UNION ALL
    SELECT fingerprint, version, source_table, occurrence_count FROM deadletters_group_deltas WHERE minute >= %(since)s
) failures
"""
# For each sort by count, a pair that fills the placeholders of `_RANK_BY_COUNT`:
# - `stored`: the count that is stored on the group.
# - `additions`: a query for the amounts to add to that count.
_COUNT_SORTS = {
    "open": (
        "g.open_letters",
        f"""SELECT fingerprint, version, n FROM deadletters_group_deltas
             WHERE recovery_status = {RecoveryStatus.PENDING}""",  # noqa: S608 - built from constants
    ),
    "total": ("g.letters", "SELECT fingerprint, version, n FROM deadletters_group_deltas"),
    # A group stores no count of recent failures, so the whole count comes from the additions.
    "rate": ("0::bigint", _RECENT_FAILURES),
}

# Returns a page of (group ID, exact count), highest first. Groups without additions are selected separately, before the
# UNION, so that an index on the stored count can return them in order. `after_count` and `after_id` are the cursor:
# the last row of the previous page, or NULL for the first page.
_RANK_BY_COUNT = """
WITH additions AS MATERIALIZED (
    SELECT f.group_id, sum(a.n)::bigint AS n
      FROM ({additions}) a JOIN deadletters_group_fingerprints f USING (fingerprint, version)
     GROUP BY 1
), matching AS NOT MATERIALIZED (
    SELECT * FROM deadletters_failure_groups
     WHERE %(group_ids)s::uuid[] IS NULL OR group_id = ANY (%(group_ids)s::uuid[])
)
(SELECT g.group_id, {stored} AS n FROM matching g
  WHERE NOT EXISTS (SELECT FROM additions a WHERE a.group_id = g.group_id)
    AND (%(after_id)s::uuid IS NULL OR ({stored}, g.group_id) < (%(after_count)s, %(after_id)s))
  ORDER BY n DESC, group_id DESC LIMIT %(limit)s)
UNION ALL
SELECT g.group_id, {stored} + a.n FROM matching g JOIN additions a USING (group_id)
 WHERE %(after_id)s::uuid IS NULL OR ({stored} + a.n, g.group_id) < (%(after_count)s, %(after_id)s)
 ORDER BY n DESC, group_id DESC LIMIT %(limit)s
"""

# For each sort by count, `_SOURCE_AMOUNTS` has a query that counts one source's letters or failures by fingerprint.
_SOURCE_LETTERS = "SELECT fingerprint, version, n FROM deadletters_group_totals WHERE source_table = %(source)s"
_SOURCE_AMOUNTS = {
    "open": f"{_SOURCE_LETTERS} AND recovery_status = {RecoveryStatus.PENDING}",
    "total": _SOURCE_LETTERS,
    "rate": f"{_RECENT_FAILURES} WHERE source_table = %(source)s",
}
# Adds up the rows of one of the `_SOURCE_AMOUNTS` by group, as `n`.
_SUM_BY_GROUP = """
LEFT JOIN (SELECT f.group_id, sum(a.n)::bigint AS n
             FROM ({amounts}) a JOIN deadletters_group_fingerprints f USING (fingerprint, version)
            GROUP BY 1) amounts USING (group_id)
"""
# Returns a page of one source's groups, as (group ID, sort value, number of groups on all pages).
# - To sort by time, `rank` is a time column of `SOURCE_GROUPS`, and `join` is empty.
# - To sort by count, `join` is `_SUM_BY_GROUP`, and `rank` is its `n`.
_RANK_IN_SOURCE = f"""
SELECT * FROM (SELECT group_id, {{rank}} AS rank, count(*) OVER () AS total FROM ({SOURCE_GROUPS}) s {{join}}) ranked
 WHERE %(after_id)s::uuid IS NULL OR (rank, group_id) < (%(after_rank)s, %(after_id)s)
 ORDER BY rank DESC, group_id DESC LIMIT %(limit)s
"""  # noqa: S608 - built from constants


def get_page(filters: GroupFilter, *, now: datetime, previous_visit: datetime | None = None) -> CursorPage[GroupRow]:
    """Return one page of matching groups. `previous_visit` is the time of the user's previous visit."""
    if filters.names_secret:  # A match would confirm a guess at a masked value.
        return CursorPage(rows=[], total=0)
    groups = _filter_groups(filters, now)
    truncated = False
    source = filters.source_table
    # True if there is any filter besides the source.
    has_group_terms = not replace(filters, source="").is_empty
    # Such a filter limits the search to the `SCAN_LIMIT` most recently seen groups. So does a sort order that has no
    # index, except within one source, where `rank_in_source` computes every sort order itself.
    if has_group_terms or (filters.sort not in _INDEXED_SORTS and not source):
        truncated = FailureGroup.objects.all()[SCAN_LIMIT:].exists()
    if truncated:
        timestamps = FailureGroup.objects.order_by("-last_seen_at").values("last_seen_at")
        groups = groups.filter(last_seen_at__gte=timestamps[SCAN_LIMIT - 1 : SCAN_LIMIT])

    cursors: Sequence[Cursor | CountCursor]
    if source:
        group_ids = list(groups.values_list("pk", flat=True)) if has_group_terms else None
        cursors, total = rank_in_source(
            source, filters.sort, filters.size + 1, now=now, group_ids=group_ids, after=filters.after
        )
    else:
        total = groups[: COUNT_CAP + 1].count()
        cursors = _rank_across_sources(groups, filters, now=now, truncated=truncated)

    visible = cursors[: filters.size]
    return CursorPage(
        rows=build_rows(
            lookup.get_groups_with_notes([cursor.id for cursor in visible]),
            now=now,
            previous_visit=previous_visit,
            source=source,
        ),
        next=visible[-1] if len(cursors) > filters.size else None,
        total=min(total, COUNT_CAP + 1),
        is_capped=total > COUNT_CAP,
        truncated=truncated,
        is_indexing=bool(filters.q) and search_index.has_stale_rows(FailureGroup),
        scan_limit=SCAN_LIMIT,
    )


def _rank_across_sources(
    groups: QuerySet[FailureGroup], filters: GroupFilter, *, now: datetime, truncated: bool
) -> Sequence[Cursor | CountCursor]:
    """Sort `groups` by their times or counts over all sources, and return the cursors of one page.

    If there is a next page, the result has one extra cursor. `truncated` says that `groups` is limited to `SCAN_LIMIT`.
    """
    limit = filters.size + 1
    if column := _TIME_SORTS.get(filters.sort):
        # Continue after the cursor: keep the groups with an earlier time, or with the same time and a lower ID.
        if isinstance(filters.after, Cursor):
            groups = groups.filter(**{f"{column}__lte": filters.after.at})
            groups = groups.exclude(**{column: filters.after.at}, pk__gte=filters.after.id)
        rows = groups.order_by(f"-{column}", "-pk").values_list(column, "pk")[:limit]
        return [Cursor(at=timestamp, id=group_id) for timestamp, group_id in rows]
    group_ids = list(groups.values_list("pk", flat=True)) if truncated or not filters.is_empty else None
    after = filters.after if isinstance(filters.after, CountCursor) else None
    return rank_by_count(filters.sort, limit, now=now, group_ids=group_ids, after=after)


def rank_by_count(
    sort: str, limit: int, *, now: datetime, group_ids: list[UUID] | None = None, after: CountCursor | None = None
) -> list[CountCursor]:
    """Return the IDs and exact counts of the highest-ranking groups.

    Args:
        sort: "open" or "total" for letters, or "rate" for failures in the current and the previous hour.
        limit: The maximum number of groups.
        now: The current time, in UTC.
        group_ids: The groups to rank, or None for all.
        after: The last entry of the previous page.
    """
    stored, additions = _COUNT_SORTS[sort]
    params: dict[str, Any] = {
        "group_ids": group_ids,
        "since": _get_rate_start(now),
        "after_count": after.count if after else None,
        "after_id": after.id if after else None,
        "limit": limit,
    }
    rows = fetch_all(_RANK_BY_COUNT.format(stored=stored, additions=additions), params)
    return [CountCursor(count=count, id=group_id) for group_id, count in rows]


def rank_in_source(
    source: str,
    sort: str,
    limit: int,
    *,
    now: datetime,
    group_ids: list[UUID] | None = None,
    after: Cursor | CountCursor | None = None,
) -> tuple[Sequence[Any], int]:
    """Rank the groups that have had letters from `source`, by the times or counts of that source's letters alone.

    `sort` is any of `GROUP_SORTS`. The other arguments are the same as for `rank_by_count`.

    Returns:
        The cursors of the highest-ranking groups, and the number of groups on all pages.
    """
    column = _TIME_SORTS.get(sort)
    join = "" if column else _SUM_BY_GROUP.format(amounts=_SOURCE_AMOUNTS[sort])
    after_rank: datetime | int | None = None
    if after:
        after_rank = after.at if isinstance(after, Cursor) else after.count
    params: dict[str, Any] = {
        "source": source,
        "group_ids": group_ids,
        "since": _get_rate_start(now),
        "after_rank": after_rank,
        "after_id": after.id if after else None,
        "limit": limit,
    }
    rows = fetch_all(_RANK_IN_SOURCE.format(rank=column or "coalesce(n, 0)", join=join), params)
    cursors = [Cursor(at=rank, id=pk) if column else CountCursor(count=rank, id=pk) for pk, rank, _total in rows]
    total = rows[0].total if rows else 0
    return cursors, total


def _get_rate_start(now: datetime) -> datetime:
    """Return the start of the previous hour, from which the "rate" sort order counts failures."""
    return now.replace(minute=0, second=0, microsecond=0) - timedelta(hours=1)


def get_suggestions() -> Mapping[str, Sequence[str]]:
    """Return suggestions for the filter form: the message "types" and the "owners" of recently seen groups.

    A name that contains a secret is left out.
    """
    newest = FailureGroup.objects.order_by("-last_seen_at")
    rows = newest.values_list("message_type", "owner", named=True)[:SUGGESTION_SAMPLE_SIZE]
    names_by_key: dict[str, set[str | None]] = {
        "types": {row.message_type for row in rows},
        "owners": {row.owner for row in rows},
    }
    return {
        key: sorted(name for name in names if name and mask_text(name) == name)[:MAX_SUGGESTIONS]
        for key, names in names_by_key.items()
    }


def _filter_groups(filters: GroupFilter, now: datetime) -> QuerySet[FailureGroup]:
    """Return the groups that match the state, owner, type and search text of `filters`."""
    groups = FailureGroup.objects.all()
    if filters.state == "muted":
        groups = groups.filter(muted_until__gt=now)
    elif filters.state:
        groups = groups.filter(state=filters.state)
    if filters.owner:
        matches_owner = Q(owner=None) | Q(owner="") if filters.is_unassigned else Q(owner=filters.owner)
        groups = groups.filter(matches_owner)
    if filters.type:
        groups = groups.filter(group_types.has_type(filters.type, filters.source_table))
    if term := search_index.fold(filters.q):
        by_fingerprint = GroupFingerprint.objects.filter(fingerprint=term).values("group_id")
        # `search_text` is a masked copy of the group's texts. It counts only if the current masking rules produced it.
        # A row prints its title and message as "KeyError: no such order", but they are separate lines of that text.
        has_term = Q(*(Q(search_text__contains=part) for part in term.split(": ", 1)))
        matches = has_term & Q(rules_version=get_view_version()) | Q(pk__in=by_fingerprint)
        matches |= Q(pk__in=select_merged_with_error([term]))
        # `search_text` has only the type of the group's sample letter. If the term is the exact name of a message type,
        # also match the groups in which any other letter has that type. Skip this for a term that would be masked,
        # because a match would confirm a guess at a secret.
        of_type = DeadLetter.objects.alias(prefix=Left("message_type", TYPE_PREFIX)).filter(prefix=filters.q)
        if mask_text(filters.q) == filters.q and of_type.exists():
            matches |= group_types.has_type(filters.q, filters.source_table)
        groups = groups.filter(matches)
    return groups


def match_words(words: Sequence[str]) -> Q:
    """Return a condition for the groups whose masked title, error and task contain all the folded `words`."""
    # Until a group is indexed, only its title is searched. Both texts count only if the current rules masked them.
    has_words = Q(*(Q(search_text__contains=word) | Q(title__icontains=word) for word in words))
    return Q(has_words, rules_version=get_view_version()) | Q(pk__in=select_merged_with_error(words))


def select_merged_with_error(terms: Sequence[str]) -> QuerySet[GroupFingerprint, Any]:
    """Select the IDs of the merged groups in which the error of any fingerprint contains all the folded `terms`.

    A group's own texts describe only one of its errors. This searches the masked copy of each fingerprint's oldest
    letter, which is the most likely to be indexed.
    """
    letters = DeadLetter.objects.filter(
        error_fingerprint=OuterRef(OuterRef("fingerprint")), error_fingerprint_version=OuterRef(OuterRef("version"))
    )
    oldest = letters.order_by("dead_lettered_at", "pk").values("pk")[:1]
    text = search_index.get_current_entries().filter(pk=oldest).values("text")[:1]
    targets = GroupAlias.objects.filter(snapshot__isnull=False).values("group")
    # Passing the IDs as an array keeps PostgreSQL from reading a letter for every fingerprint of every group.
    fingerprints = GroupFingerprint.objects.filter(EqualsAny(F("group"), ArraySubquery(targets)))
    has_terms = Q(*(Q(text__contains=term) for term in terms))
    return fingerprints.alias(text=Subquery(text)).filter(has_terms).values("group")
