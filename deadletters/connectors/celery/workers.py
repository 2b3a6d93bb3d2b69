"""Summarize the state of each source's workers from their latest heartbeats.

Records need attention if they were dropped, refused, or *abandoned* in a spool that no live worker uses.
"""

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

from deadletters.common.heartbeats import TEMPORARY_SPOOL
from deadletters.connectors.base import Connector
from deadletters.connectors.celery.task_queues import WorkerConnector
from deadletters.models import CeleryQueue, Reception, SourceWorker
from deadletters.models.sources import IS_LIVE

RETENTION = timedelta(days=7)
"""How long the row of a worker that has gone is kept. Its dropped records need attention for the same time."""
LEFTOVER_PERIOD = timedelta(days=1)
"""How long an abandoned spool needs attention.

The period is limited because the alarm may be false: the worker may have sent the records after its last heartbeat.
"""

_HAS_DROPPED = Q(dropped__gt=0, last_seen_at__gt=Now() - RETENTION)
_IS_RECENT = Q(last_seen_at__gt=Now() - LEFTOVER_PERIOD)
# The worker that last reported each spool. The subquery is not correlated, so it runs once instead of for each worker.
_LAST_OF_EACH_SPOOL = (
    SourceWorker.objects.filter(_IS_RECENT)
    .order_by("spool_id", "source", "-last_seen_at", "-pk")
    .distinct("spool_id", "source")
    .values("pk")
)
# No other worker has reported the same spool since. A worker that names no spool has no known successor.
_HAS_NO_SUCCESSOR = Q(spool_id="") | Q(pk__in=_LAST_OF_EACH_SPOOL)
# A worker that has recently gone left records in its spool, and no other worker has taken the spool over.
_HAS_ABANDONED = (Q(spooled__gt=0) | Q(refused__gt=0)) & ~IS_LIVE & _IS_RECENT & _HAS_NO_SUCCESSOR
HAS_UNSENT_RECORDS = _HAS_DROPPED | _HAS_ABANDONED | (Q(refused__gt=0) & IS_LIVE)
"""Matches the workers with dropped, abandoned or refused records. Records that are only waiting do not count."""
HAS_WARNINGS = Q(warnings__len__gt=0) & IS_LIVE


@dataclass(frozen=True, kw_only=True)
class WorkerSummary:
    """The state of one source's workers.

    Attributes:
        live: The number of live workers.
        without_counts: How many live workers report no task counts, which are optional in the protocol.
        warned: How many live workers report warnings.
        temporary_spools: How many of the `warned` workers report only that their spool is temporary.
        build: The build that all live workers run, or "" if their builds differ or they report none.
        spooled: The largest number of records that wait in one spool. Workers on one host share a spool, so a sum would
            count records twice.
        refused: The largest number of records in one spool that the dashboard has refused.
        abandoned: The largest number of records in one spool whose workers have all gone.
        abandoned_at: When the oldest abandoned spool was last reported in a heartbeat.
        dropped: The number of records that were lost because a spool was full, among the workers seen within
            `RETENTION`.
        last_dropper_id: The id of the newest worker that has dropped records.
        is_behind: The dashboard is overloaded or has been unreachable, which delays the workers' reports.
    """

    live: int = 0
    without_counts: int = 0
    last_seen_at: datetime | None = None
    warned: int = 0
    temporary_spools: int = 0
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
        "temporary_spools": Count("pk", filter=IS_LIVE & Q(warnings__len=1, warnings__0__contains=TEMPORARY_SPOOL)),
        "build": Case(When(Exact(min_build, max_build), then=min_build), default=Value(""), output_field=TextField()),
        "spooled": Max("spooled", filter=IS_LIVE, default=0),
        "refused": Max("refused", filter=IS_LIVE, default=0),
        "abandoned": Max(F("spooled") + F("refused"), filter=_HAS_ABANDONED, default=0),
        "abandoned_at": Min("last_seen_at", filter=_HAS_ABANDONED),
        "dropped": Sum("dropped", filter=_HAS_DROPPED, default=0),
        "last_dropper_id": Max("pk", filter=_HAS_DROPPED),
        "is_behind": BoolOr(Q(source__in=Reception.objects.behind().values("source"))),
    }
    # The underscore avoids conflicts with the model's fields of the same names.
    return SourceWorker.objects.values("source").annotate(**{f"_{name}": totals[name] for name in totals})


def summarize_workers() -> Mapping[str, WorkerSummary]:
    """Return a `WorkerSummary` by source name, in one query. A source without workers gets an empty summary."""
    summaries = {
        row["source"]: WorkerSummary(**{field.name: row[f"_{field.name}"] for field in fields(WorkerSummary)})
        for row in _select_summaries().all()
    }
    return defaultdict(WorkerSummary, summaries)


def delete_old_workers() -> None:
    """Delete the workers that have sent no heartbeat for `RETENTION`, and the queues that no worker has used since.

    Each source keeps its most recent worker, whose row shows since when the source has been silent.
    """
    last = SourceWorker.objects.order_by("source", "-last_seen_at").distinct("source").values("pk")
    SourceWorker.objects.filter(last_seen_at__lt=Now() - RETENTION).exclude(pk__in=last).delete()
    CeleryQueue.objects.filter(covered_at__lt=Now() - RETENTION).delete()
