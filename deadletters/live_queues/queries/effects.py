"""Predict the side effects of running or dead-lettering queued messages, for the page that confirms the action.

Dead-lettering a message calls the dead-letter hook of its type, if there is one. Both actions also affect the later
messages of the same stream, which run in order: these either become free to run, or are blocked by the new letter.

Start reading at `get_effects`. Its input is rows from `select_facts`.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import F, OuterRef, QuerySet, Subquery, Value

from deadletters.letters.queries.released import ReleasedMessages, find_released_messages
from deadletters.live_queues.queries.messages import get_handler, get_messages
from deadletters.live_queues.queries.pauses import LANE_FIELDS
from deadletters.models import DeadLetter
from queues.conf import conf
from queues.core.dead_letters import CONNECTOR_PREFIX
from queues.core.hooks import get_hook_type
from queues.core.registry import registry
from queues.core.sources import ALL_STREAMS, OUTBOX, PERSPECTIVES, Queue
from queues.db import Row, fetch_all, uuid_array
from queues.models import DeadLetterSubscription, Source, StoredEvent, StreamBlock
from queues.models.messages import IS_PERIODIC
from queues.sql import WORK_TABLES, render_sql

MAX_LISTED = 10
MAX_NAMED_STREAMS = 100

# Counts the unselected messages that come after a selected message in the same stream. They are grouped by name, and by
# whether a new letter will block them. For example, a stream has the positions 1 to 4, and 1 and 3 are selected. If
# only the letter of 3 blocks the stream, then 2 is released and 4 is blocked.
#
# The first four parameters are parallel arrays with one entry for each stream:
# - p_queue, stream_id: the stream's queue name and ID.
# - starts_at: the position of its first selected message.
# - blocks_at: the position at which it will be blocked, or NULL if it will not be.
# The last parameter has the IDs of the selected messages.
#
# `render_sql` fills in the placeholders. `work` is the queue's table, `id` its primary key, and `type` the message type
# or perspective. `in_queue` limits the perspectives' shared table to the queue `p_queue`.
#
# `queues_last_runnable` returns the last position that the stream's existing letters allow to run. Later messages are
# left out, because they are blocked already. `OFFSET 0` keeps PostgreSQL from flattening the subquery into a join.
_LATER_SQL = f"""
SELECT {{{{type}}}}::text AS name, (w.position > s.blocks_at) IS TRUE AS is_blocked, count(*),
       (array_agg(w.{{{{id}}}} ORDER BY w.position))[:{MAX_LISTED}] AS ids
  FROM unnest(%s::text[], %s::uuid[], %s::bigint[], %s::bigint[]) AS s(p_queue, stream_id, starts_at, blocks_at)
 CROSS JOIN LATERAL (
       SELECT * FROM {{{{work}}}} w
        WHERE w.stream_id = s.stream_id AND w.processed_at IS NULL{{{{in_queue}}}} AND w.position > s.starts_at
          AND w.position <= (SELECT queues_last_runnable_{{{{work}}}}(p_queue, s.stream_id, (
                             SELECT held_by FROM wh_streams c WHERE c.queue = p_queue AND c.stream_id = s.stream_id)))
       OFFSET 0) w
 WHERE NOT EXISTS (SELECT FROM unnest(%s::uuid[]) AS selected(id) WHERE selected.id = w.{{{{id}}}})
 GROUP BY 1, 2 ORDER BY 3 DESC, 1
"""  # noqa: S608 - built from constants


@dataclass(frozen=True)
class Tally:
    """A count of messages by name, such as their message type.

    Attributes:
        counts: The number of messages for each name. The names are not masked.
        ids: The IDs of the first few messages, or empty if they are unknown.
    """

    counts: Counter[str] = field(default_factory=Counter)
    ids: Sequence[UUID] = ()

    @property
    def total(self) -> int:
        return self.counts.total()

    @property
    def largest(self) -> list[tuple[str, int]]:
        return self.counts.most_common(MAX_LISTED)

    @property
    def omitted(self) -> int:
        """The number of names that are not among the `largest`."""
        return max(len(self.counts) - MAX_LISTED, 0)


class BlockedStream(NamedTuple):
    """A stream that will be blocked if the selected messages are dead-lettered.

    Attributes:
        stream_name: The stream's name, or "" if it is unknown.
        perspective: The name of the stream's perspective, or "" in the inbox and the outbox.
    """

    stream_id: UUID | None
    stream_name: str
    perspective: str


@dataclass(frozen=True, kw_only=True)
class Effects:
    """The effects of an action beyond the selected messages.

    Attributes:
        hooks: The number of calls of each dead-letter hook. A hook is named by its function, or by its message type if
            this process does not have the function.
        released: The messages that wait behind selected messages in their streams, and can run after the action.
            No letter blocks them.
        blocked: The messages that one of the new letters will block.
        unblocked: The messages that are blocked by an existing letter whose recovery "Run now" will start. None for
            "Dead-letter", or if no selected message is a recovery in a stream.
        blocked_stream_count: The number of streams that the new letters will block, even if no message waits in them.
        blocked_streams: The first `MAX_NAMED_STREAMS` of those streams.
    """

    hooks: Tally
    released: Tally
    blocked: Tally
    unblocked: ReleasedMessages | None
    blocked_stream_count: int
    blocked_streams: Sequence[BlockedStream]

    @property
    def omitted_streams(self) -> int:
        return self.blocked_stream_count - len(self.blocked_streams)


def select_facts(source: str, messages: QuerySet[Any], *columns: str) -> QuerySet[Any, Any]:
    """Return `messages` as named tuples, with the fields that this module's functions need and any extra `columns`.

    Three fields are computed: `lane`, `is_periodic`, and `letter_type`, which is the `message_type` that the message's
    dead letter would have.
    """
    event_type = Subquery(StoredEvent.objects.filter(pk=OuterRef("event_id")).values("event_type"))
    letter_type = event_type if source == PERSPECTIVES else F("message_type")
    is_periodic = Value(False) if source == PERSPECTIVES else IS_PERIODIC
    messages = messages.annotate(lane=F(LANE_FIELDS[Source(source)]), letter_type=letter_type, is_periodic=is_periodic)
    facts = ("pk", "position", "stream_id", "dead_letter_id", "lane", "letter_type", "is_periodic")
    return messages.values_list(*facts, *columns, named=True)


def get_queue(source: str, row: Row) -> Queue:
    """Return the queue of a row from `select_facts`."""
    return Queue(source, row.lane if source == PERSPECTIVES else None)


def is_redelivery(source: str, destination: str | None) -> bool:
    """Return True if a message with this source and destination is the recovery of a letter from a connector."""
    return source == OUTBOX and (destination or "").startswith(CONNECTOR_PREFIX)


def blocks_stream(source: str, row: Row) -> bool:
    """Return whether dead-lettering a message (a row from `select_facts`) blocks the later messages of its stream."""
    return conf().blocks_stream(source, row.letter_type, get_handler(source, row.lane), is_periodic=row.is_periodic)


def get_effects(source: str, rows: Collection[Row], *, makes_letters: bool) -> Effects:
    """Predict how an action on some queued messages affects hooks and other messages.

    Args:
        source: The table of the queue.
        rows: The selected messages, from `select_facts`.
        makes_letters: True if the action is "Dead-letter", and False if it is "Run now".
    """
    in_streams = sorted((row for row in rows if row.stream_id), key=lambda row: row.position)
    # The position of the first selected message in each stream, by (queue name, stream ID).
    starts: dict[tuple[str, UUID], int] = {}
    for row in in_streams:
        starts.setdefault((get_queue(source, row).name, row.stream_id), row.position)
    blockers = _find_blockers(source, in_streams) if makes_letters else {}
    # The position at which each stream will be blocked.
    blocks = {stream: row.position for stream, row in blockers.items()}
    later = []
    if starts:
        queue_names = [queue for queue, _stream_id in starts]
        stream_ids = uuid_array(stream_id for _queue, stream_id in starts)
        start_positions = list(starts.values())
        block_positions = [blocks.get(stream) for stream in starts]
        selected_ids = uuid_array(row.pk for row in rows if row.stream_id)
        sql = render_sql(_LATER_SQL, WORK_TABLES[source])
        later = fetch_all(sql, [queue_names, stream_ids, start_positions, block_positions, selected_ids])
    # For "Run now": the letters of the selected recoveries. Each of these letters may be blocking its stream.
    letter_ids = [] if makes_letters else [row.dead_letter_id for row in rows if row.dead_letter_id and row.stream_id]
    return Effects(
        unblocked=find_released_messages(DeadLetter.objects.filter(pk__in=letter_ids)) if letter_ids else None,
        hooks=_count_hooks(source, rows) if makes_letters else Tally(),
        released=_add_up([later_row for later_row in later if not later_row.is_blocked]),
        blocked=_add_up([later_row for later_row in later if later_row.is_blocked]),
        blocked_stream_count=len(blockers),
        blocked_streams=_name_streams(source, list(blockers.values())[:MAX_NAMED_STREAMS]),
    )


def _find_blockers(source: str, rows: Sequence[Row]) -> dict[tuple[str, UUID], Row]:
    """Return, for each stream that dead-lettering `rows` will block, the first message whose letter blocks it.

    `rows` must be in order of position. The keys of the result are (queue name, stream ID). The logic mirrors the SQL
    functions `deadletters_lock_streams` and `deadletters_block_streams`.
    """
    queues = {get_queue(source, row).name for row in rows}
    blocks = StreamBlock.objects.filter(queue__in=queues, stream_id__in={row.stream_id for row in rows})
    blocking_letters = set(blocks.values_list("dead_letter_id", flat=True))
    blockers: dict[tuple[str, UUID], Row] = {}
    for row in rows:
        stream = get_queue(source, row).name, row.stream_id
        # A recovery blocks the stream only if its existing letter already does.
        will_block = row.dead_letter_id in blocking_letters if row.dead_letter_id else blocks_stream(source, row)
        if will_block:
            blockers.setdefault(stream, row)
    return blockers


def _name_streams(source: str, rows: Sequence[Row]) -> list[BlockedStream]:
    streams = []
    for message in get_messages(source, [row.pk for row in rows]):
        # A sequential perspective queues all events in one stream, `ALL_STREAMS`. Showing the name of the event's own
        # stream would wrongly suggest that only that stream is blocked.
        name = "" if message.stream_id == ALL_STREAMS else message.stream_name
        perspective = message.name if source == PERSPECTIVES else ""
        streams.append(BlockedStream(message.stream_id, name, perspective))
    return streams


def _add_up(rows: Sequence[Row]) -> Tally:
    """Combine rows of `_LATER_SQL` into a `Tally`."""
    counts = Counter({row.name: row.count for row in rows})
    message_ids = [message_id for row in rows for message_id in row.ids]
    return Tally(counts, message_ids[:MAX_LISTED])


def _count_hooks(source: str, rows: Collection[Row]) -> Tally:
    """Count the calls of each dead-letter hook that dead-lettering `rows` would cause."""
    # The recovery of a connector's letter calls no hook.
    by_type = Counter(row.letter_type for row in rows if not is_redelivery(source, row.lane))
    calls: Counter[str] = Counter()
    for name in DeadLetterSubscription.objects.filter(message_type__in=by_type).values_list("message_type", flat=True):
        hook = registry.get(get_hook_type(name))
        hook_name = hook.name if hook else get_hook_type(name)
        calls[hook_name] += by_type[name]
    return Tally(calls)
