"""Queries for the overview page. Numbers come from stored counts, or stop at `COUNT_CAP` + 1."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Count, Q

from deadletters.audit import queries
from deadletters.core import visits
from deadletters.core.db import fetch_all
from deadletters.filters import OTHER_SOURCES, SOURCES, CursorPage, SubjectFilter
from deadletters.groups.queries import group_rows, listing, lookup
from deadletters.letters.queries.listing import COUNT_CAP
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupState,
    OperatorAction,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery.queries import replays, runs
from deadletters.reports import subjects
from queues import heartbeat

HOUR = timedelta(hours=1)
AGES: Mapping[str, timedelta] = {
    "1h": HOUR,
    "3h": 3 * HOUR,
    "24h": 24 * HOUR,
    "3d": 72 * HOUR,
    "7d": 168 * HOUR,
}
"""The columns of the age matrix, keyed by the value of the `since` filter."""

ALWAYS_SHOWN = ("inbox", "outbox", "perspectives")
TOP_GROUPS = 8
TOP_SUBJECTS = 8
UNFINISHED_RUNS = 5
LAST_BUILDS = 3
LAST_ACTIONS = 10
MAX_REASONS = 30

_SOURCES = """
WITH totals AS (
    SELECT source_table, recovery_status, sum(n)::bigint AS n, max(changed_at) AS changed_at
      FROM (SELECT source_table, recovery_status, n, changed_at FROM deadletters_source_counts
            UNION ALL
            SELECT source_table, recovery_status, n, statement_timestamp() FROM deadletters_group_deltas WHERE n <> 0) c
     GROUP BY 1, 2)
SELECT t.source_table, t.recovery_status, t.n, t.changed_at,
       CASE WHEN t.recovery_status = 0 AND t.n > 0 THEN
           (SELECT count(*) FROM (
                SELECT FROM wh_dead_letters l
                 WHERE l.source_table = t.source_table AND l.recovery_status = 0 AND l.occurrence_count > 1
                   AND l.superseded_by IS NULL
                 LIMIT %s) a)
       ELSE 0 END
  FROM totals t
"""

_OPEN_LETTERS = "wh_dead_letters l WHERE l.recovery_status = 0 AND l.superseded_by IS NULL"
_IN_AGE_BAND = """l.dead_lettered_at < (%(ages)s::timestamptz[])[c.age]
                       AND l.dead_lettered_at >= (%(ages)s::timestamptz[])[c.age + 1] LIMIT %(cap)s - c.n"""
# Finds the reasons with a loose index scan, then counts one age band at a time until the cap is reached, so that
# each letter is read only once per row.
_MATRIX = f"""
WITH RECURSIVE reasons AS (
    (SELECT l.failure_reason AS reason FROM {_OPEN_LETTERS} ORDER BY l.failure_reason LIMIT 1)
    UNION ALL
    SELECT (SELECT l.failure_reason FROM {_OPEN_LETTERS} AND l.failure_reason > r.reason ORDER BY 1 LIMIT 1)
      FROM reasons r WHERE r.reason IS NOT NULL
), first_reasons AS (
    SELECT reason FROM reasons WHERE reason IS NOT NULL LIMIT %(reasons)s
), counted AS (
    SELECT NULL::int AS reason, 1 AS age, 0::bigint AS n UNION ALL SELECT reason, 1, 0 FROM first_reasons
    UNION ALL
    SELECT c.reason, c.age + 1, c.n + CASE WHEN c.reason IS NULL THEN
               (SELECT count(*) FROM (SELECT FROM {_OPEN_LETTERS} AND {_IN_AGE_BAND}) l)
           ELSE
               (SELECT count(*) FROM (SELECT FROM {_OPEN_LETTERS} AND l.failure_reason = c.reason AND {_IN_AGE_BAND}) l)
           END
      FROM counted c WHERE c.age < cardinality(%(ages)s::timestamptz[]))
SELECT c.reason, array_agg(CASE WHEN c.reason IS NULL AND c.age = cardinality(%(ages)s::timestamptz[]) THEN (
              SELECT coalesce(sum(t.n), 0)::bigint
                FROM (SELECT n FROM deadletters_source_counts WHERE recovery_status = 0
                      UNION ALL SELECT n FROM deadletters_group_deltas WHERE recovery_status = 0) t)
           ELSE c.n END ORDER BY c.age)
  FROM counted c WHERE c.age > 1 GROUP BY 1 ORDER BY 1 NULLS LAST
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class SourceRow:
    """The letters from one source.

    Attributes:
        name: The value of the `source` filter, or "" for all sources.
        by_status: Exact counts by recovery status.
        failed_again: Open letters that failed again after a recovery.
    """

    name: str
    by_status: Mapping[int, int]
    failed_again: int

    @property
    def open(self) -> int:
        return self.by_status.get(RecoveryStatus.PENDING, 0)


@dataclass(frozen=True, kw_only=True)
class SourceSummary:
    """A row per source, and their sum. `clear_since` is when the last open letter was closed, if none is open."""

    rows: Sequence[SourceRow]
    all: SourceRow
    clear_since: datetime | None

    @property
    def is_clear(self) -> bool:
        return not self.all.open


@dataclass(frozen=True, kw_only=True)
class ReasonRow:
    """Open letters with one reason, or with any if `reason` is None.

    `counts` has a cumulative entry for each of `AGES`, then one for any age. Only the grand total is never capped.
    """

    reason: int | None
    counts: Sequence[int]


@dataclass(frozen=True, kw_only=True)
class AgeMatrix:
    """Open letters by reason and age, most common reason first. If `truncated`, there may be more reasons."""

    rows: Sequence[ReasonRow]
    all: ReasonRow
    truncated: bool


@dataclass(frozen=True, kw_only=True)
class TopGroup:
    """A group with its number of open letters and its failures in each of the last 24 hours, oldest first."""

    group: FailureGroup
    open: int
    hours: Sequence[int]
    is_new: bool


@dataclass(frozen=True, kw_only=True)
class ChangesSinceVisit:
    """The letters that failed since a visit, their groups, and how many of those groups are new or regressed."""

    since: datetime
    letters: int
    groups: int
    new: int
    regressed: int


@dataclass(frozen=True, kw_only=True)
class Build:
    """A recent build with the results of its replays. `is_live` means that a worker is running it."""

    replayed: replays.ReplaySummary
    is_live: bool


def get_source_summary() -> SourceSummary:
    """Count letters by source. Sources other than `ALWAYS_SHOWN` appear only if they have letters."""
    names = {table: name for name, table in SOURCES.items()}
    counts: dict[str, Counter[int]] = {name: Counter() for name in ALWAYS_SHOWN}
    failed_again: Counter[str] = Counter()
    open_changed_at = []
    for table, status, count, changed_at, failed_again_count in fetch_all(_SOURCES, [COUNT_CAP + 1]):
        name = names.get(table, OTHER_SOURCES)
        counts.setdefault(name, Counter())[status] += count
        failed_again[name] += failed_again_count
        if status == RecoveryStatus.PENDING:
            open_changed_at.append(changed_at)
    rows = [
        SourceRow(name=name, by_status=by_status, failed_again=failed_again[name])
        for name, by_status in counts.items()
        if name in ALWAYS_SHOWN or by_status.total()
    ]
    total = SourceRow(name="", by_status=sum(counts.values(), Counter()), failed_again=failed_again.total())
    return SourceSummary(rows=rows, all=total, clear_since=None if total.open else max(open_changed_at, default=None))


def get_age_matrix(*, now: datetime) -> AgeMatrix:
    """Count open letters by reason and maximum age."""
    boundaries = ["infinity", *(str(now - age) for age in AGES.values()), "-infinity"]
    records = fetch_all(_MATRIX, {"ages": boundaries, "cap": COUNT_CAP + 1, "reasons": MAX_REASONS})
    *rows, total = [ReasonRow(reason=reason, counts=counts) for reason, counts in records]
    rows.sort(key=lambda row: (-row.counts[-1], row.reason))
    return AgeMatrix(rows=rows, all=total, truncated=len(rows) == MAX_REASONS)


def get_top_groups(since: datetime | None, *, now: datetime) -> Sequence[TopGroup]:
    """Return the groups with the most open letters. A group is new if it appeared or regressed after `since`."""
    open_counts = {
        entry.id: entry.count for entry in listing.rank_by_count("open", TOP_GROUPS, now=now) if entry.count > 0
    }
    groups = FailureGroup.objects.in_bulk(open_counts)
    trends = group_rows.get_trends(list(groups), group_rows.get_trend_hours(now))
    return [
        TopGroup(
            group=groups[group_id],
            open=count,
            hours=[sum(by_build.values()) for by_build in trends[group_id]],
            is_new=visits.is_new(groups[group_id], since),
        )
        for group_id, count in open_counts.items()
        if group_id in groups
    ]


def get_changes_since(since: datetime | None) -> ChangesSinceVisit | None:
    """Summarize the failures since the user's previous visit, or return None on the first visit."""
    if since is None:
        return None
    letters = DeadLetter.objects.current().filter(dead_lettered_at__gte=since)[: COUNT_CAP + 1].count()
    group_counts = FailureGroup.objects.filter(last_seen_at__gte=since)[: COUNT_CAP + 1].aggregate(
        groups=Count("pk"),
        new=Count("pk", filter=Q(first_seen_at__gt=since)),
        regressed=Count("pk", filter=Q(state=GroupState.REGRESSED, state_at__gt=since)),
    )
    return ChangesSinceVisit(since=since, letters=letters, **group_counts)


def get_actions_by_others(since: datetime | None, user: Any) -> Sequence[queries.AuditEntry]:
    """Return other users' audit entries since the previous visit, newest first."""
    if since is None:
        return []
    actions = OperatorAction.objects.filter(at__gte=since).exclude(actor_id=str(user.pk))
    return queries.get_latest(actions, LAST_ACTIONS)


def get_top_subjects() -> Sequence[subjects.SubjectRow]:
    """Return the subjects with the most open letters."""
    return subjects.get_page(SubjectFilter(size=25)).rows[:TOP_SUBJECTS]


def get_unfinished_runs() -> CursorPage[runs.RunRow]:
    """Return the newest active or scheduled runs and their total. Drafts are excluded."""
    states = [RunState.PREPARING, RunState.READY, RunState.RUNNING, RunState.PAUSED]
    unfinished = RecoveryRun.objects.filter(state__in=states).exclude(state=RunState.READY, starts_at=None)
    newest = list(unfinished.defer("scope").order_by("-created_at", "-run_id")[:UNFINISHED_RUNS])
    totals = runs.count_items_by_run([run.run_id for run in newest])
    groups = lookup.get_groups_by_id(run.group_id for run in newest if run.group_id)
    rows = [
        runs.RunRow(run=run, totals=totals[run.run_id], group=groups.get(run.group_id) if run.group_id else None)
        for run in newest
    ]
    return CursorPage(rows=rows, total=unfinished.values("pk")[: COUNT_CAP + 1].count())


def get_latest_builds() -> Sequence[Build]:
    """Return the most recent builds, newest first."""
    live = {(build.service, build.name) for build in heartbeat.get_live_builds()}
    return [
        Build(replayed=row, is_live=(row.generation.service, row.generation.build) in live)
        for row in replays.summarize_recent_builds(LAST_BUILDS)
    ]
