"""The state of each source, for the Sources page."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db.models import Sum
from django.utils.translation import gettext as _

from deadletters.connectors import Connector
from deadletters.connectors.registry import get_connectors, load_all_connectors
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.connectors.workers import WorkerSummary, has_workers, list_workers, summarize_workers
from deadletters.models import ConnectorState, GroupDelta, RecoveryStatus, SourceCount, SourceToken, SourceWorker

SILENT_AFTER = timedelta(minutes=5)
"""How long a connector may go without an import before it is reported."""


@dataclass(frozen=True, kw_only=True)
class SourceRow:
    """A source with its import state, workers and letter counts.

    Attributes:
        connector: None for a source that has imported letters but is not configured, such as a file.
        summary: None unless the source has workers that send heartbeats.
        workers: The result of `list_workers`.
        has_token: A token of the source is valid.
    """

    name: str
    connector: Connector | None
    state: ConnectorState
    summary: WorkerSummary | None
    workers: Sequence[SourceWorker]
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
    with_token = set(SourceToken.objects.valid().values_list("source", flat=True))

    return [
        SourceRow(
            name=name,
            connector=connectors.get(name),
            state=states.get(name) or ConnectorState(name=name, imported_count=0, warnings={}),
            summary=summaries[name] if name in with_workers else None,
            workers=workers[name],
            has_token=name in with_token,
            open=counts[name, RecoveryStatus.PENDING],
            redelivered=counts[name, RecoveryStatus.REDELIVERED],
            now=now,
        )
        for name in names
    ]
