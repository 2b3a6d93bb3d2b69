"""The overview's lists of groups: those that need a person, those that automation handles, and those recovered."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from deadletters.base.display import visits
from deadletters.lifecycle.rules import GIVEN_UP, HELD, OPEN, RECOVERED, RECOVERING, REDELIVERED, UNRESOLVED
from deadletters.models import Decision, Disposition, FailureGroup, GroupState, RunState
from deadletters.triage.groups.queries import counts, lookup, sources
from deadletters.triage.groups.queries.waits import MAX_KINDS, GroupWait, count_waits
from queues.db import Row, fetch_all

MAX_GROUPS = 200
"""The number of unfinished groups that can be listed, most recently seen first."""
TOP_GROUPS = 5
SAMPLE_SIZE = 100
"""The letters that the overview decides, unless its top groups have more kinds. See `groups.queries.waits`."""
RECENT_PERIOD = timedelta(hours=24)
TOP_RECOVERIES = 1_000
"""The number of latest recoveries among which the successful ones are counted. It also limits given-up letters."""
MAX_RECOVERIES = 10_000
"""The same limit, if the user asks for more."""

_IS_LISTED = f"""
c.n > 0 AND c.recovery_status IN ({OPEN}, {RECOVERING}, {HELD}) AND %(source)s IN ('', c.source_table)
AND c.operator_disposition <> {Disposition.HOLD_INDEFINITELY}
AND NOT deadletters_is_muted(g.muted_until, g.muted_sources, ARRAY[c.source_table], %(now)s)
"""

# may_need_person only says where to look first. Letters with a time for their retry are left to a person if their run
# has paused itself, their policy has just changed, or the build with their fix is overdue.
# "OFFSET 0" forces a lookup by key.
_UNFINISHED_SQL = f"""
WITH rolled_up AS (
    SELECT g.group_id, g.last_seen_at, g.state, own.letters
      FROM deadletters_failure_groups g
     CROSS JOIN LATERAL (
           SELECT sum(c.n) AS letters
             FROM deadletters_group_fingerprints f
            CROSS JOIN LATERAL (SELECT * FROM deadletters_group_counts c
                                 WHERE c.fingerprint = f.fingerprint AND c.version = f.version OFFSET 0) c
            WHERE f.group_id = g.group_id AND {_IS_LISTED}) own
     WHERE NOT g.is_finished AND own.letters > 0
     ORDER BY g.last_seen_at DESC LIMIT %(limit)s
), pending AS (
    SELECT g.group_id, g.last_seen_at, g.state, c.n
      FROM deadletters_group_deltas c
     CROSS JOIN LATERAL (
           SELECT g.* FROM deadletters_group_fingerprints f JOIN deadletters_failure_groups g USING (group_id)
            WHERE f.fingerprint = c.fingerprint AND f.version = c.version OFFSET 0) g
     WHERE {_IS_LISTED}
), unfinished AS (
    SELECT group_id, last_seen_at, state, sum(letters) AS letters
      FROM (SELECT * FROM rolled_up UNION ALL SELECT * FROM pending) g
     GROUP BY 1, 2, 3 ORDER BY last_seen_at DESC, group_id LIMIT %(limit)s
), kinds AS (
    SELECT group_id, count(*) AS kind_count, bool_or(is_scheduled) AS has_scheduled,
           bool_or(NOT is_scheduled AND NOT is_held) AS has_unscheduled
      FROM deadletters_list_wait_kinds(ARRAY(SELECT group_id FROM unfinished), %(source)s, '', {MAX_KINDS})
     GROUP BY 1
)
SELECT group_id, coalesce(kind_count, 0) AS kind_count, has_scheduled,
       row_number() OVER (ORDER BY last_seen_at DESC, group_id) = %(limit)s AS is_beyond_limit,
       has_unscheduled OR state = '{GroupState.FIXED}' OR EXISTS (SELECT FROM deadletters_policy_update_jobs)
       OR EXISTS (
           SELECT FROM deadletters_recovery_runs r
            WHERE r.state = '{RunState.PAUSED}' AND r.pause_reason <> '' AND (r.group_id <> u.group_id) IS NOT TRUE
       ) AS may_need_person
  FROM unfinished u LEFT JOIN kinds USING (group_id)
 ORDER BY last_seen_at < %(since)s, letters DESC, last_seen_at DESC, group_id
"""  # noqa: S608 - built from constants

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
    """The letters of a group that need a person, or those that automation handles.

    Attributes:
        waits: The waits of these letters. `other_waits` are those of the group's other letters.
        source: The only source that is counted, or None for all. `all_sources` counts the whole group.
        is_unread: The group appeared or regressed after the user's previous visit.
    """

    group: FailureGroup
    waits: Sequence[GroupWait]
    other_waits: Sequence[GroupWait]
    source: str | None
    all_sources: counts.LetterCounts
    is_unread: bool

    @property
    def by_status(self) -> Counter[int]:
        return Counter(self.all_sources.by_source.get(self.source, {}) if self.source else self.all_sources.by_status)

    @property
    def open(self) -> int:
        return self.by_status[OPEN]

    @property
    def unfinished(self) -> int:
        return sum(self.by_status[status] for status in UNRESOLVED)

    @property
    def is_lower_bound(self) -> bool:
        return _is_sampled(self.waits) and _is_sampled(self.other_waits)

    @property
    def letters(self) -> int:
        """The number of letters. If only these were sampled, they are the rest of the group's unfinished letters."""
        examined = sum(wait.letters for wait in self.waits)
        if _is_sampled(self.waits) and not self.is_lower_bound:
            return max(examined, self.unfinished - sum(wait.letters for wait in self.other_waits))
        return examined

    @property
    def reasons(self) -> list[GroupWait]:
        """The largest wait with each sentence."""
        by_sentence: dict[str, GroupWait] = {}
        for wait in self.waits:
            by_sentence.setdefault(wait.sentence, wait)
        return list(by_sentence.values())

    @property
    def types(self) -> list[str]:
        return list(dict.fromkeys(wait.message_type for wait in self.waits))

    @property
    def sources(self) -> list[str]:
        return list(dict.fromkeys(wait.source for wait in self.waits))

    @property
    def newest(self) -> GroupWait:
        return max(self.waits, key=lambda wait: wait.last_failed_at)

    @property
    def run_id(self) -> UUID | None:
        return next((wait.run_id for wait in self.waits if wait.run_id), None)

    @property
    def has_all_open_letters(self) -> bool:
        """True if recovering the group's open letters would send none that this row leaves out."""
        return all(wait.decision is Decision.HELD for wait in self.other_waits)


def _is_sampled(waits: Sequence[GroupWait]) -> bool:
    return any(wait.is_lower_bound for wait in waits)


class Backlog(NamedTuple):
    """The groups with unfinished letters, which can be in both lists.

    Attributes:
        is_partial: Some groups were not checked, so either list may lack some.
        can_check_more: `check_all` would check more groups.
    """

    needing_person: Sequence[BacklogRow]
    automatic: Sequence[BacklogRow]
    is_partial: bool
    can_check_more: bool


def _check_top_groups(candidates: Sequence[Row], *, source: str | None, now: datetime) -> dict[UUID, list[GroupWait]]:
    """Return the waits of the groups that are likely to head the two lists, and of as many others as cost little.

    If that leaves room under "Needs a person", every group that may belong there is checked too.
    """
    likely = [row for row in candidates if row.may_need_person]
    others = [row for row in candidates if not row.may_need_person]
    scheduled = [row for row in candidates if row.has_scheduled]
    chosen = {row.group_id: row.kind_count for row in [*likely[:TOP_GROUPS], *scheduled[:TOP_GROUPS]]}
    for row in [row for row in [*likely, *others] if row.group_id not in chosen]:
        if 2 * (sum(chosen.values()) + row.kind_count) > SAMPLE_SIZE:  # Each kind takes two letters.
            break
        chosen[row.group_id] = row.kind_count
    waits = count_waits(chosen, source=source, now=now, sample_size=SAMPLE_SIZE)
    if sum(any(wait.needs_person for wait in group_waits) for group_waits in waits.values()) < TOP_GROUPS:
        remaining = [row.group_id for row in likely if row.group_id not in waits]
        waits |= count_waits(remaining, source=source, now=now, sample_size=0)
    return waits


def get_backlog(
    *, now: datetime, source: str | None = None, previous_visit: datetime | None = None, check_all: bool = False
) -> Backlog:
    """Return the unmuted groups: first those whose letters failed within `RECENT_PERIOD`, and then the largest.

    Deciding letters is expensive, so only `check_all` does that for each of the `MAX_GROUPS`.
    """
    params = {"source": source or "", "now": now, "since": now - RECENT_PERIOD, "limit": MAX_GROUPS + 1}
    found = fetch_all(_UNFINISHED_SQL, params)
    candidates = [row for row in found if not row.is_beyond_limit]
    if check_all:
        waits = count_waits([row.group_id for row in candidates], source=source, now=now)
    else:
        waits = _check_top_groups(candidates, source=source, now=now)
    group_ids = [row.group_id for row in candidates if row.group_id in waits]
    groups = lookup.get_groups_with_notes(group_ids)
    letter_counts = counts.count_by_group(group_ids)
    if source and previous_visit:
        changes = sources.get_changes(source, previous_visit, limit=MAX_GROUPS, group_ids=group_ids)
        unread = {*changes.new, *changes.regressed}
    else:
        unread = {group.pk for group in groups if visits.is_new(group, previous_visit)}

    def list_rows(chosen: set[GroupWait]) -> list[BacklogRow]:
        rows = [
            BacklogRow(
                group=group,
                waits=[wait for wait in waits[group.pk] if wait in chosen],
                other_waits=[wait for wait in waits[group.pk] if wait not in chosen],
                source=source,
                all_sources=letter_counts[group.pk],
                is_unread=group.pk in unread,
            )
            for group in groups
            if chosen.intersection(waits[group.pk])
        ]
        return sorted(rows, key=lambda row: (row.newest.last_failed_at < now - RECENT_PERIOD, -row.letters))

    all_waits = [wait for group_waits in waits.values() for wait in group_waits]
    return Backlog(
        needing_person=list_rows({wait for wait in all_waits if wait.needs_person}),
        automatic=list_rows({wait for wait in all_waits if wait.is_automatic}),
        is_partial=len(waits) < len(found),
        can_check_more=len(waits) < len(candidates),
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
