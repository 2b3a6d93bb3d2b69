"""The state of each connector, for the Sources page."""

from collections import Counter
from dataclasses import dataclass
from datetime import datetime, timedelta

from django.db.models import Sum

from deadletters.connectors import Connector
from deadletters.connectors.registry import get_connectors
from deadletters.models import ConnectorState, GroupDelta, RecoveryStatus, SourceCount

SILENT_AFTER = timedelta(minutes=5)
"""How long a connector may go without an import before it is reported."""


@dataclass(frozen=True, kw_only=True)
class SourceRow:
    """A connector with its import state and letter counts.

    Attributes:
        connector: None for a source that has imported letters but is not configured, such as a file.
        health: "ok", "failing", "waiting" (no import yet), "silent", "behind", "warning", "listening" (the source
            pushes its failures) or "unconfigured".
    """

    name: str
    connector: Connector | None
    state: ConnectorState
    health: str
    open: int
    redelivered: int


def get_sources(now: datetime) -> list[SourceRow]:
    """Return the configured connectors, followed by any other sources that have imported letters. Makes two queries."""
    connectors = get_connectors()
    states = {state.name: state for state in ConnectorState.objects.defer("cursor").order_by("name")}
    names = list({**connectors, **states})
    rolled_up, pending = (
        model.objects.filter(source_table__in=names).values_list("source_table", "recovery_status").annotate(Sum("n"))
        for model in (SourceCount, GroupDelta)
    )
    counts = Counter[tuple[str, int]]()
    for name, status, total in rolled_up.union(pending, all=True):
        counts[name, status] += int(total)

    rows = []
    for name in names:
        connector = connectors.get(name)
        state = states.get(name) or ConnectorState(name=name, imported_count=0, warnings={})
        rows.append(
            SourceRow(
                name=name,
                connector=connector,
                state=state,
                health=_get_health(connector, state, now),
                open=counts[name, RecoveryStatus.PENDING],
                redelivered=counts[name, RecoveryStatus.REDELIVERED],
            )
        )
    return rows


def _get_health(connector: Connector | None, state: ConnectorState, now: datetime) -> str:
    if connector is None:
        return "unconfigured"
    if state.is_failing:
        return "failing"
    if state.last_import_at is None:
        return "waiting" if connector.polls else "listening"
    if state.last_import_at < now - SILENT_AFTER:
        return "silent"
    if state.has_backlog or state.caught_up_at is None:
        return "behind"
    # One host's successful import says nothing about another host's error.
    has_recent_error = state.last_error_at is not None and state.last_error_at >= now - SILENT_AFTER
    return "warning" if state.warnings or (has_recent_error and not connector.imports_exclusively) else "ok"
