"""Build the rows of the group list with a fixed number of queries."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from uuid import UUID

from django.db.models import Count, Q

from deadletters.core import visits
from deadletters.core.db import fetch_all
from deadletters.groups.queries import counts
from deadletters.models import FailureGroup, RecoveryItem, RecoveryRun, RecoveryStatus, RunState
from queues.core.redaction import mask_text

HOUR = timedelta(hours=1)
TREND_HOURS = 24
NOTE_LENGTH = 120
OLDEST_SCAN_LIMIT = 100
"""The number of a fingerprint's oldest letters that are searched for an open one."""
STREAM_SAMPLE_SIZE = 20
"""The number of a group's newest letters whose streams are counted."""
FAILED_AGAIN_CAP = 1_000


@dataclass(frozen=True, kw_only=True)
class OldestOpen:
    """When a group's oldest open letter failed. Unless `is_exact`, the scan stopped early and `at` is a lower bound."""

    at: datetime
    is_exact: bool


@dataclass(frozen=True, kw_only=True)
class ActiveRun:
    """An unfinished recovery run of a group. `totals` counts its letters by `ItemState`."""

    run_id: UUID
    state: str
    totals: Mapping[str, int]


@dataclass(frozen=True, kw_only=True)
class GroupRow:
    """A row of the group list.

    Attributes:
        note: The masked beginning of the newest note.
        by_status: Letter counts by recovery status.
        hours: Failures by build for each of the last `TREND_HOURS` hours, oldest first.
        is_unread: The group appeared or regressed after the user's previous visit.
        failed_again: Open letters that failed again after a recovery, up to `FAILED_AGAIN_CAP` + 1.
        failed_again_hours: Those letters for each hour of the trend, or empty if there are none in that period.
        destination: The perspective or destination of the sample letter.
        streams: Distinct streams among `STREAM_SAMPLE_SIZE` of the newest letters.
    """

    group: FailureGroup
    note: str
    by_status: Mapping[int, int]
    hours: Sequence[Mapping[str, int]]
    is_unread: bool
    oldest: OldestOpen | None = None
    failed_again: int = 0
    failed_again_hours: Sequence[int] = ()
    destination: str = ""
    streams: int = 0
    active_run: ActiveRun | None = None

    @property
    def open(self) -> int:
        return self.by_status.get(RecoveryStatus.PENDING, 0)

    @property
    def total(self) -> int:
        return sum(self.by_status.values())

    @property
    def is_failed_again_capped(self) -> bool:
        return self.failed_again > FAILED_AGAIN_CAP


_FINGERPRINT_LETTERS = """wh_dead_letters
    WHERE error_fingerprint = f.fingerprint AND error_fingerprint_version = f.version AND superseded_by IS NULL"""

_LETTER_SAMPLES = f"""
SELECT g.group_id, coalesce(sample.perspective_name, sample.destination, ''), streams.n, oldest.open_at, oldest.bound
  FROM deadletters_failure_groups g
  LEFT JOIN wh_dead_letters sample ON sample.dead_letter_id = g.sample_letter_id
 CROSS JOIN LATERAL (
       SELECT count(DISTINCT stream_id) AS n
         FROM (SELECT l.stream_id FROM deadletters_group_fingerprints f
                CROSS JOIN LATERAL (
                      SELECT stream_id FROM {_FINGERPRINT_LETTERS}
                       ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(sample_size)s) l
                WHERE f.group_id = g.group_id
                ORDER BY f.version DESC, f.fingerprint LIMIT %(sample_size)s) newest) streams
 CROSS JOIN LATERAL (
       SELECT min(scan.open_at) AS open_at, min(coalesce(scan.open_at, scan.stopped_at)) AS bound
         FROM deadletters_group_fingerprints f
        CROSS JOIN LATERAL (
              SELECT min(dead_lettered_at) FILTER (WHERE recovery_status = 0) AS open_at,
                     CASE WHEN count(*) = %(scan_limit)s THEN max(dead_lettered_at) END AS stopped_at
                FROM (SELECT dead_lettered_at, recovery_status FROM {_FINGERPRINT_LETTERS}
                       ORDER BY dead_lettered_at, dead_letter_id LIMIT %(scan_limit)s) l) scan
        WHERE f.group_id = g.group_id) oldest
 WHERE g.group_id = ANY (%(group_ids)s)
"""  # noqa: S608 - built from constants

# Letters that failed before the trend starts are counted under a NULL hour.
_FAILED_AGAIN = f"""
SELECT f.group_id, CASE WHEN l.dead_lettered_at >= %(since)s THEN date_trunc('hour', l.dead_lettered_at, 'UTC') END,
       count(*)
  FROM deadletters_group_fingerprints f
 CROSS JOIN LATERAL (
       SELECT dead_lettered_at FROM {_FINGERPRINT_LETTERS} AND occurrence_count > 1 AND recovery_status = 0
        ORDER BY dead_lettered_at DESC, dead_letter_id DESC LIMIT %(limit)s) l
 WHERE f.group_id = ANY (%(group_ids)s)
 GROUP BY 1, 2
"""  # noqa: S608 - built from constants


def build_rows(groups: Sequence[FailureGroup], *, now: datetime, seen: datetime | None) -> Sequence[GroupRow]:
    """Return a row for each group.

    Args:
        groups: Groups from `lookup.get_groups_with_notes`.
        now: The end of the trend.
        seen: The time of the user's previous visit. If None, no group is unread.
    """
    group_ids = [group.pk for group in groups]
    hours = get_trend_hours(now)
    letter_counts = counts.count_by_group(group_ids)
    trends = get_trends(group_ids, hours)
    active_runs = _get_active_runs(group_ids)
    params = {
        "group_ids": group_ids,
        "sample_size": STREAM_SAMPLE_SIZE,
        "scan_limit": OLDEST_SCAN_LIMIT,
        "since": hours[0],
        "limit": FAILED_AGAIN_CAP + 1,
    }
    samples = {group_id: values for group_id, *values in fetch_all(_LETTER_SAMPLES, params)}
    failed_again: defaultdict[UUID, Counter[datetime | None]] = defaultdict(Counter)
    for group_id, hour, count in fetch_all(_FAILED_AGAIN, params):
        failed_again[group_id][hour] = count

    rows = []
    for group in groups:
        # A group has no sample if it was merged a moment ago.
        destination, streams, open_at, lower_bound = samples.get(group.pk, ("", 0, None, None))
        failed_again_hours = [failed_again[group.pk][hour] for hour in hours]
        rows.append(
            GroupRow(
                group=group,
                note=mask_text(getattr(group, "newest_note", None) or "")[:NOTE_LENGTH],
                by_status=letter_counts[group.pk].by_status,
                hours=trends[group.pk],
                is_unread=visits.is_new(group, seen),
                oldest=OldestOpen(at=lower_bound, is_exact=lower_bound == open_at) if lower_bound else None,
                failed_again=min(failed_again[group.pk].total(), FAILED_AGAIN_CAP + 1),
                failed_again_hours=failed_again_hours if any(failed_again_hours) else [],
                destination=destination,
                streams=streams,
                active_run=active_runs.get(group.pk),
            )
        )
    return rows


def get_trend_hours(now: datetime) -> list[datetime]:
    """Return the start of each of the last `TREND_HOURS` hours in UTC, ending with the current hour."""
    current_hour = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    return [current_hour - age * HOUR for age in reversed(range(TREND_HOURS))]


def get_trends(group_ids: Sequence[UUID], hours: Sequence[datetime]) -> Mapping[UUID, Sequence[Mapping[str, int]]]:
    """Return each group's failures by build for each of the given hours."""
    trends = {}
    for group_id, hourly_counts in counts.get_hourly_counts(group_ids, hours[0]).items():
        by_hour: defaultdict[datetime, dict[str, int]] = defaultdict(dict)
        for hour, generation, failures in hourly_counts:
            by_hour[hour][generation] = failures
        trends[group_id] = [by_hour[hour] for hour in hours]
    return trends


def _get_active_runs(group_ids: Sequence[UUID]) -> Mapping[UUID | None, ActiveRun]:
    """Return the newest started or scheduled run of each group that has one."""
    started = Q(state__in=[RunState.RUNNING, RunState.PAUSED])
    scheduled = Q(state__in=[RunState.PREPARING, RunState.READY], starts_at__isnull=False)
    runs = RecoveryRun.objects.filter(started | scheduled, group_id__in=group_ids).only("group_id", "state")
    newest = list(runs.order_by("group_id", "-created_at").distinct("group_id"))
    totals: defaultdict[UUID, dict[str, int]] = defaultdict(dict)
    items = RecoveryItem.objects.filter(run__in=newest).values_list("run_id", "state").annotate(count=Count("*"))
    for run_id, state, count in items:
        totals[run_id][state] = count
    return {run.group_id: ActiveRun(run_id=run.pk, state=run.state, totals=totals[run.pk]) for run in newest}
