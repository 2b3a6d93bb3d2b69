"""Parse a JSON object into a `NewMessage`, in this project's own ("native") format or in the CloudEvents format."""

import base64
import json
from collections.abc import Mapping
from datetime import timedelta
from typing import Any
from uuid import uuid5

from deadletters.common.text import excerpt, safe_str
from queues.core.exceptions import InvalidMessage, PayloadUnreadable
from queues.core.messages import (
    STREAM_NAMESPACE,
    as_uuid,
)
from queues.core.new_messages import (
    NewMessage,
    validate,
)
from queues.core.outcomes import MAX_WAIT
from queues.core.payloads import (
    PayloadLimits,
    parse_members,
)

NATIVE_KEYS = {"type", "payload", "id", "headers", "stream", "delay_seconds", "max_attempts", "max_delays"}
CLOUD_EVENT_KEYS = {"specversion", "type", "id", "source", "data", "data_base64", "partitionkey"}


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
