"""Queries for active pauses.

A pause covers either a whole source or one of its lanes. The pause's `value` names the lane, and is "" for a whole
source. A pause of the whole outbox does not cover urgent destinations.

These queries must agree with `queues/sql/pauses.sql`, which decides which messages the workers may claim.
"""

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import datetime

from django.db.models import Case, Exists, OuterRef, Q, QuerySet, When

from queues.core import destinations
from queues.models import PauseKind, Source, SourcePause
from queues.read_cache import read_once

LANE_FIELDS = {Source.INBOX: "message_type", Source.OUTBOX: "destination", Source.PERSPECTIVE: "perspective_name"}
"""The field that holds each source's lane."""

LANE_KINDS = {
    Source.INBOX: PauseKind.TYPE,
    Source.OUTBOX: PauseKind.DESTINATION,
    Source.PERSPECTIVE: PauseKind.TYPE,
}
"""The kind of pause for a lane of each source. For perspectives, TYPE pauses one perspective."""
MAX_LISTED = 50
COUNT_CAP = 1_000
_MAX_LOADED = len(Source) + MAX_LISTED + COUNT_CAP + 1


@dataclass(frozen=True, kw_only=True)
class PauseSummary:
    """The active pauses, grouped by what they cover.

    Several users can pause the same thing, so each entry is a list of pauses, newest first.

    Attributes:
        by_source: The pauses of each source that is paused as a whole.
        lane_pauses: The pauses of the `MAX_LISTED` most recently paused message types, destinations and perspectives.
        omitted: The number of further types, destinations and perspectives that are paused, up to `COUNT_CAP + 1`.
    """

    by_source: Mapping[str, Sequence[SourcePause]]
    lane_pauses: Sequence[Sequence[SourcePause]]
    omitted: int


def get_active(now: datetime) -> QuerySet[SourcePause]:
    """Return the pauses that have not expired."""
    return SourcePause.objects.filter(Q(until=None) | Q(until__gt=now))


@read_once
def _list_newest(now: datetime) -> list[SourcePause]:
    """Return up to `_MAX_LOADED` active pauses: those of whole sources, and then the newest others."""
    sources_first = Case(When(kind=PauseKind.SOURCE, then=0), default=1)
    return list(get_active(now).order_by(sources_first, "-id")[:_MAX_LOADED])


def get_kind(source: str, name: str) -> PauseKind:
    """Return the kind of pause for a lane's name, or for the whole source if the name is empty."""
    return LANE_KINDS[Source(source)] if name else PauseKind.SOURCE


def is_paused(source: str, now: datetime) -> Q:
    """Return a condition that matches the source's paused messages."""
    active = get_active(now).filter(source=source)
    column = LANE_FIELDS[Source(source)]
    lane_pauses = active.filter(kind=LANE_KINDS[Source(source)], value=OuterRef(column))
    has_source_pause = Q(Exists(active.filter(kind=PauseKind.SOURCE)))
    if source == Source.OUTBOX:
        for prefix in destinations.URGENT_PREFIXES:
            has_source_pause &= ~Q(destination__startswith=prefix)
    return has_source_pause | Q(Exists(lane_pauses))


def get_for_lanes(source: str, lanes: Set[str], now: datetime) -> Mapping[str, SourcePause]:
    """Map each paused lane among `lanes` to a pause that covers it.

    If both the whole source and the lane are paused, the pause of the source is returned. `lanes` may contain None, for
    outbox messages without a destination.
    """
    active = _list_newest(now)
    if len(active) == _MAX_LOADED:
        active = list(get_active(now).filter(source=source, value__in=["", *lanes]))
    by_value = {pause.value: pause for pause in sorted(active, key=lambda pause: pause.pk) if pause.source == source}
    by_lane = {}
    for lane in lanes:
        is_urgent = source == Source.OUTBOX and destinations.is_urgent(lane)
        if "" in by_value and not is_urgent:
            by_lane[lane] = by_value[""]
        elif lane in by_value:
            by_lane[lane] = by_value[lane]
    return by_lane


def exclude_paused(source: str, lanes: Set[str], now: datetime) -> Set[str]:
    """Return the `lanes` that no pause covers."""
    return lanes - set(get_for_lanes(source, lanes, now))


def summarize(now: datetime) -> PauseSummary:
    """Return the active pauses for the queue overview, in one query."""
    by_source: dict[str, list[SourcePause]] = {}
    by_lane: dict[tuple[str, str], list[SourcePause]] = {}
    for pause in _list_newest(now):
        if pause.kind == PauseKind.SOURCE:
            by_source.setdefault(pause.source, []).append(pause)
        else:
            by_lane.setdefault((pause.source, pause.value), []).append(pause)
    lane_pauses = list(by_lane.values())
    return PauseSummary(
        by_source=by_source,
        lane_pauses=lane_pauses[:MAX_LISTED],
        omitted=min(len(lane_pauses[MAX_LISTED:]), COUNT_CAP + 1),
    )
