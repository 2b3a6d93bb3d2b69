"""Queries for the overview page. Numbers come from the rolled-up counters or from bounded index scans."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Count, Max, Q

from deadletters.audit import queries
from deadletters.audit.log import DENIED
from deadletters.core.db import fetch_all
from deadletters.filters import CursorPage, SubjectFilter
from deadletters.groups.queries import counts, group_rows, listing, lookup, trends
from deadletters.letters.queries.listing import COUNT_CAP
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupState,
    Occurrence,
    OperatorAction,
    RecoveryOutcome,
    RecoveryRun,
    RecoveryStatus,
    RunState,
)
from deadletters.recovery.queries import replays, runs
from deadletters.reports import subjects
from queues import heartbeat
from queues.conf import conf as queues_conf
from queues.models import ServiceInstance

TOP_GROUPS = 8
RANKED_GROUPS = 200
"""The number of groups with the most open letters from which the top groups are chosen."""
TOP_SUBJECTS = 5
UNFINISHED_RUNS = 5
LAST_BUILDS = 3
LAST_ACTIONS = 10
RECOVERY_PERIOD = timedelta(days=7)
RECOVERY_SAMPLE_SIZE = 1_000

_COUNT_BY_STATUS = """
SELECT recovery_status, sum(n)::bigint
  FROM (SELECT recovery_status, n FROM deadletters_source_counts
        UNION ALL
        SELECT recovery_status, n FROM deadletters_group_deltas) c
 GROUP BY 1
"""


@dataclass(frozen=True, kw_only=True)
class Summary:
    """The headline figures.

    Attributes:
        last_hour: Dead-letterings in the current minute and the 59 before it, which start at `last_hour_start`.
        oldest: The open letter that has waited longest since it last failed.
        completed: Recoveries with a known result, among the newest `RECOVERY_SAMPLE_SIZE` within `RECOVERY_PERIOD`.
        recovered: How many of those succeeded.
        is_rate_sampled: The sample size was reached, so the rate covers only part of the period.
        workers: Workers whose last heartbeat is within INSTANCE_TIMEOUT_SECONDS.
        last_heartbeat_at: The newest heartbeat of any worker.
    """

    open: int
    held: int
    recovering: int
    last_hour: int
    last_hour_start: datetime
    oldest: DeadLetter | None
    completed: int
    recovered: int
    is_rate_sampled: bool
    workers: int
    last_heartbeat_at: datetime | None

    @property
    def success_rate(self) -> int | None:
        """The percentage recovered. It is rounded down, so 100 means every letter."""
        return self.recovered * 100 // self.completed if self.completed else None


@dataclass(frozen=True, kw_only=True)
class ChangesSinceVisit:
    """The number of letters that failed since a visit, and of groups that appeared or regressed."""

    letters: int
    new: int
    regressed: int


@dataclass(frozen=True, kw_only=True)
class Build:
    """A recent build with the results of its replays. `is_live` means that a worker is running it."""

    replayed: replays.ReplaySummary
    is_live: bool


def get_summary(*, now: datetime) -> Summary:
    """Return the headline figures."""
    by_status = Counter[int](dict(fetch_all(_COUNT_BY_STATUS, [])))
    last_hour_start = trends.LAST_HOUR.axis(now).start
    open_letters = DeadLetter.objects.filter(recovery_status=RecoveryStatus.PENDING)
    ended = Occurrence.objects.filter(recovery_ended_at__gte=now - RECOVERY_PERIOD).order_by("-recovery_ended_at")
    outcomes = Counter(ended.values_list("outcome", flat=True)[:RECOVERY_SAMPLE_SIZE])
    # Skipped letters were not sent, and nobody knows whether redelivered ones succeeded.
    without_result = outcomes[RecoveryOutcome.SKIPPED] + outcomes[RecoveryOutcome.REDELIVERED]
    alive = Q(last_heartbeat_at__gt=now - timedelta(seconds=queues_conf().instance_timeout_seconds))
    workers = ServiceInstance.objects.aggregate(alive=Count("pk", filter=alive), newest=Max("last_heartbeat_at"))
    return Summary(
        open=by_status[RecoveryStatus.PENDING],
        held=by_status[RecoveryStatus.HELD],
        recovering=by_status[RecoveryStatus.RECOVERING],
        last_hour=sum(count.failures for count in counts.get_minute_totals(last_hour_start)),
        last_hour_start=last_hour_start,
        oldest=open_letters.only("dead_lettered_at", "message_type").order_by("dead_lettered_at", "pk").first(),
        completed=outcomes.total() - without_result,
        is_rate_sampled=outcomes.total() == RECOVERY_SAMPLE_SIZE,
        recovered=outcomes[RecoveryOutcome.RECOVERED],
        workers=workers["alive"],
        last_heartbeat_at=workers["newest"],
    )


def get_last_failure_time(*, now: datetime) -> datetime:
    """Return when the newest letter failed, or `now` if there is none."""
    return DeadLetter.objects.newest_first().values_list("dead_lettered_at", flat=True).first() or now


def get_top_groups(since: datetime | None, *, now: datetime) -> Sequence[group_rows.GroupRow]:
    """Return the unmuted groups with the most open letters. `since` is the time of the user's previous visit."""
    ranked_ids = [entry.id for entry in listing.rank_by_count("open", RANKED_GROUPS, now=now) if entry.count > 0]
    mute_fields = ("muted_until", "muted_until_generation", "muted_until_count", "letters")
    ranked = FailureGroup.objects.only(*mute_fields).in_bulk(ranked_ids)
    top_ids = [pk for pk in ranked_ids if pk in ranked and not ranked[pk].is_muted(now)][:TOP_GROUPS]
    return group_rows.build_rows(lookup.get_groups_with_notes(top_ids), now=now, previous_visit=since)


def get_changes_since(since: datetime) -> ChangesSinceVisit:
    """Summarize the failures since the user's previous visit. The counts stop at `COUNT_CAP` + 1."""
    letters = DeadLetter.objects.filter(dead_lettered_at__gte=since).newest_first().values("pk")
    group_counts = FailureGroup.objects.filter(last_seen_at__gte=since)[: COUNT_CAP + 1].aggregate(
        new=Count("pk", filter=Q(first_seen_at__gt=since)),
        regressed=Count("pk", filter=Q(state=GroupState.REGRESSED, state_at__gt=since)),
    )
    return ChangesSinceVisit(letters=letters[: COUNT_CAP + 1].count(), **group_counts)


def get_actions_by_others(since: datetime, user: Any) -> Sequence[queries.AuditEntry]:
    """Return other users' audit entries since the previous visit, newest first."""
    actions = OperatorAction.objects.filter(at__gte=since).exclude(actor_id=str(user.pk)).exclude(action=DENIED)
    return queries.get_latest(actions, LAST_ACTIONS)


def get_top_subjects() -> Sequence[subjects.SubjectRow]:
    """Return the subjects with the most open letters."""
    return subjects.get_page(SubjectFilter(size=25)).rows[:TOP_SUBJECTS]


def get_unfinished_runs() -> CursorPage[runs.RunRow]:
    """Return the newest active or scheduled runs and their total. Drafts are excluded."""
    states = [RunState.PREPARING, RunState.READY, RunState.RUNNING, RunState.PAUSED]
    unfinished = RecoveryRun.objects.filter(state__in=states).exclude(state=RunState.READY, starts_at=None)
    newest = list(unfinished.order_by("-created_at", "-run_id")[:UNFINISHED_RUNS])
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
