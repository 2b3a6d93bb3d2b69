"""Summarize the heartbeats of each source's workers, for the Sources page, alerts, metrics and builds."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from django.contrib.postgres.aggregates import ArrayAgg
from django.db.models import Count, Exists, Max, OuterRef, Q, Sum, TextField, Value, Window
from django.db.models.functions import Now, RowNumber, StrIndex, Substr

from deadletters.connectors.base import Connector
from deadletters.connectors.celery import CeleryConnector
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.models import SourceWorker
from deadletters.models.sources import IS_LIVE

MAX_LISTED = 50
RETENTION = timedelta(days=7)
"""How long a worker that has gone is kept. Records that it dropped need attention for this long."""
LEFTOVER_PERIOD = timedelta(days=1)
"""How long the spool of a worker that has gone needs attention. A worker on another host may have sent it."""

_HAS_DROPPED = Q(dropped__gt=0, last_seen_at__gt=Now() - RETENTION)


@dataclass(frozen=True, kw_only=True)
class WorkerSummary:
    """The state of one source's workers.

    Attributes:
        live: The number of live workers.
        builds: Their builds, which include "" if a worker reports none.
        spooled: The most records that wait in one spool. Workers on one host share a spool, so a sum would be wrong.
        refused: The most refused records in one spool.
        dropped: The records that were lost within `RETENTION`.
        last_dropper_id: The id of the newest worker that has dropped records.
    """

    live: int = 0
    last_seen_at: datetime | None = None
    builds: list[str] = field(default_factory=list)
    spooled: int = 0
    refused: int = 0
    dropped: int = 0
    last_dropper_id: int | None = None


def has_workers(connector: Connector | None) -> bool:
    """Return True if a connector's failures come from workers that send heartbeats."""
    return isinstance(connector, CeleryConnector | RemoteConnector)


def summarize_workers() -> Mapping[str, WorkerSummary]:
    """Return a mapping that has a summary for any source name. Makes one query."""
    totals = {
        "live": Count("pk", filter=IS_LIVE),
        "last_seen_at": Max("last_seen_at"),
        "builds": ArrayAgg("build", distinct=True, filter=IS_LIVE, default=[]),
        "spooled": Max("spooled", filter=IS_LIVE, default=0),
        "refused": Max("refused", filter=IS_LIVE, default=0),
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
    host = Substr("name", StrIndex("name", Value("@")) + 1, output_field=TextField())
    successors = SourceWorker.objects.alias(host=host).filter(
        source=OuterRef("source"), host=OuterRef("host"), last_seen_at__gt=OuterRef("last_seen_at")
    )
    has_left_records = (Q(spooled__gt=0) | Q(refused__gt=0)) & Q(last_seen_at__gt=Now() - LEFTOVER_PERIOD)
    needs_attention = (
        _HAS_DROPPED
        | (IS_LIVE & (Q(refused__gt=0) | Q(warnings__len__gt=0)))
        | (~IS_LIVE & has_left_records & ~Exists(successors))
    )
    workers = (
        SourceWorker.objects.filter(source__in=sources)
        .annotate(host=host, is_live=IS_LIVE)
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
