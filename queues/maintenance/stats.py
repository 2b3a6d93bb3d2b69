"""Exact message counts for each source: the inbox, the outbox and the perspectives.

The numbers come from two places. `Counters` are lifetime totals of the messages that have entered and left a source.
`StateCounts` count the rows that are in its table now. `adds_up` checks that the two agree.
"""

from collections.abc import Mapping
from dataclasses import astuple, dataclass, fields
from datetime import datetime

from django.db import connection

from queues.core.sources import SOURCES
from queues.store.counters import Counters, get_counters

# One statement, so that the counters and the row counts come from the same snapshot.
_STATS_SQL = """
SELECT *, statement_timestamp() AS read_at,
       extract(epoch FROM statement_timestamp() - states.oldest)::float8 AS oldest_seconds,
       (SELECT count(*) FROM queues_circuits c
         WHERE states.source = 'wh_outbox' AND c.state <> 'closed') AS circuits_open,
       (SELECT count(DISTINCT p.value) FROM queues_pauses p
         WHERE p.source = states.source AND (p.until IS NULL OR p.until > statement_timestamp())) AS pauses
  FROM (SELECT 'wh_inbox' AS source, * FROM queues_count_wh_inbox()
        UNION ALL SELECT 'wh_outbox', * FROM queues_count_wh_outbox()
        UNION ALL SELECT 'wh_perspective_events', * FROM queues_count_wh_perspective_events()) states
  LEFT JOIN queues_source_counters() USING (source)
"""


@dataclass(frozen=True, kw_only=True)
class StateCounts:
    """The number of a source's rows in each state. Every row is counted once.

    Attributes:
        waiting: Due, but not being processed.
        retrying: An attempt has failed. The next one may or may not be due.
        delayed: Due in the future, or behind such a message in its stream.
        blocked: Behind a dead letter in its stream.
        stopped: Stopped by an operator.
        in_flight: Leased by a drainer. In a leased stream, only the first message counts.
        processed: Finished by another library that shares the table, and marks rows instead of deleting them.
    """

    waiting: int = 0
    retrying: int = 0
    delayed: int = 0
    blocked: int = 0
    stopped: int = 0
    in_flight: int = 0
    processed: int = 0


@dataclass(frozen=True, kw_only=True)
class SourceStats:
    """Statistics for one source: the inbox, the outbox or the perspectives.

    Attributes:
        oldest_seconds: How long the oldest waiting or retrying message has been due, or None if none is due.
        circuits_open: The number of outbox destinations whose circuit breaker is not closed.
        pauses: The number of message types, destinations or perspectives that are paused.
    """

    source: str
    counters: Counters
    states: StateCounts
    oldest_seconds: float | None
    circuits_open: int
    pauses: int

    @property
    def adds_up(self) -> bool:
        """True if the lifetime counters imply the same number of queued messages as the table has rows."""
        return bool(self.counters.depth == sum(astuple(self.states)))


@dataclass(frozen=True, kw_only=True)
class Stats:
    """A consistent snapshot of all sources, in the order of `SOURCES`."""

    at: datetime
    sources: tuple[SourceStats, ...]

    @property
    def adds_up(self) -> bool:
        return all(source.adds_up for source in self.sources)


def get_depths() -> Mapping[str, int]:
    """Return the number of messages in each source. Reads the counters, so a backlog does not slow it down."""
    return {source: counters.depth for source, counters in get_counters().items()}


def get_stats() -> Stats:
    """Return statistics for every source. Scans the queue tables in full."""
    with connection.cursor() as cursor:
        cursor.execute(_STATS_SQL)
        columns = [column.name for column in cursor.description]
        rows = [dict(zip(columns, row, strict=True)) for row in cursor.fetchall()]
    by_source = {
        row["source"]: SourceStats(
            source=row["source"],
            counters=Counters(**{field.name: row[field.name] or 0 for field in fields(Counters)}),
            states=StateCounts(**{field.name: row[field.name] for field in fields(StateCounts)}),
            oldest_seconds=row["oldest_seconds"],
            circuits_open=row["circuits_open"],
            pauses=row["pauses"],
        )
        for row in rows
    }
    return Stats(at=rows[0]["read_at"], sources=tuple(by_source[source] for source in SOURCES))
