"""The circuit breaker, which suspends the scheduled recovery of a source whose letters keep failing."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db.models.functions import Now
from django.utils.translation import gettext as _

from deadletters.base.rights import describe_sources
from deadletters.models import RecoveryRun, RunKind
from queues.db import fetch_all
from queues.store.controls import database_now

# See `suspended_until`.
BREAKER_SCANS = 3
BREAKER_SHARE = 0.5
BREAKER_WINDOW = timedelta(hours=1)

# Whether the redelivered message of item i has failed since scan s. Without its token, it is then a new letter.
_HAS_RETURNED_SQL = """
(SELECT l.origin ->> 'digest' FROM wh_dead_letters l WHERE l.dead_letter_id = i.dead_letter_id) IN (
 SELECT l.origin ->> 'digest' FROM wh_dead_letters l
  WHERE l.source_table = s.source AND l.dead_lettered_at > s.created_at ORDER BY l.dead_lettered_at LIMIT 10000)
"""

# The fields of `Scan`. The runs of one scan have the same `starts_at`.
_RECENT_SCANS_SQL = f"""
WITH scans AS (
    SELECT starts_at, sum(jsonb_array_length(scope -> 'letters')) AS letters, sum(recent_failure_count) AS recent,
           array_agg(run_id) AS run_ids, min(sources[1]) AS source, max(created_at) AS created_at
      FROM deadletters_recovery_runs
     WHERE kind = 'schedule' AND recent_failure_count IS NOT NULL AND created_at > %s AND starts_at < %s
       AND (%s::text = ANY (sources)) IS NOT FALSE
     GROUP BY starts_at ORDER BY starts_at DESC LIMIT %s
)
SELECT s.starts_at, s.letters, s.recent,
       (SELECT count(*) FROM deadletters_recovery_items i
         WHERE s.recent > 0 AND i.run_id = ANY (s.run_ids)
           AND (i.state IN ('waiting', 'sent', 'skipped', 'recovered')
                OR i.state = 'redelivered' AND ({_HAS_RETURNED_SQL}) IS NOT TRUE)) AS healthy
  FROM scans s ORDER BY s.starts_at DESC
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class Scan:
    """A scheduler scan that recovered `letters` letters, `recent` of them dead-lettered since the previous scan."""

    started_at: datetime
    letters: int
    recent: int
    healthy: int = 0  # Recoveries that have not failed. Counted only if there are recent letters.


def suspended_until(scans: Sequence[Scan], *, now: datetime) -> datetime | None:
    """Return the end of the scheduler's suspension, or None if it is active. `scans` is ordered newest first.

    This circuit breaker stops loops in which letters fail again as soon as they are recovered. It trips when, in
    each of the last `BREAKER_SCANS` scans, at least `BREAKER_SHARE` of the letters were recent failures, and more than
    that share failed again.
    """
    latest = scans[:BREAKER_SCANS]
    if len(latest) < BREAKER_SCANS or latest[0].started_at - latest[-1].started_at > BREAKER_WINDOW:
        return None
    if not all(scan.recent >= scan.letters * BREAKER_SHARE > scan.healthy for scan in latest):
        return None
    until = latest[0].started_at + BREAKER_WINDOW
    return until if until > now else None


@dataclass(frozen=True, kw_only=True)
class SchedulerStatus:
    """The state of a source's circuit breaker: the end of its suspension, and its latest scans, newest first."""

    source: str | None
    until: datetime | None
    scans: Sequence[Scan]

    @property
    def is_suspended(self) -> bool:
        return self.until is not None

    def describe(self) -> str:
        """Return a translated summary."""
        if self.until is None:
            return _("Scheduled recovery is active.")
        return _(
            "Scheduled recovery for %(source)s is suspended until %(until)s UTC because letters keep failing right"
            " after they are recovered. Manual recovery is not affected."
        ) % {
            "source": describe_sources([self.source]) if self.source else _("all sources"),
            "until": f"{self.until:%Y-%m-%d %H:%M}",
        }


def get_suspensions(now: datetime | None = None) -> list[SchedulerStatus]:
    """Return the status of each source whose scheduled recovery is suspended."""
    runs = RecoveryRun.objects.filter(
        kind=RunKind.SCHEDULE, recent_failure_count__gt=0, created_at__gt=Now() - BREAKER_WINDOW
    )
    sources = runs.values_list("sources__0", flat=True).order_by("sources__0").distinct()
    return [status for source in sources if (status := get_status(now, source)).is_suspended]


def get_status(now: datetime | None = None, source: str | None = None) -> SchedulerStatus:
    """Return the state of a source's circuit breaker at `now`, which defaults to the database time.

    Without a source, the scans of all sources are counted together.
    """
    now = now or database_now()
    rows = fetch_all(_RECENT_SCANS_SQL, [now - 2 * BREAKER_WINDOW, now, source, BREAKER_SCANS])
    scans = [
        Scan(started_at=start, letters=letters, recent=recent, healthy=healthy)
        for start, letters, recent, healthy in rows
    ]
    return SchedulerStatus(source=source, until=suspended_until(scans, now=now), scans=scans)
