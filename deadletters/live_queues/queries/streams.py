"""Queries for two things that hold up queued messages: blocked streams and unreachable outbox destinations.

The messages of a stream run in order, so a dead letter can block the messages after it. A destination is unreachable
while its circuit breaker is open or half open.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple
from uuid import UUID

from django.db.models import Q

from deadletters.base.filters import CursorPage, StreamCursor, StreamFilter
from deadletters.letters.queries.detail import get_stream_names
from deadletters.letters.queries.rows import get_summaries
from deadletters.models import DeadLetter
from queues.core.sources import Queue
from queues.db import fetch_all
from queues.models import CircuitState, Destination
from queues.store.controls import count_stream_messages

COUNT_CAP = 1_000
MAX_COUNTED_STREAMS = 1_000
MAX_DESTINATIONS = 200

# The streams of `source`, or of all sources, in which messages wait behind a letter. A count that has reached its
# limit is one too high.
_COUNTS_SQL = """
WITH counts AS (
    SELECT 'wh_inbox' AS queue, c.*
      FROM queues_count_blocked_wh_inbox('wh_inbox', %(max_streams)s + 1, %(max_messages)s + 1) c
     WHERE coalesce(%(source)s = 'wh_inbox', true)
    UNION ALL
    SELECT 'wh_outbox', c.*
      FROM queues_count_blocked_wh_outbox('wh_outbox', %(max_streams)s + 1, %(max_messages)s + 1) c
     WHERE coalesce(%(source)s = 'wh_outbox', true)
    UNION ALL
    SELECT p.queue, c.*
      FROM (SELECT 'wh_perspective_events:' || key AS queue FROM queues_perspectives) p,
           queues_count_blocked_wh_perspective_events(p.queue, %(max_streams)s + 1, %(max_messages)s + 1) c
     WHERE coalesce(%(source)s = 'wh_perspective_events', true)
)
"""
_TOTALS_SQL = f"""{_COUNTS_SQL}
SELECT coalesce(sum(least(waiting, %(max_messages)s)), 0)::bigint AS messages, count(*) AS streams,
       coalesce(max(waiting) > %(max_messages)s OR count(*) > %(max_streams)s, false) AS is_capped
  FROM counts
"""  # noqa: S608 - built from constants
_PAGE_SQL = f"""{_COUNTS_SQL}
SELECT queue, stream_id, s.held_by, coalesce(c.waiting, 0) AS waiting
  FROM wh_streams s LEFT JOIN counts c USING (queue, stream_id)
 WHERE s.held_by IS NOT NULL AND coalesce(stream_id = ANY(%(stream_ids)s::uuid[]), true)
   AND (%(after_waiting)s::bigint IS NULL
        OR (-coalesce(c.waiting, 0), queue, stream_id) > (-%(after_waiting)s::bigint, %(after_queue)s, %(after_id)s))
 ORDER BY coalesce(c.waiting, 0) DESC, queue, stream_id LIMIT %(size)s + 1
"""  # noqa: S608 - built from constants


@dataclass(frozen=True)
class BlockedStream:
    """A stream that waits until the dead letter `held_by` is resolved or an operator unblocks it."""

    queue: Queue
    stream_id: UUID
    held_by: UUID
    letter: DeadLetter | None
    """None if the letter has been deleted."""
    waiting: int
    """The number of queued messages, up to `COUNT_CAP + 1`."""
    name: str | None
    """The name that the sender gave to the stream, not yet masked. None if the letter does not have it."""


class BlockedMessages(NamedTuple):
    """The number of messages that wait behind dead letters, and of their streams. `is_capped` marks lower bounds."""

    messages: int
    streams: int
    is_capped: bool


def count_blocked_messages(source: str | None = None) -> BlockedMessages:
    """Count the messages that wait behind dead letters in one source, or in all, whatever the letters' status."""
    (row,) = fetch_all(_TOTALS_SQL, _get_count_params(source))
    return BlockedMessages(messages=row.messages, streams=row.streams, is_capped=row.is_capped)


def _get_count_params(source: str | None) -> dict[str, object]:
    return {"source": source, "max_streams": MAX_COUNTED_STREAMS, "max_messages": COUNT_CAP}


def get_blocked_streams(filters: StreamFilter) -> CursorPage[BlockedStream]:
    """Return a page of blocked streams, those with the most waiting messages first.

    In each queue, only `MAX_COUNTED_STREAMS` streams with waiting messages are ranked. Others sort with the empty ones.
    """
    stream_ids = None
    if filters.stream:
        # If pages would mask the stream's name, match nothing, because a match would confirm a guess at a secret.
        stream_ids = [] if filters.names_secret else filters.stream_ids
    after = filters.after
    params = _get_count_params(None) | {
        "stream_ids": stream_ids,
        "after_waiting": after and after.waiting,
        "after_queue": after and after.queue,
        "after_id": after and after.id,
        "size": filters.size,
    }
    keys = fetch_all(_PAGE_SQL, params)
    page_keys = keys[: filters.size]
    letters = get_summaries(key.held_by for key in page_keys)
    waiting = count_stream_messages([(key.queue, key.stream_id) for key in page_keys], COUNT_CAP + 1)
    names = get_stream_names(letters)
    rows = [
        BlockedStream(
            queue=Queue.named(key.queue),
            stream_id=key.stream_id,
            held_by=key.held_by,
            letter=letters.get(key.held_by),
            waiting=waiting[key.queue, key.stream_id],
            name=names.get(key.stream_id),
        )
        for key in page_keys
    ]
    if len(keys) <= filters.size:
        return CursorPage(rows=rows)
    last = page_keys[-1]
    return CursorPage(rows=rows, next=StreamCursor(waiting=last.waiting, queue=last.queue, id=last.stream_id))


def get_destinations() -> Sequence[Destination]:
    """Return the destinations that have a circuit breaker, unreachable ones first."""
    destinations = Destination.objects.alias(is_reachable=Q(state=CircuitState.CLOSED))
    return list(destinations.order_by("is_reachable", "name")[:MAX_DESTINATIONS])


def get_unreachable_destinations() -> Sequence[str]:
    """Return the names of the destinations whose circuit is open or half open."""
    rows = Destination.objects.exclude(state=CircuitState.CLOSED).order_by("name")
    return list(rows.values_list("name", flat=True)[:MAX_DESTINATIONS])
