"""Collect the table of the Queues page: a row for each message type, destination and perspective, faults first.

`load_section` gives the queries of each part their own timeout, so that one slow queue does not hide the others. The
`value` of a section is None if its queries failed.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from django.utils.translation import gettext as _

from deadletters.base.display.sections import Section, load_section
from deadletters.base.filters import CursorPage
from deadletters.live_queues.queries import depth, lanes, pauses, perspectives, streams, workers
from deadletters.live_queues.queries.usage import list_shown_queues
from deadletters.monitoring import celery_queues
from deadletters.monitoring.schedules import status as schedules
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SOURCES
from queues.maintenance import stats, stranded
from queues.models import CircuitState, Destination, SourcePause
from queues.perspectives.status import State, Status
from queues.store.controls import database_now


@dataclass(frozen=True, kw_only=True)
class Row:
    """A lane, with everything that holds it up.

    Attributes:
        pauses: The pauses of this lane itself, newest first. A pause of the whole queue is not among them.
        unserved: None, unless the lane has due messages that no live worker runs. See `workers.find_unserved`.
        destination: The circuit breaker of an outbox lane, if it has one.
        status: The status of a perspective.
    """

    lane: lanes.Lane
    pauses: Sequence[SourcePause] = ()
    unserved: str | None = None
    destination: Destination | None = None
    lacks_route: bool = False
    status: Status | None = None

    @property
    def is_unreachable(self) -> bool:
        return self.destination is not None and self.destination.state != CircuitState.CLOSED

    @property
    def states(self) -> list[State]:
        """The states of a perspective that need a chip. Pauses and retries are shown as for any other lane."""
        unnamed = (State.UP_TO_DATE, State.APPLYING, State.PAUSED, State.RETRYING)
        return [state for state in self.status.states if state not in unnamed] if self.status else []

    @property
    def is_blocked(self) -> bool:
        """True if messages wait behind a dead letter. A perspective has a state for that instead."""
        return bool(self.lane.blocked) and State.BLOCKED not in self.states

    @property
    def is_stuck(self) -> bool:
        """True if the lane's messages cannot run until something is repaired."""
        needs_attention = any(state in (*perspectives.ATTENTION_STATES, State.NO_WORKER) for state in self.states)
        has_fault = self.is_unreachable or self.lacks_route or self.is_blocked
        return self.unserved is not None or has_fault or needs_attention

    @property
    def is_failing(self) -> bool:
        """True if every recent attempt has failed, and no other chip explains that."""
        return self.lane.failure_rate == 1 and not (self.is_stuck or self.lane.retrying or self.states)

    @property
    def signals(self) -> tuple[bool, ...]:
        """The reasons to look at this row, most urgent first. An idle, healthy lane has none."""
        return (
            self.is_stuck,
            bool(self.pauses),
            bool(self.lane.retrying),
            self.is_failing or any(state is not State.RETIRED for state in self.states),
            self.lane.has_messages,
            self.lane.fails_often,
        )


class Count(NamedTuple):
    """A number of messages. If `is_capped`, counting stopped early, and there may be more."""

    number: int
    is_capped: bool = False

    def __str__(self) -> str:
        return f"{self.number:,}+" if self.is_capped else f"{self.number:,}"


@dataclass(frozen=True, kw_only=True)
class Table:
    """One queue's part of the table.

    Attributes:
        total: The number of messages, or None if it is unknown.
        pauses: The pauses of the whole queue, newest first.
        idle_rows: The message types that have no `Row.signals`, which the page folds. They are not among `rows`.
    """

    source: str
    total: int | None
    depth: Section[depth.Depth]
    lanes: Section[CursorPage[lanes.Lane]]
    pauses: Sequence[SourcePause]
    rows: Sequence[Row]
    idle_rows: Sequence[Row]

    @property
    def state_counts(self) -> list[tuple[str, Count]]:
        """The states that have messages but no column, each with its count.

        `depth` examines fewer messages than `lanes`. Where it stops early, the rows are added up, to agree with them.
        """
        if not (scanned := self.depth.value):
            return []
        numbers = {**scanned.counts, "paused": scanned.paused}
        states = ("in_flight", "held", "paused", "stopped")
        counts = {state: Count(numbers[state], is_capped=state in scanned.capped) for state in states}
        if self.lanes.value and "held" in scanned.capped:
            counts["held"] = self.add_up("blocked")
        if self.lanes.value and "paused" in scanned.capped:
            counts["paused"] = self.add_up("waiting", "retrying", "delayed", "blocked", only_paused=True)
        return [(state, count) for state, count in counts.items() if count.number]

    def add_up(self, *columns: str, only_paused: bool = False) -> Count:
        """Return the sum of some counts of `Lane`, as the rows show them."""
        listed = [row.lane for row in self.rows]
        is_capped = sum(lane.has_messages for lane in listed) >= lanes.MAX_LANES  # Further lanes may have no row.
        total = 0
        for lane in listed:
            if lane.pause or not only_paused:
                numbers = [getattr(lane, column) for column in columns]
                total += sum(min(number, lane.count_cap) for number in numbers)
                is_capped |= lane.is_partial or max(numbers) > lane.count_cap
        return Count(total, is_capped)


@dataclass(frozen=True, kw_only=True)
class Facts:
    """The sections that do not belong to a single queue's counts."""

    totals: Section[Any]
    pauses: Section[pauses.PauseSummary]
    workers: Section[Sequence[Any]]
    unserved: Section[dict[str, str]]
    destinations: Section[Sequence[Destination]]
    missing_routes: Section[list[str]]
    perspectives: Section[perspectives.PerspectiveSummary]
    celery_sources: Section[list[celery_queues.SourceQueues]]
    missed_schedule_count: Section[int]

    @property
    def live_worker_count(self) -> int:
        return sum(worker.is_alive for worker in self.workers.value or ())

    @property
    def failed_sections(self) -> list[tuple[str, Section[Any]]]:
        """The label and the section of each part that could not be loaded."""
        sections: list[tuple[str, Section[Any]]] = [
            (_("Totals"), self.totals),
            (_("Pauses"), self.pauses),
            (_("Workers"), self.workers),
            (_("Unhandled types"), self.unserved),
            (_("Destinations"), self.destinations),
            (_("Routes"), self.missing_routes),
            (_("Perspectives"), self.perspectives),
            (_("Celery queues"), self.celery_sources),
            (_("Schedules"), self.missed_schedule_count),
        ]
        return [(label, section) for label, section in sections if section.error]


def load_summary() -> tuple[Facts, list[Table]]:
    """Load the Queues page, in a number of queries that does not depend on the number of lanes."""
    now = database_now()
    all_workers = load_section("workers", workers.get_workers)

    def find_unserved() -> dict[str, str]:
        return {} if all_workers.value is None else lanes.find_unserved_lanes(INBOX, all_workers.value, now=now)

    def count_missed_schedules() -> int:
        return sum(status.state is schedules.State.MISSED for status in schedules.list_statuses(now))

    facts = Facts(
        totals=load_section("queue totals", stats.get_depths),
        pauses=load_section("pauses", partial(pauses.summarize, now)),
        workers=all_workers,
        unserved=load_section("unhandled types", find_unserved),
        destinations=load_section("destinations", streams.get_destinations),
        missing_routes=load_section("missing routes", stranded.find_missing_routes),
        perspectives=load_section("perspectives", partial(perspectives.summarize, now)),
        celery_sources=load_section("Celery queues", partial(celery_queues.list_sources, now=now)),
        missed_schedule_count=load_section("schedules", count_missed_schedules),
    )
    shown = set(list_shown_queues())
    if any(destination.state != CircuitState.CLOSED for destination in facts.destinations.value or ()):
        shown.add(OUTBOX)
    if facts.perspectives.value and facts.perspectives.value.statuses:
        shown.add(PERSPECTIVES)
    tables = [_load_table(source, facts, now) for source in SOURCES if source in shown]
    return facts, tables


def count_messages(tables: Sequence[Table]) -> dict[str, Count] | None:
    """Return the numbers of `due`, `retrying` and `blocked` messages, or None if a queue could not be counted."""
    pages = [table.lanes.value for table in tables if table.lanes.value]
    if len(pages) < len(tables):
        return None

    def add_up(column: str) -> Count:
        counts = [table.add_up(column) for table in tables]
        return Count(sum(count.number for count in counts), is_capped=any(count.is_capped for count in counts))

    retrying = Count(sum(page.total or 0 for page in pages))
    return {"due": add_up("waiting"), "retrying": retrying, "blocked": add_up("blocked")}


def _collect_known_lanes(source: str, facts: Facts) -> dict[str, dict[str, Any]]:
    """Return, by key, the `Row` fields of the lanes that get a row even if they have no messages and no attempts."""
    lane_pauses = facts.pauses.value.lane_pauses if facts.pauses.value else ()
    by_field: dict[str, Mapping[str, Any]] = {
        "pauses": {each[0].value: each for each in lane_pauses if each[0].source == source}
    }
    if source == INBOX:
        by_field["unserved"] = facts.unserved.value or {}
    elif source == OUTBOX:
        by_field["destination"] = {destination.name: destination for destination in facts.destinations.value or ()}
        by_field["lacks_route"] = dict.fromkeys(facts.missing_routes.value or (), True)
    elif facts.perspectives.value:
        by_field["status"] = {status.perspective.key: status for status in facts.perspectives.value.statuses}
    known: dict[str, dict[str, Any]] = {}
    for field, values in by_field.items():
        for key, value in values.items():
            known.setdefault(key, {})[field] = value
    return known


def _load_table(source: str, facts: Facts, now: datetime) -> Table:
    known = _collect_known_lanes(source, facts)
    depth_section = load_section(f"depth of {source}", partial(depth.get_depth, source, now=now))
    # `depth_section` counts the messages by state, but stops at a limit. If it reaches that limit, the total falls back
    # on the queue's stored counter.
    total = facts.totals.value[source] if facts.totals.value else None
    lanes_section = load_section(
        f"lanes of {source}", partial(lanes.list_lanes, source, depth=total, now=now, extra_keys=list(known))
    )
    if lanes_section.value:
        listed = lanes_section.value.rows
    else:  # The faults and the Resume buttons are most needed when a queue is too slow to count.
        listed = [lanes.Lane(source=source, key=key, name=key) for key in known]
    rows = []
    for lane in sorted(listed, key=lambda lane: lane.name):
        # `facts.pauses` has only the newest pauses, and `lane.pause` may be that of the whole queue.
        own_pauses = [lane.pause] if lane.pause and lane.pause.value else []
        rows.append(Row(lane=lane, **{"pauses": own_pauses, **known.get(lane.key or "", {})}))
    rows.sort(key=lambda row: (row.signals, State.RETIRED not in row.states), reverse=True)
    shown_count = sum(any(row.signals) for row in rows) if source == INBOX else len(rows)
    return Table(
        source=source,
        total=depth_section.value.total(total) if depth_section.value else total,
        depth=depth_section,
        lanes=lanes_section,
        pauses=facts.pauses.value.by_source.get(source, ()) if facts.pauses.value else (),
        rows=rows[:shown_count],
        idle_rows=rows[shown_count:],
    )
