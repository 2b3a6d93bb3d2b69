"""The `Message` that a handler receives, and the IDs of messages and streams."""

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID, uuid5

STREAM_NAMESPACE = UUID("0f0ee6ee-7d5c-5c8a-9d2a-6a1b8e3a52d4")
"""The `uuid5` namespace for deriving stream IDs from names, and message IDs from a CloudEvent's source and id."""

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE | re.ASCII)
"""Matches a hyphenated UUID, such as "0f0ee6ee-7d5c-4c8a-9d2a-6a1b8e3a52d4"."""

MAX_NAME_LENGTH = 500
"""The maximum length of a message type, stream name or destination."""


class MessageMeta(NamedTuple):
    """Delivery information about a message.

    Attributes:
        attempts: The number of this attempt, starting at 1.
        delays: How many times the handler has raised `Delay`.
        cycle: The delivery cycle. It starts at 1 and increases with each recovery.
        source: The table that the message was claimed from.
        position: The sequence number that orders messages within the source.
        stream: The stream name that the sender used.
        max_attempts: The limit on failed attempts, or None if unlimited.
        dead_letter_id: The dead letter that is being recovered, if any.
        version: For an event, its number within the stream, starting at 1.
        is_replay: False for a new event. True for an old event, for example while a perspective catches up or is
            rebuilt, or in the result of `read_stream`. Skip side effects, such as sending email, if this is True. A
            perspective commits each event at most once with `is_replay=False`. Retries and recoveries do not change
            the value.
    """

    attempts: int
    delays: int
    cycle: int
    source: str
    position: int
    stream: str | None
    stream_id: UUID | None
    sent_at: datetime | None
    max_attempts: int | None
    dead_letter_id: UUID | None
    version: int | None = None
    is_replay: bool = False


class Message[Payload = Any](NamedTuple):
    """The argument passed to a handler.

    Attributes:
        payload: The parsed JSON value. A number that a float would round is a `Decimal`. A handler of a
            `MessageType` gets an instance of its class instead.
        raw: The original bytes of the payload, for example to verify a signature. Set for messages from `publish`, a
            broker or `NewMessage(raw=...)`; otherwise usually None.
    """

    id: UUID
    type: str
    payload: Payload
    headers: Mapping[str, str]
    meta: MessageMeta
    raw: bytes | None = None


def stream_uuid(stream: str | UUID | None) -> UUID | None:
    """Return the ID of a stream that is given by name or ID. A name is hashed with `uuid5`, and None gives None."""
    if stream is None or isinstance(stream, UUID):
        return stream
    return as_uuid(stream) or uuid5(STREAM_NAMESPACE, stream)


def find_stream_ids(term: str) -> list[UUID]:
    """Return the IDs of the streams that a user's search term may refer to.

    The term is a stream's name or its ID. A term of 32 hexadecimal digits could be either a name or an ID without
    hyphens, so it gives two results. An empty term gives none.
    """
    stream_id = stream_uuid(term or None)
    stream_ids = [stream_id] if stream_id else []
    if re.fullmatch("[0-9a-fA-F]{32}", term):
        stream_ids.append(UUID(term))
    return stream_ids


def as_uuid(text: object) -> UUID | None:
    """Parse a UUID in the canonical hyphenated form. Return None for any other value."""
    return UUID(text) if isinstance(text, str) and _UUID.fullmatch(text) else None
