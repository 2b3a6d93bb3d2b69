"""What running or dead-lettering queued messages does to hooks, and to the rest of their streams."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import F, OuterRef, QuerySet, Subquery

from deadletters.models import DeadLetter
from deadletters.triage.letters.queries.released import ReleasedMessages, find_released_messages
from deadletters.triage.queues.queries.messages import get_handler, get_messages
from deadletters.triage.queues.queries.pauses import LANE_FIELDS
from queues.conf import conf
from queues.core.dead_letters import CONNECTOR_PREFIX
from queues.core.hooks import get_hook_type
from queues.core.registry import AfterDeath, registry
from queues.core.sources import ALL_STREAMS, OUTBOX, PERSPECTIVES, Queue
from queues.db import Row, fetch_all, uuid_array
from queues.models import DeadLetterSubscription, Source, StoredEvent, StreamBlock
from queues.sql import WORK_TABLES, render_sql

MAX_LISTED = 10
MAX_NAMED_STREAMS = 100

# Messages that another letter already blocks are left out, because the action changes nothing for them.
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
    """Numbers of messages by name. The names are not masked. `ids` are the first few messages, if they are known."""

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
    """A stream that an action blocks. `stream_name` is "" if it is unknown, and `perspective` in the other queues."""

    stream_id: UUID | None
    stream_name: str
    perspective: str


@dataclass(frozen=True, kw_only=True)
class Effects:
    """The effects of an action beyond the selected messages.

    Attributes:
        hooks: The calls of each dead-letter hook, by its function, or by its type if this process lacks the function.
        released: The other messages that wait behind the selected ones, and will then run.
        blocked: Those that will wait for one of the new letters.
        unblocked: Those that wait for a letter whose recovery is selected to run.
        blocked_stream_count: The streams that the letters will block, whether or not a message waits in them yet.
        blocked_streams: The first `MAX_NAMED_STREAMS` of those.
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
    """Select the named columns that `get_effects` and `blocks_stream` read, and any others."""
    event_type = Subquery(StoredEvent.objects.filter(pk=OuterRef("event_id")).values("event_type"))
    letter_type = event_type if source == PERSPECTIVES else F("message_type")
    messages = messages.annotate(lane=F(LANE_FIELDS[Source(source)]), letter_type=letter_type)
    facts = ("pk", "position", "stream_id", "dead_letter_id", "lane", "letter_type")
    return messages.values_list(*facts, *columns, named=True)


def get_queue(source: str, row: Row) -> Queue:
    """Return the queue of a row from `select_facts`."""
    return Queue(source, row.lane if source == PERSPECTIVES else None)


def is_redelivery(source: str, destination: str | None) -> bool:
    """Return True for the recovery of a connector's letter."""
    return source == OUTBOX and (destination or "").startswith(CONNECTOR_PREFIX)


def blocks_stream(source: str, row: Row) -> bool | None:
    """Return True if a message's letter blocks its stream. With None, it does only if that is blocked already."""
    if source == OUTBOX:
        return True if conf().holds_outbox_stream(row.letter_type) else None
    if handler := get_handler(source, row.lane):
        return handler.after_death is AfterDeath.HOLD
    return True if source == PERSPECTIVES else None


def get_effects(source: str, rows: Collection[Row], *, makes_letters: bool) -> Effects:
    """Return the effects of running rows from `select_facts` or, with `makes_letters`, of dead-lettering them."""
    in_streams = sorted((row for row in rows if row.stream_id), key=lambda row: row.position)
    starts: dict[tuple[str, UUID], int] = {}
    for row in in_streams:
        starts.setdefault((get_queue(source, row).name, row.stream_id), row.position)
    blockers = _find_blockers(source, in_streams) if makes_letters else {}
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
    """Return the first of the rows whose letter will block each stream, by the queue's name and the stream's ID.

    This predicts the result of `deadletters_lock_streams` and `deadletters_block_streams`.
    """
    queues = {get_queue(source, row).name for row in rows}
    blocks = list(StreamBlock.objects.filter(queue__in=queues, stream_id__in={row.stream_id for row in rows}))
    blocked_streams = {(block.queue, block.stream_id) for block in blocks}
    blocking_letters = {block.dead_letter_id for block in blocks}
    blockers: dict[tuple[str, UUID], Row] = {}
    for row in rows:
        stream = get_queue(source, row).name, row.stream_id
        will_block = blocks_stream(source, row)
        if row.dead_letter_id:  # A recovery adds no block, but its letter keeps the one that it has.
            will_block = row.dead_letter_id in blocking_letters
        elif will_block is None:
            will_block = stream in blocked_streams
        if will_block:
            blockers.setdefault(stream, row)
    return blockers


def _name_streams(source: str, rows: Sequence[Row]) -> list[BlockedStream]:
    streams = []
    for message in get_messages(source, [row.pk for row in rows]):
        # A sequential perspective has one stream for all events, so the event's own stream would understate the block.
        name = "" if message.stream_id == ALL_STREAMS else message.stream_name
        perspective = message.name if source == PERSPECTIVES else ""
        streams.append(BlockedStream(message.stream_id, name, perspective))
    return streams


def _add_up(rows: Sequence[Row]) -> Tally:
    counts = Counter({row.name: row.count for row in rows})
    message_ids = [message_id for row in rows for message_id in row.ids]
    return Tally(counts, message_ids[:MAX_LISTED])


def _count_hooks(source: str, rows: Collection[Row]) -> Tally:
    by_type = Counter(row.letter_type for row in rows if not is_redelivery(source, row.lane))
    calls: Counter[str] = Counter()
    for name in DeadLetterSubscription.objects.filter(message_type__in=by_type).values_list("message_type", flat=True):
        hook = registry.get(get_hook_type(name))
        hook_name = hook.name if hook else get_hook_type(name)
        calls[hook_name] += by_type[name]
    return Tally(calls)
