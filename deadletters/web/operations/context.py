"""What the pages of the queues show."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from uuid import UUID

from django.http import HttpRequest
from django.utils.translation import gettext as _

from deadletters.core import permissions
from deadletters.core.sections import Section, load_section
from deadletters.filters import StreamFilter
from deadletters.models import DeadLetter
from deadletters.operations.queries import depth as depths
from deadletters.operations.queries import pauses, workers
from deadletters.operations.queries import streams as queues
from deadletters.operations.queries.depth import Depth
from deadletters.operations.queries.streams import BlockedStream
from deadletters.recovery.queries import replays
from queues import stats
from queues.core.sources import SOURCES
from queues.models import SourcePause
from queues.store.controls import database_now


@dataclass(frozen=True, kw_only=True)
class Card:
    """One source. `total`: how many messages it has, None = not known; `pause`: of the whole source."""

    source: str
    total: int | None
    pause: SourcePause | None
    depth: Section[Depth]


def overview(request: HttpRequest) -> dict[str, Any]:
    """Return what the page of all sources shows."""
    now = database_now()
    counted = load_section("messages of the sources", stats.get_depths)
    paused = load_section("pauses", lambda: pauses.summarize(now))
    found = {
        source: load_section(f"depth of {source}", partial(depths.get_depth, source, now=now)) for source in SOURCES
    }
    known = load_section("workers", workers.get_workers)
    unhandled = load_section("unhandled types", lambda: workers.get_unhandled_lanes(known.value or (), now=now))
    down = load_section("destinations that are down", queues.get_unreachable_destinations)
    return {
        "cards": [_card(source, depth, counted, paused) for source, depth in found.items()],
        "counted": counted,
        "paused": paused,
        "workers": known,
        "alive": sum(worker.is_alive for worker in known.value or ()),
        "unhandled": unhandled,
        "down": down,
        "pausable": choices(),
        "may_triage": request.user.has_perm(permissions.TRIAGE),
        "now": now,
    }


def _card(
    source: str, depth: Section[Depth], counted: Section[Mapping[str, int]], paused: Section[pauses.PauseSummary]
) -> Card:
    by_counter = counted.value[source] if counted.value else None
    return Card(
        source=source,
        total=depth.value.total(by_counter) if depth.value else by_counter,
        pause=paused.value.by_source.get(source) if paused.value else None,
        depth=depth,
    )


def streams(request: HttpRequest, filters: StreamFilter) -> dict[str, Any]:
    """Return what the page of the held streams shows."""
    now = database_now()
    region = queues.get_blocked_streams(filters)
    rows = region.rows
    letters = queues.get_blocking_letters(rows)
    behind = queues.count_waiting(rows)
    return {
        "filters": filters,
        "page": region,
        "rows": [_held(row, letters, behind) for row in rows],
        "letters": letters,
        "behind": behind,
        "may_triage": request.user.has_perm(permissions.TRIAGE),
        "now": now,
    }


@dataclass(frozen=True, kw_only=True)
class Held:
    """A held stream. `letter`: None where it is gone or was not read; `behind`: as they are counted, None = not."""

    stream: BlockedStream
    letter: DeadLetter | None
    behind: int | None

    @property
    def is_capped(self) -> bool:
        return self.behind is not None and self.behind > queues.COUNT_CAP


def _held(stream: BlockedStream, letters: Mapping[UUID, DeadLetter], behind: Mapping[BlockedStream, int]) -> Held:
    return Held(
        stream=stream,
        letter=letters.get(stream.held_by),
        behind=behind[stream],
    )


def destinations(request: HttpRequest) -> dict[str, Any]:
    """Return what the page of the destinations shows."""
    region = queues.get_destinations()
    return {
        "destinations": region,
        "may_triage": request.user.has_perm(permissions.TRIAGE),
        "now": database_now(),
    }


def processes(*, is_page: bool) -> dict[str, Any]:
    """Return what the page of the workers shows; what the last builds replayed for the whole page only."""
    now = database_now()
    region = workers.get_workers()
    unhandled = workers.get_unhandled_lanes(region, now=now)
    builds = replays.summarize_recent_builds() if is_page else None
    return {
        "workers": region,
        "alive": sum(worker.is_alive for worker in region),
        "unhandled": unhandled,
        "builds": builds,
        "now": now,
    }


def choices() -> Sequence[tuple[str, str]]:
    """Return what can be paused, by its value in the form."""
    return [
        ("inbox", _("The whole inbox")),
        ("inbox_type", _("A message type of the inbox")),
        ("outbox", _("The whole outbox")),
        ("destination", _("A destination of the outbox")),
        ("perspectives", _("All perspectives")),
        ("perspective", _("One perspective")),
    ]
