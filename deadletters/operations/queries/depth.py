"""How many messages each source has, by what they wait for."""

import json
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from typing import Any

from django.db import connection
from django.db.models import Q, TextField, Value
from django.db.models.functions import Concat

from deadletters.operations.queries import pauses
from deadletters.operations.queries.messages import ORDER, annotated, bare
from queues import stats
from queues.core.sources import OUTBOX, PERSPECTIVES, SOURCES, STOPPED_UNTIL
from queues.models import PerspectiveSubscription, SourcePause, Stream

COUNT_CAP = 1_000
LOOKED_AT = 1_000
"""How many messages are counted one by one of those that are due, of those that are delayed, and of the stopped."""
MAX_PERSPECTIVES = 200

STATES = ("waiting", "in_flight", "delayed", "held", "paused", "stopped")


@dataclass(frozen=True, kw_only=True)
class Depth:
    """What the messages of one source wait for: `parts` by state, all of them unless some are `capped`.

    `capped`: the states of which there may be more. `oldest_due_at`: since when the message has been due that waits
    longest for a worker, and for nothing else; `looked_at`: among how many it was looked for, None = all.
    """

    parts: Mapping[str, int]
    capped: Set[str]
    held_streams: int
    oldest_due_at: datetime | None
    looked_at: int | None

    def total(self, counted: int | None) -> int | None:
        """Return how many messages there are: those looked at where that were all, else as many as were counted."""
        seen = sum(self.parts.values())
        if not self.capped:
            return seen
        return None if counted is None else max(counted, seen)


@dataclass(frozen=True, kw_only=True)
class _Looked:
    """Messages of a source by state, and the ranges of due times of which there are more than were looked at."""

    parts: Mapping[str, int]
    oldest: datetime | None
    held_streams: int
    cut: Set[str]


@dataclass(frozen=True, kw_only=True)
class Brief:
    """How many messages one source has, exactly. The others as in Depth."""

    source: str
    depth: int
    oldest_due_at: datetime | None
    looked_at: int | None
    pause: SourcePause | None


def briefly(*, now: datetime) -> Sequence[Brief]:
    """Return how many messages each source has, and since when the one is due that waits longest."""
    whole = stats.get_depths()
    paused = pauses.of_whole_sources(now)
    return [_brief(source, whole[source], now, paused.get(source)) for source in SOURCES]


def _brief(source: str, depth: int, now: datetime, pause: SourcePause | None) -> Brief:
    looked = _look(source, ("due",), now)
    looked_at = LOOKED_AT if looked.cut else None
    return Brief(source=source, depth=depth, oldest_due_at=looked.oldest, looked_at=looked_at, pause=pause)


def of_source(source: str, *, now: datetime) -> Depth:
    """Return what the messages of a source wait for, by one statement."""
    looked = _look(source, tuple(_RANGES), now)
    return Depth(
        parts=looked.parts,
        capped=frozenset[str]().union(*(_STATES_OF[name] for name in looked.cut)),
        held_streams=looked.held_streams,
        oldest_due_at=looked.oldest,
        looked_at=LOOKED_AT if "due" in looked.cut else None,
    )


_RANGES: Mapping[str, Callable[[datetime], Q]] = {
    "due": lambda now: Q(scheduled_for__lte=now),
    "later": lambda now: Q(scheduled_for__gt=now, scheduled_for__lt=STOPPED_UNTIL),
    "stopped": lambda _: Q(scheduled_for__gte=STOPPED_UNTIL),
}
"""Ranges of due times, of which the first messages are counted."""
_STATES_OF = {
    "due": frozenset({"waiting", "paused", "held", "in_flight"}),
    "later": frozenset({"delayed", "held"}),
    "stopped": frozenset({"stopped"}),
}
_COLUMNS = ("state", "is_behind", "held_by", "dead_letter_id", *ORDER)


_NOW = datetime(1, 1, 1, tzinfo=UTC)
"""Stands for the time in a statement that is written once."""
_LOOK = """
WITH looked AS MATERIALIZED ({rows})
SELECT (SELECT jsonb_object_agg(s.state, s.n)::text FROM (SELECT state, count(*) AS n FROM looked GROUP BY 1) s),
       (SELECT min(scheduled_for) FROM looked WHERE {waits_for_a_worker}),
       (SELECT count(*) FROM ({held}) h), ARRAY[{are_more}]
"""
_WAITS = "state = 'waiting' AND (NOT is_behind OR dead_letter_id = held_by)"
"""Which messages wait for no other one."""
_IS_UP = "destination NOT IN (SELECT name FROM queues_circuits WHERE state <> 'closed')"


def _look(source: str, names: tuple[str, ...], now: datetime) -> _Looked:
    sql, parameters = _statement(source, names, LOOKED_AT)
    with connection.cursor() as cursor:
        cursor.execute(sql, [now if value == _NOW else value for value in parameters])
        parts, oldest, held_streams, are_more = cursor.fetchone()
    return _Looked(
        parts=dict.fromkeys(STATES, 0) | json.loads(parts or "{}"),
        oldest=oldest,
        held_streams=held_streams,
        cut={name for name, is_cut in zip(names, are_more, strict=True) if is_cut},
    )


@cache
def _statement(source: str, names: Sequence[str], looked_at: int) -> tuple[str, Sequence[Any]]:
    """Return a statement with its parameters, _NOW for the time: the ORM takes longer to write it than it runs."""
    ranges = [bare(source).filter(_RANGES[name](_NOW)).order_by(*ORDER) for name in names]
    first, *others = (rows.values("pk")[:looked_at] for rows in ranges)
    columns = (*_COLUMNS, "destination") if source == OUTBOX else _COLUMNS
    rows = annotated(source, _NOW).filter(pk__in=first.union(*others, all=True) if others else first).values(*columns)
    held = Stream.objects.filter(held_by__isnull=False, queue__in=_queues_of(source)).values("stream_id")
    following = [rows.values("position")[looked_at : looked_at + 1] for rows in ranges]
    parts = [each.query.sql_with_params() for each in (rows, held[: COUNT_CAP + 1], *following)]
    (of_rows, _), (of_held, _), *of_following = parts
    sql = _LOOK.format(
        rows=of_rows,
        waits_for_a_worker=f"{_WAITS} AND (destination IS NULL OR {_IS_UP})" if source == OUTBOX else _WAITS,
        held=of_held,
        are_more=", ".join(f"EXISTS ({each})" for each, _ in of_following),
    )
    return sql, [value for _, parameters in parts for value in parameters]


def _queues_of(source: str) -> Any:
    if source != PERSPECTIVES:
        return [source]
    queue = Concat(Value(f"{source}:"), "perspective_name", output_field=TextField())
    return PerspectiveSubscription.objects.values(queue=queue).distinct().order_by("queue")[:MAX_PERSPECTIVES]
