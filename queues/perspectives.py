"""Append events to streams and apply them to perspectives (read models, also known as projections)."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import UUID

from queues import wakeups
from queues.conf import conf, dead_letter_store
from queues.core.calling import call
from queues.core.dead_letters import ALREADY_APPLIED
from queues.core.exceptions import InvalidMessage, VersionConflict
from queues.core.messages import Message, MessageMeta, NewMessage
from queues.core.outcomes import Delay, Skipped, Terminal
from queues.core.payloads import decode_payload, read_metadata
from queues.core.registry import Projection, registry
from queues.core.sources import PERSPECTIVES
from queues.inbox import build_row
from queues.models import PerspectiveSubscription, StoredEvent
from queues.store import events

MAX_VERSION = 2**31 - 1
REBUILD_DELAY = timedelta(seconds=5)
"""How long an event is delayed when its stream is being rebuilt."""


@dataclass(frozen=True, kw_only=True)
class Appended:
    """The id of an appended event and its version, which counts from 1 within the stream."""

    event_id: UUID
    version: int


class CursorConflict(Exception):
    """Another transaction advanced the cursor past an event while the event was being applied."""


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

    Raises:
        VersionConflict: The stream is not at `expected_version`.
        InvalidMessage: An argument is invalid, or `event_id` belongs to another stream.
    """
    if stream is None:
        raise InvalidMessage("an event needs a stream")
    if expected_version is not None and not (type(expected_version) is int and 0 <= expected_version <= MAX_VERSION):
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


def apply(projection: Projection, message: Message) -> Skipped | None:  # noqa: C901 - one branch per ordering rule
    """Apply a queued event and advance the perspective's cursor, in the caller's transaction.

    A recovered event that later events have overtaken is applied out of order if the projection is commutative,
    or by reapplying the stream if the projection has a `rewind` function. Otherwise it is skipped.

    Returns:
        None if the event was applied, or `Skipped` with the reason if the projection was not called.

    Raises:
        Delay: The stream is being rebuilt.
        Terminal: An earlier event is queued after this one, and would be lost if the cursor advanced.
        CursorConflict: Another transaction advanced the cursor first. The caller must roll back.
    """
    perspective, stream_id, version = projection.perspective, message.meta.stream_id, message.meta.version
    assert stream_id is not None
    assert version is not None
    # Waiting for the rebuild instead would use up the projection's time limit.
    if not events.try_lock_for_apply(perspective, stream_id):
        raise Delay(REBUILD_DELAY, "The stream is being rebuilt.")
    cursor_version = events.get_cursor_version(perspective, stream_id)

    if version > cursor_version:
        gap = range(cursor_version + 1, version)
        if gap and events.is_any_queued_after(perspective, stream_id, gap, message.meta.position):
            raise Terminal(f"Version {version} is queued ahead of an earlier event of its stream.")
        call(projection.handler.function, message)
        if not events.advance_cursor(perspective, stream_id, message.id, version):
            raise CursorConflict(
                f"Another transaction advanced the cursor of {perspective} to version {version} or later."
            )
        return None

    dead_event_ids = get_dead_event_ids(perspective, stream_id)
    if version == cursor_version or message.meta.dead_letter_id is None or message.id not in dead_event_ids:
        return Skipped(ALREADY_APPLIED)
    if projection.commutative:
        call(projection.handler.function, message)
        return None
    if projection.rewind is None:
        return Skipped(
            f"Version {version} was not applied: {perspective} is already at version {cursor_version},"
            " is not commutative and has no rewind function."
        )
    call(projection.rewind, stream_id)
    for event in events.iter_events(stream_id, projection.event_types, up_to=cursor_version):
        if event.event_id == message.id:
            call(projection.handler.function, message)
        elif event.event_id not in dead_event_ids:
            reapply_event(projection, event)
    return None


def reapply_event(projection: Projection, event: StoredEvent) -> None:
    """Call a projection with an event from the event store. Does not advance the cursor.

    The event does not come from a queue, so its metadata describes a first attempt at queue position 0.
    """
    metadata = read_metadata(event.metadata, conf().max_payload_depth)
    raw_payload = None if event.envelope_raw is None else bytes(event.envelope_raw)
    message = Message(
        id=event.event_id,
        type=event.event_type,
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
        ),
    )
    call(projection.handler.function, message)


def get_dead_event_ids(perspective: str, stream_id: UUID) -> set[UUID]:
    """Return the stream's events that were dead-lettered for this perspective and have not been applied since."""
    store = dead_letter_store()
    return store.find_dead_events(perspective, stream_id) if store else set()


def subscribe() -> None:
    """Create the missing subscriptions of the registered projections.

    Subscriptions are never deleted here, because they may belong to another service or a newer build.
    """
    needed = {(each.perspective, name) for each in registry.projections() for name in each.event_types}
    if not needed:
        return
    missing = needed - set(PerspectiveSubscription.objects.values_list("perspective_name", "event_type"))
    PerspectiveSubscription.objects.bulk_create(
        [PerspectiveSubscription(perspective_name=name, event_type=event_type) for name, event_type in sorted(missing)],
        ignore_conflicts=True,
    )
