"""Append events to the event store, and read them back.

An event belongs to a stream, such as one order. Its version is its number within that stream, starting at 1.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db.models import Max

from queues.conf import conf
from queues.core.exceptions import InvalidMessage, VersionConflict
from queues.core.message_types import MessageType
from queues.core.messages import Message, MessageMeta, stream_uuid
from queues.core.new_messages import NewMessage
from queues.core.payloads import decode_payload, read_metadata
from queues.core.registry import registry
from queues.core.sources import PERSPECTIVES
from queues.db import require_postgresql
from queues.inbox import build_row
from queues.models import StoredEvent
from queues.store import events, renames
from queues.workers import wakeups

MAX_VERSION = 2**31 - 1  # The largest value of a PostgreSQL integer column.


@dataclass(frozen=True, kw_only=True)
class Appended:
    """The result of `append_event`.

    Attributes:
        event_id: The ID of the stored event.
        version: The event's number within its stream, starting at 1.

    Example:
        appended = append_event("order-1042", "orders.LineAdded", {"cents": 5000})
        append_event("order-1042", "orders.Paid", {}, expected_version=appended.version)
    """

    event_id: UUID
    version: int


@dataclass(frozen=True, kw_only=True)
class EventStream:
    """The result of `read_stream`. Iterate over it to get the stream's events in order, each as a `Message`.

    Events are loaded a page at a time. Those appended after the call to `read_stream` are not included. An event whose
    type was renamed with `rename_type` has the new name.

    Attributes:
        stream_id: The stream's ID.
        version: The version of its last event, or 0 if it has none. Pass it to `append_event` as `expected_version`.

    Raises:
        PayloadUnreadable: During iteration, if the payload of an event cannot be decoded.

    Example:
        for event in read_stream("order-1042"):
            print(event.meta.version, event.type, event.payload)
    """

    stream_id: UUID
    version: int

    def __iter__(self) -> Iterator[Message]:
        stored = StoredEvent.objects.filter(stream_id=self.stream_id, version__lte=self.version)
        renames.load()
        for event in events.iter_events(stored):
            yield build_message(event, registry.get_current_name(event.event_type))


def append_event(
    stream: str | UUID,
    event_type: str,
    data: Any,
    *,
    expected_version: int | None = None,
    headers: Mapping[str, str] | None = None,
    event_id: UUID | None = None,
) -> Appended:
    """Append an event to a stream and queue it for each subscribed perspective.

    The event is stored in the current transaction, if there is one. If another transaction is appending to the same
    stream, the call waits for that transaction to end.

    Args:
        stream: The name or ID of the stream, such as "order-1042". The first event creates the stream.
        event_type: The type that perspectives subscribe to.
        data: The payload, in any form that `queues.send` accepts.
        expected_version: The number of events that the stream must already have, so 0 for a new stream. None skips the
            check.
        headers: Text values that projections receive as `message.headers`.
        event_id: Makes the call idempotent. If the stream already has an event with this ID, nothing is appended. By
            default, a new ID is generated.

    Returns:
        The ID and version of the new event, or of the existing event with `event_id`.

    Raises:
        VersionConflict: The stream is not at `expected_version`.
        InvalidMessage: An argument is invalid, or `event_id` belongs to another stream or type.
        ImproperlyConfigured: The default database is not PostgreSQL.

    Example:
        append_event("order-1042", "orders.LineAdded", {"cents": 5000}, expected_version=0)
    """
    if stream is None:
        raise InvalidMessage("an event needs a stream")
    if isinstance(event_type, MessageType):
        raise InvalidMessage("an event is plain JSON, so pass the name of its type")
    is_valid_version = type(expected_version) is int and 0 <= expected_version <= MAX_VERSION
    if expected_version is not None and not is_valid_version:
        raise InvalidMessage(f"the expected version must be an integer from 0 to {MAX_VERSION}")
    row = build_row(NewMessage(type=event_type, payload=data, headers=headers or {}, stream=stream, id=event_id))
    result, version = events.append(row, expected_version)
    if result == "conflict" and expected_version is not None:
        raise VersionConflict(stream, expected_version, version)
    if result == "other_stream":
        raise InvalidMessage(f"the event {event_id} is in another stream")
    if result == "appended":
        wakeups.wake(PERSPECTIVES)
    return Appended(event_id=row.message_id, version=version)


def read_stream(stream: str | UUID) -> EventStream:
    """Return a stream's current version and its events up to that version.

    Args:
        stream: The name or ID of the stream.

    Returns:
        An iterable that loads the events lazily. If the stream does not exist, it is empty and its `version` is 0.

    Raises:
        InvalidMessage: `stream` is neither a string nor a UUID.
        ImproperlyConfigured: The default database is not PostgreSQL.

    Example:
        order = read_stream("order-1042")
        total = sum(event.payload["cents"] for event in order if event.type == "orders.LineAdded")
        append_event("order-1042", "orders.Paid", {"cents": total}, expected_version=order.version)
    """
    stream_id = stream_uuid(stream) if isinstance(stream, str | UUID) else None
    if stream_id is None:
        raise InvalidMessage("the stream must be a name or a UUID")
    require_postgresql()
    last = StoredEvent.objects.filter(stream_id=stream_id).aggregate(version=Max("version", default=0))
    return EventStream(stream_id=stream_id, version=last["version"])


def build_message(event: StoredEvent, event_type: str) -> Message:
    """Convert a stored event to a `Message` of the type `event_type`.

    The event does not come from a queue, so the message is marked with `is_replay` and reports a first attempt.
    """
    metadata = read_metadata(event.metadata, conf().max_payload_depth)
    raw_payload = None if event.envelope_raw is None else bytes(event.envelope_raw)
    return Message(
        id=event.event_id,
        type=event_type,
        payload=decode_payload(event.event_data, raw_payload, limits=conf().payload_limits()),
        headers=metadata.get("headers") or {},
        raw=raw_payload,
        meta=MessageMeta(
            attempts=1,
            delays=0,
            cycle=1,
            source=PERSPECTIVES,
            position=0,  # The position in a queue, not in the event store.
            stream=metadata.get("stream"),
            stream_id=event.stream_id,
            sent_at=event.created_at,
            max_attempts=None,
            dead_letter_id=None,
            version=event.version,
            is_replay=True,
        ),
    )
