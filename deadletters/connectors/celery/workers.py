"""Summarize the heartbeats of each source's workers, for the Sources page, alerts, metrics and builds."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.contrib.postgres.aggregates import ArrayAgg
from django.db.models import Count, Exists, F, Max, Min, OuterRef, Q, Sum, Window
from django.db.models.functions import Now, RowNumber

from deadletters.connectors.base import Connector
from deadletters.connectors.celery.task_queues import WorkerConnector
from deadletters.models import SourceWorker
from deadletters.models.sources import IS_LIVE

MAX_LISTED = 50
RETENTION = timedelta(days=7)
"""How long a worker that has gone is kept. Records that it dropped need attention for this long."""
LEFTOVER_PERIOD = timedelta(days=1)
"""How long the spool of a worker that has gone needs attention. It may have sent the records just before it went."""

_HAS_DROPPED = Q(dropped__gt=0, last_seen_at__gt=Now() - RETENTION)
_SUCCESSORS = SourceWorker.objects.exclude(spool_id="").filter(
    source=OuterRef("source"), spool_id=OuterRef("spool_id"), last_seen_at__gt=OuterRef("last_seen_at")
)
_HAS_ABANDONED = (
    ~IS_LIVE & (Q(spooled__gt=0) | Q(refused__gt=0)) & Q(~Exists(_SUCCESSORS), last_seen_at__gt=Now() - LEFTOVER_PERIOD)
)


@dataclass(frozen=True, kw_only=True)
class WorkerSummary:
    """The state of one source's workers.

    Attributes:
        live: The number of live workers.
        uncounted: How many of them report no task counts, like those of version 0.1.0.
        builds: Their builds, which include "" if a worker reports none.
        spooled: The most records that wait in one spool. Workers on one host share a spool, so a sum would be wrong.
        refused: The most refused records in one spool.
        abandoned: The most records in one spool whose workers have gone.
        abandoned_at: When the first such spool was last reported.
        dropped: The records that were lost within `RETENTION`.
        last_dropper_id: The id of the newest worker that has dropped records.
    """

    live: int = 0
    uncounted: int = 0
    last_seen_at: datetime | None = None
    builds: list[str] = field(default_factory=list)
    spooled: int = 0
    refused: int = 0
    abandoned: int = 0
    abandoned_at: datetime | None = None
    dropped: int = 0
    last_dropper_id: int | None = None


def has_workers(connector: Connector | None) -> bool:
    """Return True if a connector's failures come from workers that send heartbeats."""
    return isinstance(connector, WorkerConnector)


def summarize_workers() -> Mapping[str, WorkerSummary]:
    """Return a mapping that has a summary for any source name. Makes one query."""
    totals = {
        "live": Count("pk", filter=IS_LIVE),
        "uncounted": Count("pk", filter=IS_LIVE & Q(counts_sequence=None)),
        "last_seen_at": Max("last_seen_at"),
        "builds": ArrayAgg("build", distinct=True, filter=IS_LIVE, default=[]),
        "spooled": Max("spooled", filter=IS_LIVE, default=0),
        "refused": Max("refused", filter=IS_LIVE, default=0),
        "abandoned": Max(F("spooled") + F("refused"), filter=_HAS_ABANDONED, default=0),
        "abandoned_at": Min("last_seen_at", filter=_HAS_ABANDONED),
        "dropped": Sum("dropped", filter=_HAS_DROPPED, default=0),
        "last_dropper_id": Max("pk", filter=_HAS_DROPPED),
    }
    rows = SourceWorker.objects.values_list("source").annotate(**{f"_{name}": totals[name] for name in totals})
    summaries = {source: WorkerSummary(**dict(zip(totals, values, strict=True))) for source, *values in rows}
    return defaultdict(WorkerSummary, summaries)


def list_workers(sources: Sequence[str]) -> Mapping[str, list[SourceWorker]]:
    """Return, by source, up to `MAX_LISTED` workers that are live or that need attention. Makes one query.

    Each has `is_live` and `needs_attention`. Those that need attention come first.
    """
    needs_attention = _HAS_DROPPED | _HAS_ABANDONED | (IS_LIVE & (Q(refused__gt=0) | Q(warnings__len__gt=0)))
    workers = (
        SourceWorker.objects.filter(source__in=sources)
        .annotate(is_live=IS_LIVE)
        .annotate(needs_attention=needs_attention)
        .filter(Q(is_live=True) | Q(needs_attention=True))
        .annotate(number=Window(RowNumber(), partition_by="source", order_by=["-needs_attention", "name", "pk"]))
    )
    by_source = defaultdict(list)
    for worker in workers.filter(number__lte=MAX_LISTED).order_by("number"):
        by_source[worker.source].append(worker)
    return by_source


def delete_old_workers() -> None:
    """Delete the workers that have been gone for `RETENTION`. A source keeps its last one, to date its silence."""
    later = SourceWorker.objects.filter(source=OuterRef("source"), last_seen_at__gt=OuterRef("last_seen_at"))
    SourceWorker.objects.filter(Exists(later), last_seen_at__lt=Now() - RETENTION).delete()
