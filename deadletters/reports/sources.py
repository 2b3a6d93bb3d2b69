"""The state of each source, for the Sources page."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Sum
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.common.text import escape_controls
from deadletters.connectors import Connector
from deadletters.connectors.registry import get_connectors, load_all_connectors
from deadletters.connectors.remote.claims import count_waiting
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.connectors.workers import WorkerSummary, has_workers, list_workers, summarize_workers
from deadletters.models import ConnectorState, GroupDelta, RecoveryStatus, SourceCount, SourceToken, SourceWorker
from queues.core.redaction import mask_and_truncate

SILENT_AFTER = timedelta(minutes=5)
"""How long a connector may go without an import before it is reported."""
MAX_LISTED_QUEUES = 10


@dataclass(frozen=True, kw_only=True)
class SourceRow:
    """A source with its import state, workers and letter counts.

    Attributes:
        connector: None for a source that has imported letters but is not configured, such as a file.
        summary: None unless the source has workers that send heartbeats.
        workers: The result of `list_workers`.
        unclaimed: The number of recoveries that wait for each queue that no live worker consumes.
        has_token: A token of the source is valid.
    """

    name: str
    connector: Connector | None
    state: ConnectorState
    summary: WorkerSummary | None
    workers: Sequence[Any]
    unclaimed: Mapping[str, int]
    has_token: bool
    open: int
    redelivered: int
    now: datetime

    @property
    def is_remote(self) -> bool:
        return isinstance(self.connector, RemoteConnector)

    @property
    def warnings(self) -> list[str]:
        """The distinct sentences about the source's problems."""
        warnings = [*self.state.warnings]
        warnings += [text for worker in self.workers if worker.is_live for text in worker.warnings]
        for queue, count in list(self.unclaimed.items())[:MAX_LISTED_QUEUES]:
            message = ngettext(
                "%(count)s recovery is waiting for the queue “%(queue)s”, which no live worker consumes.",
                "%(count)s recoveries are waiting for the queue “%(queue)s”, which no live worker consumes.",
                count,
            )
            warnings.append(message % {"count": f"{count:,}", "queue": escape_controls(mask_and_truncate(queue, 200))})
        if self.is_remote and not self.has_token:
            warnings.append(_("This source has no valid token, so its workers cannot connect."))
        if self.is_remote and self.name in get_connectors():
            warnings.append(_("A connector in the settings has the same name. Rename it, or remove this source."))
        return list(dict.fromkeys(warnings))

    @property
    def health(self) -> str:
        """The state of the source.

        It is "ok", "failing", "waiting" (no import yet), "silent", "behind", "warning", "listening" (the source pushes
        its failures), "unconfigured", "connecting" (no worker yet) or "offline" (no live worker).
        """
        connector, state, cutoff = self.connector, self.state, self.now - SILENT_AFTER
        if connector is None:
            return "unconfigured"
        if state.is_failing and not self.is_remote:
            return "failing"
        # One host's successful import says nothing about another host's error.
        has_error = not connector.imports_exclusively and state.last_error_at and state.last_error_at >= cutoff
        has_problem = has_error or self.warnings or any(worker.needs_attention for worker in self.workers)
        if self.summary:  # An import proves nothing here, because it also succeeds if no worker captures.
            if not self.summary.live:
                return "offline" if self.summary.last_seen_at else "connecting"
            return "warning" if has_problem else "behind" if self.summary.spooled else "ok"
        if state.last_import_at is None:
            return "waiting" if connector.polls else "listening"
        if state.last_import_at < cutoff:
            return "silent"
        if state.has_backlog or state.caught_up_at is None:
            return "behind"
        return "warning" if has_problem else "ok"


def get_sources(now: datetime, only: str | None = None) -> list[SourceRow]:
    """Return the configured connectors, the remote sources, and any other sources that have imported letters.

    The number of queries does not depend on the number of sources. With `only`, return only the source of that name.
    """
    connectors = load_all_connectors()
    states = {state.name: state for state in ConnectorState.objects.defer("cursor").order_by("name")}
    names = [name for name in {**connectors, **states} if only in (None, name)]
    rolled_up, pending = (
        model.objects.filter(source_table__in=names).values_list("source_table", "recovery_status").annotate(Sum("n"))
        for model in (SourceCount, GroupDelta)
    )
    counts = Counter[tuple[str, int]]()
    for name, status, total in rolled_up.union(pending, all=True):
        counts[name, status] += int(total)
    with_workers = [name for name in names if has_workers(connectors.get(name))]
    summaries, workers = summarize_workers(), list_workers(with_workers)
    unclaimed = _count_unclaimed(only)
    with_token = set(SourceToken.objects.valid().values_list("source", flat=True))

    return [
        SourceRow(
            name=name,
            connector=connectors.get(name),
            state=states.get(name) or ConnectorState(name=name, imported_count=0, warnings={}),
            summary=summaries[name] if name in with_workers else None,
            workers=workers[name],
            unclaimed=unclaimed[name],
            has_token=name in with_token,
            open=counts[name, RecoveryStatus.PENDING],
            redelivered=counts[name, RecoveryStatus.REDELIVERED],
            now=now,
        )
        for name in names
    ]


def _count_unclaimed(only: str | None) -> Mapping[str, Mapping[str, int]]:
    """Return, by source and queue, the number of recoveries that no live worker will claim."""
    unclaimed: dict[str, dict[str, int]] = defaultdict(dict)
    if waiting := list(count_waiting(only)):
        workers = SourceWorker.objects.live().filter(source__in={row["source"] for row in waiting})
        rows = workers.values_list("source", "destinations").distinct()
        consumed = {(source, queue) for source, queues in rows for queue in queues}
        for row in waiting:
            if (row["source"], row["queue"]) not in consumed:
                unclaimed[row["source"]][row["queue"]] = row["count"]
    return unclaimed
