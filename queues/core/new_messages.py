"""`NewMessage`, with which a sender describes a message, and the limits that `validate` checks."""

import builtins
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any
from uuid import UUID

from deadletters.common.text import excerpt, is_storable_text, safe_str
from queues.core.encoding import PayloadEncoder
from queues.core.exceptions import InvalidMessage, PayloadMismatch
from queues.core.message_types import MessageType, get_type_name
from queues.core.messages import MAX_NAME_LENGTH
from queues.core.outcomes import MAX_WAIT, NO_LIMIT
from queues.core.payloads import (
    EncodedPayload,
    PayloadLimits,
    decode_payload,
    encode_bytes,
    encode_payload,
)

MAX_HEADERS = 100
MAX_HEADER_LENGTH = 8_000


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
