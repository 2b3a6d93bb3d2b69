"""Append events to streams, and read them back."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.db.models import Max

from queues.conf import conf
from queues.core.exceptions import InvalidMessage, VersionConflict
from queues.core.messages import Message, MessageMeta, NewMessage, stream_uuid
from queues.core.payloads import decode_payload, read_metadata
from queues.core.registry import registry
from queues.core.sources import PERSPECTIVES
from queues.db import require_postgresql
from queues.inbox import build_row
from queues.models import StoredEvent
from queues.store import events
from queues.workers import renames, wakeups

MAX_VERSION = 2**31 - 1


@dataclass(frozen=True, kw_only=True)
class Appended:
    """The id of an appended event and its version, which counts from 1 within the stream."""

    event_id: UUID
    version: int


@dataclass(frozen=True, kw_only=True)
class EventStream:
    """A stream as `read_stream` found it. Iterating over it yields its events in order, each as a `Message`.

    Events are loaded a page at a time, and a renamed type has its new name. An event whose payload cannot be
    decoded raises `PayloadUnreadable`.

    Attributes:
        stream_id: The stream's ID.
        version: The version of its last event, or 0 if it has none. Pass it to `append_event` as `expected_version`.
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

    Runs in the current transaction, if any, and waits for a concurrent append to the same stream.

    Args:
        stream: The name or id of the stream.
        event_type: The type that perspectives subscribe to.
        data: The payload, as accepted by `send`.
        expected_version: The version that the stream must be at, or 0 for a new stream. None skips the check.
        headers: Text values that projections receive as `message.headers`.
        event_id: Makes the call idempotent. If the stream already has this event, its version is returned.

    Returns:
        An `Appended` with the event's ID and its version, which counts from 1 within the stream.

    Raises:
        VersionConflict: The stream is not at `expected_version`.
        InvalidMessage: An argument is invalid, or `event_id` belongs to another stream.

    Example:
        append_event("order-1042", "orders.LineAdded", {"cents": 5000}, expected_version=0)
    """
    if stream is None:
        raise InvalidMessage("an event needs a stream")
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
    """Return a stream's version and its events up to that version.

    Args:
        stream: The name or id of the stream. A stream that does not exist is empty.

    Raises:
        InvalidMessage: `stream` is neither a name nor an id.
    """
    stream_id = stream_uuid(stream) if isinstance(stream, str | UUID) else None
    if stream_id is None:
        raise InvalidMessage("the stream must be a name or a UUID")
    require_postgresql()
    last = StoredEvent.objects.filter(stream_id=stream_id).aggregate(version=Max("version", default=0))
    return EventStream(stream_id=stream_id, version=last["version"])


def build_message(event: StoredEvent, event_type: str) -> Message:
    """Convert a stored event. It does not come from a queue, so it is a replay, in its first attempt."""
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
            position=0,
            stream=metadata.get("stream"),
            stream_id=event.stream_id,
            sent_at=event.created_at,
            max_attempts=None,
            dead_letter_id=None,
            version=event.version,
            is_replay=True,
        ),
    )
