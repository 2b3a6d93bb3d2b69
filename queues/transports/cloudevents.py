"""Serialize outgoing messages in the binary content mode of CloudEvents 1.0."""

import json
from collections.abc import Mapping

from deadletters.common.tokens import TOKEN_HEADER
from queues.conf import conf
from queues.transports.base import OutgoingMessage

CONTENT_TYPE = "application/json"


def get_body(message: OutgoingMessage) -> bytes:
    """Return the original payload bytes, or the jsonb text of a row that was inserted without them."""
    return message.event_data.encode() if message.envelope_raw is None else message.envelope_raw


def build_headers(message: OutgoingMessage) -> dict[str, str]:
    """Return the CloudEvents attributes merged with the message's custom headers.

    Custom headers can override the source and the time, but not the id, the type or the stream.
    """
    headers = {"ce-source": conf().service, "ce-time": message.sent_at.isoformat()}
    custom_headers = message.metadata.get("headers")
    if isinstance(custom_headers, Mapping):
        headers.update(custom_headers)
    headers |= {"ce-specversion": "1.0", "ce-id": str(message.message_id), "ce-type": message.message_type}
    if message.metadata.get("stream") or message.stream_id:
        headers["ce-partitionkey"] = message.metadata.get("stream") or str(message.stream_id)
    if message.recovery_token:
        headers[TOKEN_HEADER] = message.recovery_token
    # Rows inserted with SQL can have any JSON value as a header.
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in headers.items()}
