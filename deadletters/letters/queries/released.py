"""Find the queued messages that will run once letters stop blocking their streams.

Giving up or purging a letter removes its row from `queues_stream_blocks`, which *releases* the waiting messages. This
module counts those messages beforehand, so that the operator can be told about the effect.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import Exists, Func, OuterRef, QuerySet, TextField, Value
from django.urls import NoReverseMatch, reverse
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.base.labels import display_name
from deadletters.models import DeadLetter
from queues.core.sources import PERSPECTIVES, SHORT_NAMES, SOURCES, Queue
from queues.db import fetch_all, uuid_array
from queues.models import Stream

COUNT_CAP = 10_000
"""The maximum number of letters that are considered, and of messages that are counted."""
MAX_LISTED = 10
"""The maximum number of message types, and of streams, that a result lists."""

# Returns one row for each message that will be released in the `chosen` streams. The parameter `letters` has the IDs of
# the letters whose blocks will be removed. If the parameter `all` is true, every block will be removed.
#
# For example, a stream has blocks at positions 5 and 9, and queued messages at 6, 7 and 10. Removing the block at 5
# releases the messages at 6 and 7. The message at 10 still waits for the block at 9.
#
# For each blocked stream, the query has three steps:
#
# 1. `removed` is the position of the first block that will be removed (5 in the example).
#    The CASE handles a stream that has no block row, because another SQL client has set only its `held_by`, the ID of
#    the earliest blocking letter. The very low position then precedes every message.
#
# 2. `remaining` is the last position that the remaining blocks allow to run (8 in the example). It is one of these:
#    - Normally, the position just before the first block whose letter has no recovery in the queue (`requeued`).
#    - If every blocking letter has a recovery in the queue, the position of the last of these recoveries.
#    - If no block remains, the highest bigint.
#    This copies `queues_last_runnable` in stream_blocks.sql, which also reads only 100 blocks.
#
# 3. `message` has the queued messages between `removed` and `remaining`, except the recoveries of the `letters`.
_SQL = """
SELECT s.queue, s.stream_id, message.name
  FROM unnest(%(queues)s::text[], %(streams)s::uuid[]) AS chosen(queue, stream_id)
  JOIN wh_streams s USING (queue, stream_id)
 CROSS JOIN LATERAL (
       SELECT coalesce(min(b.position), CASE WHEN %(all)s OR s.held_by = ANY (%(letters)s::uuid[])
                                             THEN -9223372036854775807 END) AS position
         FROM queues_stream_blocks b
        WHERE b.queue = s.queue AND b.stream_id = s.stream_id
          AND (%(all)s OR b.dead_letter_id = ANY (%(letters)s::uuid[]))) removed
 CROSS JOIN LATERAL (
       SELECT coalesce(min(b.position - 1) FILTER (WHERE requeued.position IS NULL), max(requeued.position),
                       9223372036854775807) AS last_runnable
         FROM (SELECT * FROM queues_stream_blocks
                WHERE queue = s.queue AND stream_id = s.stream_id
                  AND NOT %(all)s AND dead_letter_id <> ALL (%(letters)s::uuid[]) ORDER BY position LIMIT 100) b
         LEFT JOIN LATERAL (
              SELECT w.position FROM {table} w
               WHERE w.dead_letter_id = b.dead_letter_id AND w.processed_at IS NULL LIMIT 1) requeued ON true) remaining
 CROSS JOIN LATERAL (
       SELECT w.{name} AS name FROM {table} w
        WHERE {in_queue} AND w.stream_id = s.stream_id AND w.processed_at IS NULL
          AND w.position > removed.position AND w.position <= remaining.last_runnable
          AND (w.dead_letter_id IS NULL OR w.dead_letter_id <> ALL (%(letters)s::uuid[]))
        ORDER BY w.position LIMIT %(limit)s) message
 WHERE s.held_by IS NOT NULL
 LIMIT %(limit)s
"""


class TypeCount(NamedTuple):
    name: str
    messages: int


class StreamKey(NamedTuple):
    """Identifies a stream within one queue."""

    queue: str
    stream_id: UUID

    @property
    def url(self) -> str:
        """The path of the stream's queued messages, or "" if the host project does not include the dashboard."""
        source = SHORT_NAMES[Queue.named(self.queue).source]
        try:
            return reverse("deadletters:message_list", args=[source], query={"stream": str(self.stream_id)})
        except NoReverseMatch:
            return ""


class _Message(NamedTuple):
    stream: StreamKey
    name: str


@dataclass(frozen=True, kw_only=True)
class ReleasedMessages:
    """A summary of the queued messages that will run when their streams are unblocked.

    Attributes:
        count: The number of messages.
        is_capped: Counting stopped at `COUNT_CAP`, so every number is a lower bound.
        types: The most frequent message types or perspectives, with masked names.
        streams: The first `MAX_LISTED` streams that have such messages.
        stream_count: The number of all streams that have such messages.
    """

    count: int
    is_capped: bool
    types: Sequence[TypeCount]
    streams: Sequence[StreamKey]
    stream_count: int

    @property
    def type_names(self) -> list[str]:
        return sorted(type_count.name for type_count in self.types)

    def describe(self) -> str:
        """Return a sentence such as "2 queued messages will then run: shop.SendMail (1), shop.ShipOrder (1)."."""
        plus = "+" if self.is_capped else ""
        types = [f"{name} ({count:,}{plus})" for name, count in self.types]
        unlisted_count = self.count - sum(type_count.messages for type_count in self.types)
        if unlisted_count:
            types.append(_("other types (%(count)s)") % {"count": f"{unlisted_count:,}{plus}"})
        text = ngettext(
            "%(count)s queued message will then run: %(types)s.",
            "%(count)s queued messages will then run: %(types)s.",
            self.count,
        )
        return text % {"count": f"{self.count:,}{plus}", "types": ", ".join(types) or "…"}

    def describe_with_urls(self) -> str:
        return "\n".join([self.describe(), *(stream.url for stream in self.streams)]).strip()


def find_released_messages(
    *selection: QuerySet[DeadLetter], stream: StreamKey | None = None
) -> ReleasedMessages | None:
    """Return a summary of the messages that will run once the given letters stop blocking their streams.

    Call this before the blocks are removed. A message that is delayed, paused or stopped counts too, because it no
    longer waits for the letter. The recoveries of the selected letters do not count.

    Args:
        selection: The letters that will be given up or purged, as disjoint querysets.
        stream: A stream that will lose all its blocks. Pass this instead of `selection`.

    Returns:
        The summary, or None if no message is waiting for the letters.
    """
    letters = _list_blocking(selection)
    streams = {stream} if stream else {_get_stream(letter) for letter in letters}
    messages = _list_messages(streams, letters, removes_all=stream is not None)
    is_capped = max(len(messages), len(letters)) > COUNT_CAP
    return _summarize(messages[:COUNT_CAP], is_capped=is_capped) if messages or is_capped else None


def find_released_by_letter(letter_ids: Sequence[UUID]) -> dict[UUID, ReleasedMessages]:
    """Like `find_released_messages`, but return a summary for each of up to `COUNT_CAP` letters that releases messages.

    If several of the letters share a stream, the last of them in `letter_ids` gets the summary of the whole stream.
    """
    blocking = {letter.pk: letter for letter in _list_blocking([DeadLetter.objects.filter(pk__in=letter_ids)])}
    letters = [blocking[pk] for pk in letter_ids if pk in blocking]
    last_ids = {_get_stream(letter): letter.pk for letter in letters}
    summaries = {}
    while last_ids:
        messages = _list_messages(last_ids, letters, removes_all=False)
        by_stream = defaultdict(list)
        for message in messages:
            by_stream[message.stream].append(message)
        if len(messages) > COUNT_CAP and len(by_stream) > 1:
            del by_stream[messages[-1].stream]  # The limit may have cut this stream off, so read it again.
        for stream, released in by_stream.items():
            summaries[last_ids.pop(stream)] = _summarize(released[:COUNT_CAP], is_capped=len(released) > COUNT_CAP)
        if len(messages) <= COUNT_CAP:
            break
    return summaries


def _list_blocking(selection: Sequence[QuerySet[DeadLetter]]) -> list[DeadLetter]:
    """Return up to `COUNT_CAP` + 1 of the selected letters whose stream is blocked, which its `held_by` shows."""
    # A queue's name is its table name, followed by ":<perspective name>" for a perspective.
    parts = OuterRef("source_table"), OuterRef("perspective_name")
    queue = Func(Value(":"), *parts, function="concat_ws", output_field=TextField())
    blocked = Stream.objects.filter(queue=queue, stream_id=OuterRef("stream_id"), held_by__isnull=False)
    letters: list[DeadLetter] = []
    for queryset in selection:
        candidates = queryset.filter(Exists(blocked)).only("source_table", "perspective_name", "stream_id")
        letters += candidates.order_by()[: COUNT_CAP + 1 - len(letters)]
    return letters


def _list_messages(
    streams: Collection[StreamKey], letters: Sequence[DeadLetter], *, removes_all: bool
) -> list[_Message]:
    """Return up to `COUNT_CAP` + 1 of the messages that will be released, one stream after another. See `_SQL`."""
    rows: list[Any] = []
    for source in SOURCES:  # One query for each queue table.
        keys = sorted(key for key in streams if Queue.named(key.queue).source == source)
        if keys:
            params = {
                "queues": [key.queue for key in keys],
                "streams": uuid_array([key.stream_id for key in keys]),
                "letters": uuid_array([letter.pk for letter in letters]),
                "all": removes_all,
                "limit": COUNT_CAP + 1 - len(rows),
            }
            rows += fetch_all(_build_sql(source), params)
    return [_Message(StreamKey(row.queue, row.stream_id), row.name) for row in rows]


def _summarize(messages: Sequence[_Message], *, is_capped: bool) -> ReleasedMessages:
    # `display_name` masks a name, so several names may become one.
    types = Counter[str]()
    for name, count in sorted(Counter(message.name for message in messages).items()):
        types[display_name(name)] += count
    released = sorted({message.stream for message in messages})
    return ReleasedMessages(
        count=len(messages),
        is_capped=is_capped,
        types=[TypeCount(name, count) for name, count in types.most_common(MAX_LISTED)],
        streams=released[:MAX_LISTED],
        stream_count=len(released),
    )


def _get_stream(letter: Any) -> StreamKey:
    return StreamKey(Queue(letter.source_table, letter.perspective_name).name, letter.stream_id)


def _build_sql(source: str) -> str:
    """Return `_SQL` for one queue table. Perspectives share a table, so their rows are also matched by name."""
    if source == PERSPECTIVES:
        in_queue = "w.perspective_name = substr(s.queue, strpos(s.queue, ':') + 1)"
        return _SQL.format(table=source, name="perspective_name", in_queue=in_queue)
    return _SQL.format(table=source, name="message_type", in_queue="true")
