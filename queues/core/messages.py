"""The message objects that senders and handlers use, with their validation and parsing.

A sender describes a message with `NewMessage`, which `validate` checks. A handler receives a `Message`. `parse_line`
builds a `NewMessage` from a JSON object, in this project's own ("native") format or in the CloudEvents format.
"""

import base64
import builtins
import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID, uuid5

from deadletters.common.text import excerpt, is_storable_text, safe_str
from queues.core.encoding import PayloadEncoder
from queues.core.exceptions import InvalidDeclaration, InvalidMessage, PayloadMismatch, PayloadUnreadable
from queues.core.outcomes import MAX_WAIT, NO_LIMIT
from queues.core.payloads import (
    EncodedPayload,
    PayloadLimits,
    decode_payload,
    encode_bytes,
    encode_payload,
    parse_members,
)

STREAM_NAMESPACE = UUID("0f0ee6ee-7d5c-5c8a-9d2a-6a1b8e3a52d4")
"""The `uuid5` namespace for deriving stream IDs from names, and message IDs from a CloudEvent's source and id."""

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE | re.ASCII)
"""Matches a hyphenated UUID, such as "0f0ee6ee-7d5c-4c8a-9d2a-6a1b8e3a52d4"."""

MAX_NAME_LENGTH = 500
"""The maximum length of a message type, stream name or destination."""
MAX_HEADERS = 100
MAX_HEADER_LENGTH = 8_000
NATIVE_KEYS = {"type", "payload", "id", "headers", "stream", "delay_seconds", "max_attempts", "max_delays"}
CLOUD_EVENT_KEYS = {"specversion", "type", "id", "source", "data", "data_base64", "partitionkey"}


class MessageType[Payload = Any]:
    """Declares the class of a message type's payload, for its senders and its handler. Needs the extra `pydantic`.

    Args:
        name: The type's name, which other senders can use with plain JSON.
        payload_class: A dataclass or a Pydantic model.

    Raises:
        InvalidDeclaration: Pydantic is missing or cannot adapt the class, or the name already has another class.
        InvalidSetting: The name is invalid.

    Example:
        BUILD = MessageType("exports.Build", Export)
        send(BUILD, Export(job_id=42))
    """

    def __init__(self, name: str, payload_class: type[Payload]) -> None:
        from queues.core.registry import registry  # It imports this module.

        try:
            from queues.core.declarations import Adapter
        except ImportError as error:
            remedy = "Install Deadletters with the extra `pydantic`, or run `pip install 'pydantic>=2.14'`."
            raise InvalidDeclaration(f"The declaration of {name} needs Pydantic. {remedy}") from error
        self.name = name
        self.payload_class = payload_class
        self.adapter = Adapter(name, payload_class)
        registry.add_declaration(self)

    def __repr__(self) -> str:
        return f"MessageType({self.name!r}, {self.adapter.class_name})"


def get_type_name(message_type: str | MessageType[Any]) -> str:
    return message_type.name if isinstance(message_type, MessageType) else message_type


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


@dataclass(frozen=True, kw_only=True)
class NewMessage:
    """A message for `send_many`. The attributes correspond to the arguments of `send`.

    Attributes:
        raw: UTF-8 JSON to store byte for byte. If set, `payload` is ignored.
        parameters: For a payload of the form `{"args": [...], "kwargs": {...}}`, the parameter names of the `args`,
            such as "user, password". They let the dashboard label the arguments and mask the secret ones.
    """

    type: str | MessageType[Any]
    payload: Any = None
    raw: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    stream: str | UUID | None = None
    id: UUID | None = None
    delay: timedelta = timedelta(0)
    max_attempts: int | None = None
    max_delays: int | None = None
    parameters: str = ""

    def encode(
        self,
        limits: PayloadLimits,
        *,
        encoder: builtins.type[json.JSONEncoder] = PayloadEncoder,
        keep_bytes: bool = False,
    ) -> EncodedPayload:
        """Prepare the payload for storage. See `encode_payload` for the arguments and errors."""
        adapter = self.type.adapter if isinstance(self.type, MessageType) else None
        if self.raw is None and adapter:
            raw, unset = adapter.dump(self.payload)
            encoded = encode_bytes(raw, limits=limits, keep_bytes=keep_bytes)
            return replace(encoded, unset=unset) if unset else encoded
        if self.raw is None:
            return encode_payload(self.payload, limits=limits, encoder=encoder, keep_bytes=keep_bytes)
        encoded = encode_bytes(self.raw, limits=limits, keep_bytes=True)
        if adapter:
            try:
                adapter.load(decode_payload(None, self.raw, limits=limits))
            except PayloadMismatch as error:
                raise InvalidMessage(f"the payload does not fit {adapter.class_name}: {error.problems}") from None
        return encoded


def validate(message: NewMessage) -> None:
    """Raise `InvalidMessage` if any attribute other than the payload is invalid."""
    name = get_type_name(message.type)
    if not is_storable_text(name) or not 1 <= len(name) <= MAX_NAME_LENGTH:
        raise InvalidMessage(f"the type must be text of 1 to {MAX_NAME_LENGTH} characters")
    if not isinstance(message.id, UUID | None):
        raise InvalidMessage("the id must be a UUID")
    _check_headers(message.headers)
    _check_stream(message.stream)
    if not isinstance(message.delay, timedelta):
        raise InvalidMessage("the delay must be a timedelta")
    if not timedelta(0) <= message.delay <= MAX_WAIT:
        raise InvalidMessage(f"the delay must be from 0 to {MAX_WAIT.days:,} days")
    _check_limit("max_attempts", message.max_attempts, minimum=1)
    _check_limit("max_delays", message.max_delays, minimum=0)


def _check_headers(headers: object) -> None:
    if not isinstance(headers, Mapping):
        raise InvalidMessage("the headers must be a mapping of strings")
    if len(headers) > MAX_HEADERS:
        raise InvalidMessage(f"there are {len(headers):,} headers; the limit is {MAX_HEADERS}")
    for name, value in headers.items():
        if not (is_storable_text(name) and is_storable_text(value) and len(name) + len(value) <= MAX_HEADER_LENGTH):
            label = excerpt(safe_str(name), 50)
            raise InvalidMessage(f'the header "{label}" must be text of at most {MAX_HEADER_LENGTH:,} characters')


def _check_stream(stream: object) -> None:
    is_valid_name = is_storable_text(stream) and 1 <= len(str(stream)) <= MAX_NAME_LENGTH
    if stream is not None and not isinstance(stream, UUID) and not is_valid_name:
        raise InvalidMessage(f"the stream must be text of 1 to {MAX_NAME_LENGTH} characters, or a UUID")


def _check_limit(name: str, value: object, *, minimum: int) -> None:
    """Validate `max_attempts` or `max_delays`. Allow None, NO_LIMIT, and 32-bit integers of at least `minimum`."""
    if value is None:
        return
    if isinstance(value, bool) or not isinstance(value, int) or not (minimum <= value < 2**31 or value == NO_LIMIT):
        raise InvalidMessage(f"{name} must be an integer of at least {minimum}, or {NO_LIMIT} for no limit")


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


def parse_line(line: bytes, *, limits: PayloadLimits) -> NewMessage:
    """Parse a JSON object that describes one message, preserving the bytes of its payload.

    An object with "specversion" is a structured CloudEvent (version 1.0). Any other object is in the native format:
    "type" and "payload" are required; "id", "headers", "stream", "delay_seconds", "max_attempts" and "max_delays" are
    optional, and null means the default.

    Raises:
        InvalidMessage: The line is not a valid message.
    """
    try:
        members = parse_members(line, limits=limits)
    except PayloadUnreadable as exc:
        raise InvalidMessage(f"invalid JSON: {exc.reason}") from exc
    # `raw_values` has the original JSON bytes of every value. `document` has the parsed values, without the nulls.
    document = {key: value for key, (value, _) in members.items() if value is not None}
    raw_values = {key: raw for key, (_, raw) in members.items()}
    if "specversion" in document:
        message = _parse_cloud_event(document, raw_values)
    else:
        message = _parse_native(document, raw_values)
    validate(message)
    return message


def _parse_native(document: Mapping[str, Any], raw_values: Mapping[str, bytes]) -> NewMessage:
    unknown = sorted(set(raw_values) - NATIVE_KEYS)
    if unknown:
        raise InvalidMessage(f"unknown keys: {excerpt(', '.join(unknown), 200)}")
    # A null payload is valid, so look for "payload" in `raw_values`. `document` omits nulls.
    if "type" not in document or "payload" not in raw_values:
        raise InvalidMessage('"type" and "payload" are required')
    message_id = document.get("id")
    if message_id is not None and as_uuid(message_id) is None:
        raise InvalidMessage('"id" must be a UUID')
    return NewMessage(
        type=document["type"],
        payload=document.get("payload"),
        raw=raw_values["payload"],
        id=as_uuid(message_id),
        headers=document.get("headers", {}),
        stream=document.get("stream"),
        delay=_parse_delay(document.get("delay_seconds", 0)),
        max_attempts=document.get("max_attempts"),
        max_delays=document.get("max_delays"),
    )


def _parse_delay(value: Any) -> timedelta:
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= MAX_WAIT.total_seconds():
        raise InvalidMessage(f'"delay_seconds" must be a number from 0 to {MAX_WAIT.total_seconds():,.0f}')
    return timedelta(seconds=value)


def _parse_cloud_event(document: Mapping[str, Any], raw_values: Mapping[str, bytes]) -> NewMessage:
    """Convert a CloudEvent to a message. Its "partitionkey" becomes the stream, and other attributes become headers.

    If the event's ID is not a UUID, the message ID is derived from its source and ID, so duplicates are still detected.
    """
    for name in ("type", "id", "source"):
        if not isinstance(document.get(name), str) or not document[name]:
            raise InvalidMessage(f'a CloudEvent needs "{name}"')
    if not safe_str(document["specversion"]).startswith("1."):
        raise InvalidMessage("only CloudEvents version 1 is supported")
    extensions = {
        f"ce-{key}": value if isinstance(value, str) else raw_values[key].decode()
        for key, value in document.items()
        if key not in CLOUD_EVENT_KEYS
    }
    raw = _get_cloud_event_payload(document, raw_values)
    identity = json.dumps([document["source"], document["id"]])
    return NewMessage(
        type=document["type"],
        payload=document.get("data"),
        raw=raw,
        id=as_uuid(document["id"]) or uuid5(STREAM_NAMESPACE, identity),
        headers={"ce-id": document["id"], "ce-source": document["source"], **extensions},
        stream=document.get("partitionkey"),
    )


def _get_cloud_event_payload(document: Mapping[str, Any], raw_values: Mapping[str, bytes]) -> bytes:
    if "data_base64" not in document:
        return raw_values.get("data", b"null")
    if "data" in document:
        raise InvalidMessage('a CloudEvent has "data" or "data_base64", not both')
    try:
        return base64.b64decode(document["data_base64"], validate=True)
    except (TypeError, ValueError) as exc:  # binascii.Error is a ValueError
        raise InvalidMessage('"data_base64" is not base64') from exc
