"""The overview's lists of groups: those that need attention, those that automation handles, and those recovered."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from deadletters.base.display import visits
from deadletters.lifecycle.rules import GIVEN_UP, OPEN, RECOVERED, REDELIVERED
from deadletters.lifecycle.schedule import is_recovery_enabled
from deadletters.models import UNRESOLVED, DecisionKind, FailureGroup
from deadletters.triage.groups.queries import counts, group_types, lookup, sources
from deadletters.triage.groups.queries.unfinished import Share, read_share
from queues.db import fetch_all

TOP_GROUPS = 5
MAX_GROUPS = 200
"""The length of each list, if the user asks for more than `TOP_GROUPS`."""
RECENT_PERIOD = timedelta(hours=24)
TOP_RECOVERIES = 1_000
"""The number of latest recoveries among which the successful ones are counted. It also limits given-up letters."""
MAX_RECOVERIES = 10_000
"""The same limit, if the user asks for more."""

_UNFINISHED_SQL = """
SELECT *
  FROM (SELECT *, count(*) OVER (PARTITION BY kind) AS group_count, row_number() OVER (
               PARTITION BY kind ORDER BY last_seen_at < %(since)s, letters DESC, last_seen_at DESC, group_id) AS number
          FROM deadletters_count_unfinished(NULL, %(source)s, %(now)s, %(is_enabled)s)
         WHERE kind <> 'set_aside') shares
 WHERE number <= %(limit)s ORDER BY number
"""

# Returns at least one row, which has no group if nothing was recovered.
_RECOVERED_SQL = f"""
WITH ended AS MATERIALIZED (
    SELECT dead_letter_id, outcome, recovery_ended_at FROM deadletters_occurrences
     WHERE recovery_ended_at >= %(since)s ORDER BY recovery_ended_at DESC LIMIT %(limit)s
), by_group AS (
    SELECT f.group_id, min(l.dead_lettered_at) AS failed_since, max(e.ended_at) AS ended_at,
           count(*) FILTER (WHERE l.recovery_status = {RECOVERED}) AS recovered,
           count(*) FILTER (WHERE l.recovery_status = {REDELIVERED}) AS redelivered
      FROM (SELECT dead_letter_id, max(recovery_ended_at) AS ended_at FROM ended
             WHERE outcome IN ('recovered', 'redelivered') GROUP BY 1) e
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters l WHERE l.dead_letter_id = e.dead_letter_id LIMIT 1) l
      JOIN deadletters_group_fingerprints f
        ON f.fingerprint = l.error_fingerprint AND f.version = l.error_fingerprint_version
     WHERE l.recovery_status IN ({RECOVERED}, {REDELIVERED}) AND %(source)s IN ('', l.source_table)
     GROUP BY 1
), given_up AS (
    SELECT count(*) AS given_up_scanned, count(*) FILTER (WHERE is_of_source) AS given_up,
           min(dead_lettered_at) FILTER (WHERE is_of_source) AS given_up_failed_since
      FROM (SELECT dead_lettered_at, %(source)s IN ('', source_table) AS is_of_source FROM wh_dead_letters
             WHERE recovery_status = {GIVEN_UP} AND given_up_at >= %(since)s
             ORDER BY given_up_at DESC LIMIT %(limit)s) l
)
SELECT *
  FROM (SELECT count(*) AS scanned FROM ended) s CROSS JOIN given_up
 CROSS JOIN (SELECT count(*) AS groups, coalesce(sum(recovered), 0)::bigint AS all_recovered,
                    coalesce(sum(redelivered), 0)::bigint AS all_redelivered FROM by_group) totals
  LEFT JOIN by_group ON true
 ORDER BY recovered + redelivered DESC, group_id LIMIT %(groups)s
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class BacklogRow:
    """The letters of a group that need attention, or those that automation handles.

    Attributes:
        types: The message types of all the group's letters in the share's sources, most recently seen first.
        source: The only source that is counted, or None for all. `all_sources` counts the whole group.
        is_unread: The group appeared or regressed after the user's previous visit.
    """

    group: FailureGroup
    share: Share
    types: Sequence[group_types.GroupType]
    source: str | None
    all_sources: counts.LetterCounts
    is_unread: bool

    @property
    def by_status(self) -> Counter[int]:
        if self.source:
            return Counter(self.all_sources.by_source.get(self.source, {}))
        return Counter(self.all_sources.by_status)

    @property
    def open(self) -> int:
        return self.by_status[OPEN]

    @property
    def unfinished(self) -> int:
        return sum(self.by_status[status] for status in UNRESOLVED)

    @property
    def type_names(self) -> list[str]:
        return list(dict.fromkeys(group_type.name for group_type in self.types))


class Backlog(NamedTuple):
    """The first rows of each list, and the number of all its groups by `DecisionKind`. A group can be in both."""

    needing_attention: Sequence[BacklogRow]
    automatic: Sequence[BacklogRow]
    group_counts: dict[str, int]


def get_backlog(
    *, now: datetime, source: str | None = None, previous_visit: datetime | None = None, limit: int = TOP_GROUPS
) -> Backlog:
    """Return `limit` groups of each list: first those that failed within `RECENT_PERIOD`, and then the largest."""
    params = {"source": source or "", "now": now, "since": now - RECENT_PERIOD, "limit": limit}
    shares = fetch_all(_UNFINISHED_SQL, params | {"is_enabled": is_recovery_enabled()})
    group_ids = [share.group_id for share in shares]
    groups = {group.pk: group for group in lookup.get_groups_with_notes(group_ids)}
    types = group_types.list_types(group_ids, source=source or "")
    letter_counts = counts.count_by_group(group_ids)
    if source and previous_visit:
        changes = sources.get_changes(source, previous_visit, limit=len(groups), group_ids=group_ids)
        unread = {*changes.new, *changes.regressed}
    else:
        unread = {group.pk for group in groups.values() if visits.is_new(group, previous_visit)}

    rows = [
        BacklogRow(
            group=groups[share.group_id],
            share=read_share(share),
            types=[group_type for group_type in types[share.group_id] if group_type.source in share.sources],
            source=source,
            all_sources=letter_counts[share.group_id],
            is_unread=share.group_id in unread,
        )
        for share in shares
        if share.group_id in groups
    ]
    return Backlog(
        needing_attention=[row for row in rows if row.share.kind is DecisionKind.NEEDS_ATTENTION],
        automatic=[row for row in rows if row.share.kind is DecisionKind.AUTOMATIC],
        group_counts={share.kind: share.group_count for share in shares},
    )


class RecoveredGroup(NamedTuple):
    """The letters of a group whose recovery has ended recently. The first of them failed at `failed_since`."""

    group: FailureGroup
    recovered: int
    redelivered: int
    failed_since: datetime
    ended_at: datetime


class Recoveries(NamedTuple):
    """The totals of all groups, and the largest groups. `is_partial` if not all recoveries were read.

    Attributes:
        given_up: The letters given up within `RECENT_PERIOD`. The first of them failed at `given_up_failed_since`.
        limit: The most recoveries, and the most given-up letters, that were read.
    """

    recovered: int
    redelivered: int
    rows: Sequence[RecoveredGroup]
    other_groups: int
    is_partial: bool
    given_up: int
    given_up_failed_since: datetime | None
    is_given_up_partial: bool
    limit: int

    @property
    def can_count_more(self) -> bool:
        return (self.is_partial or self.is_given_up_partial) and self.limit < MAX_RECOVERIES


def get_recoveries(*, now: datetime, source: str | None = None, check_all: bool = False) -> Recoveries:
    """Count the letters recovered or given up within `RECENT_PERIOD`, unless they have been reopened since."""
    limit = MAX_RECOVERIES if check_all else TOP_RECOVERIES
    params = {"source": source or "", "since": now - RECENT_PERIOD, "limit": limit, "groups": TOP_GROUPS}
    rows = fetch_all(_RECOVERED_SQL, params)
    totals = rows[0]
    groups = FailureGroup.objects.in_bulk([row.group_id for row in rows if row.group_id])
    return Recoveries(
        recovered=totals.all_recovered,
        redelivered=totals.all_redelivered,
        rows=[
            RecoveredGroup(groups[row.group_id], row.recovered, row.redelivered, row.failed_since, row.ended_at)
            for row in rows
            if row.group_id in groups
        ],
        other_groups=totals.groups - len(groups),
        is_partial=totals.scanned == limit,
        given_up=totals.given_up,
        given_up_failed_since=totals.given_up_failed_since,
        is_given_up_partial=totals.given_up_scanned == limit,
        limit=limit,
    )
