"""Summarize the heartbeats of each source's workers, for the Sources page, alerts, metrics and builds."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, fields
from datetime import datetime, timedelta
from functools import cache
from typing import Any

from django.contrib.postgres.aggregates import BoolOr
from django.db.models import Case, Count, F, Max, Min, Q, QuerySet, Sum, TextField, Value, When
from django.db.models.functions import Now
from django.db.models.lookups import Exact

from deadletters.connectors.base import Connector
from deadletters.connectors.celery.task_queues import WorkerConnector
from deadletters.models import Reception, SourceWorker
from deadletters.models.sources import IS_LIVE

RETENTION = timedelta(days=7)
"""How long a worker that has gone is kept. Records that it dropped need attention for this long."""
LEFTOVER_PERIOD = timedelta(days=1)
"""How long the spool of a worker that has gone needs attention. It may have sent the records just before it went."""

_HAS_DROPPED = Q(dropped__gt=0, last_seen_at__gt=Now() - RETENTION)
_IS_RECENT = Q(last_seen_at__gt=Now() - LEFTOVER_PERIOD)
# Not correlated, so that it runs once rather than for each worker that has gone.
_LAST_OF_EACH_SPOOL = (
    SourceWorker.objects.filter(_IS_RECENT)
    .order_by("spool_id", "source", "-last_seen_at", "-pk")
    .distinct("spool_id", "source")
    .values("pk")
)
_HAS_NO_SUCCESSOR = Q(spool_id="") | Q(pk__in=_LAST_OF_EACH_SPOOL)
_HAS_ABANDONED = (Q(spooled__gt=0) | Q(refused__gt=0)) & ~IS_LIVE & _IS_RECENT & _HAS_NO_SUCCESSOR
HAS_UNSENT_RECORDS = _HAS_DROPPED | _HAS_ABANDONED | (Q(refused__gt=0) & IS_LIVE)
"""The worker's records were dropped, abandoned or refused, rather than only waiting."""
HAS_WARNINGS = Q(warnings__len__gt=0) & IS_LIVE


@dataclass(frozen=True, kw_only=True)
class WorkerSummary:
    """The state of one source's workers.

    Attributes:
        live: The number of live workers.
        without_counts: How many of them report no task counts, which are optional in the protocol.
        warned: How many of them report warnings.
        build: The build that all of them run, or "" if they differ or report none.
        spooled: The most records that wait in one spool. Workers on one host share a spool, so a sum would be wrong.
        refused: The most refused records in one spool.
        abandoned: The most records in one spool whose workers have gone.
        abandoned_at: When the first such spool was last reported.
        dropped: The records that were lost within `RETENTION`.
        last_dropper_id: The id of the newest worker that has dropped records.
        is_behind: The dashboard is delaying their reports.
    """

    live: int = 0
    without_counts: int = 0
    last_seen_at: datetime | None = None
    warned: int = 0
    build: str = ""
    spooled: int = 0
    refused: int = 0
    abandoned: int = 0
    abandoned_at: datetime | None = None
    dropped: int = 0
    last_dropper_id: int | None = None
    is_behind: bool = False

    @property
    def needs_attention(self) -> bool:
        return bool(self.warned or self.refused or self.abandoned or self.dropped)


def has_workers(connector: Connector | None) -> bool:
    """Return True if a connector's failures come from workers that send heartbeats."""
    return isinstance(connector, WorkerConnector)


@cache  # Building this queryset takes several times as long as running it.
def _select_summaries() -> QuerySet[Any, Any]:
    min_build, max_build = Min("build", filter=IS_LIVE), Max("build", filter=IS_LIVE)
    totals = {
        "live": Count("pk", filter=IS_LIVE),
        "without_counts": Count("pk", filter=IS_LIVE & Q(counts_sequence=None)),
        "last_seen_at": Max("last_seen_at"),
        "warned": Count("pk", filter=HAS_WARNINGS),
        "build": Case(When(Exact(min_build, max_build), then=min_build), default=Value(""), output_field=TextField()),
        "spooled": Max("spooled", filter=IS_LIVE, default=0),
        "refused": Max("refused", filter=IS_LIVE, default=0),
        "abandoned": Max(F("spooled") + F("refused"), filter=_HAS_ABANDONED, default=0),
        "abandoned_at": Min("last_seen_at", filter=_HAS_ABANDONED),
        "dropped": Sum("dropped", filter=_HAS_DROPPED, default=0),
        "last_dropper_id": Max("pk", filter=_HAS_DROPPED),
        "is_behind": BoolOr(Q(source__in=Reception.objects.behind().values("source"))),
    }
    return SourceWorker.objects.values("source").annotate(**{f"_{name}": totals[name] for name in totals})


def summarize_workers() -> Mapping[str, WorkerSummary]:
    """Return a mapping that has a summary for any source name. Makes one query."""
    summaries = {
        row["source"]: WorkerSummary(**{field.name: row[f"_{field.name}"] for field in fields(WorkerSummary)})
        for row in _select_summaries().all()
    }
    return defaultdict(WorkerSummary, summaries)


def delete_old_workers() -> None:
    """Delete the workers that have been gone for `RETENTION`. A source keeps its last one, to date its silence."""
    last = SourceWorker.objects.order_by("source", "-last_seen_at").distinct("source").values("pk")
    SourceWorker.objects.filter(last_seen_at__lt=Now() - RETENTION).exclude(pk__in=last).delete()
