"""Queries for the overview page. To stay fast, they read precomputed counters or a bounded number of rows.

In every function, `source` is the stored name of the only source to report on, or None for all sources.
"""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime

from django.db.models import Count, Max, Q, QuerySet

from deadletters.base.filters import CursorPage
from deadletters.groups.queries import sources
from deadletters.letters.queries.counts import count_by_source
from deadletters.letters.queries.listing import COUNT_CAP
from deadletters.models import (
    DeadLetter,
    FailureGroup,
    GroupState,
    RecoveryStatus,
    RunState,
)
from deadletters.monitoring.sources import SourceRow, get_sources
from deadletters.recovery.queries import runs
from queues.models import ServiceInstance
from queues.models.records import IS_OUTDATED

TOP_RETRYING = 10
UNFINISHED_RUNS = 5
LAST_ACTIONS = 10


@dataclass(frozen=True, kw_only=True)
class SystemStatus:
    """The number of unfinished letters, and the state of the workers and sources.

    Attributes:
        open, held: The number of letters in each status.
        lacks_workers: No worker of the built-in queues is live. False if the selected source has its own workers.
        last_heartbeat_at: The newest heartbeat of a worker of the built-in queues.
        sources_with_problems: The number of sources about which the Sources page warns, except for a temporary spool,
            and except for the lack of a worker, which `not_running` reports.
        has_temporary_spool: A live worker's only warning is that its spool is temporary.
    """

    open: int
    held: int
    lacks_workers: bool
    last_heartbeat_at: datetime | None
    sources_with_problems: int
    has_temporary_spool: bool


def get_status(*, now: datetime, source: str | None = None) -> SystemStatus:
    """Return the letter counts and the problems that the overview shows around its title."""
    by_source = count_by_source()
    by_status = by_source[source] if source else sum(by_source.values(), Counter())
    source_rows = get_sources(now, only=source, counts=by_source)
    # `summary` describes the source's workers. It is None for a source that has none, such as a broker.
    has_own_workers = bool(source and source_rows and source_rows[0].summary)
    alive = Q(pk__in=ServiceInstance.objects.workers().working())
    workers = ServiceInstance.objects.exclude(IS_OUTDATED).aggregate(
        alive=Count("pk", filter=alive), newest=Max("last_heartbeat_at")
    )
    return SystemStatus(
        open=by_status[RecoveryStatus.PENDING],
        held=by_status[RecoveryStatus.HELD],
        lacks_workers=not (workers["alive"] or has_own_workers),
        last_heartbeat_at=workers["newest"],
        sources_with_problems=sum(_needs_attention(row) for row in source_rows),
        has_temporary_spool=any(row.summary and row.summary.temporary_spools for row in source_rows),
    )


def _needs_attention(row: SourceRow) -> bool:
    if row.summary and row.health == "offline":
        return row.summary.needs_attention or any(token.is_refused for token in row.tokens)
    return row.has_problem


def _get_letters(source: str | None) -> QuerySet[DeadLetter]:
    letters = DeadLetter.objects.newest_first()
    return letters.filter(source_table=source) if source else letters


def get_changes_since(since: datetime, source: str | None = None) -> dict[str, int]:
    """Count the failures and the new or regressed groups since `since`, the time of the user's previous visit.

    The keys are "letters" (letters that failed), "new" (new groups) and "regressed" (groups whose error returned).
    Counting stops at `COUNT_CAP` + 1.
    """
    letters = _get_letters(source).filter(dead_lettered_at__gte=since).values("pk")[: COUNT_CAP + 1].count()
    if source:
        changes = sources.get_changes(source, since, limit=COUNT_CAP + 1)
        return {"letters": letters, "new": len(changes.new), "regressed": len(changes.regressed)}
    group_counts = FailureGroup.objects.filter(last_seen_at__gte=since)[: COUNT_CAP + 1].aggregate(
        new=Count("pk", filter=Q(first_seen_at__gt=since)),
        regressed=Count("pk", filter=Q(state=GroupState.REGRESSED, state_at__gt=since)),
    )
    return {"letters": letters, **group_counts}


def get_unfinished_runs(source: str | None = None) -> CursorPage[runs.RunRow]:
    """Return the newest runs that are in progress or scheduled, and the total number of such runs.

    A run is left out if it is prepared (`READY`) but nobody has started it or scheduled it (`starts_at`).
    """
    states = [RunState.PREPARING, RunState.READY, RunState.RUNNING, RunState.PAUSED]
    unfinished = sources.get_runs(source).filter(state__in=states).exclude(state=RunState.READY, starts_at=None)
    newest = list(unfinished.order_by("-created_at", "-run_id")[:UNFINISHED_RUNS])
    return CursorPage(rows=runs.build_rows(newest), total=unfinished.values("pk")[: COUNT_CAP + 1].count())
