"""Build the headers and body of an outgoing message, following CloudEvents 1.0.

In the standard's binary content mode, the body is the plain payload, and attributes such as the type are headers.
"""

import json
from collections.abc import Mapping

from deadletters.common.tokens import TOKEN_HEADER
from queues.conf import conf
from queues.core.new_messages import MAX_HEADER_LENGTH
from queues.core.payloads import UNSET_TOO_LONG, get_unset
from queues.transports.base import OutgoingMessage
from queues.transports.incoming import UNSET_ATTRIBUTE, UNSET_HEADERS

CONTENT_TYPE = "application/json"
MAX_UNSET_LENGTH = MAX_HEADER_LENGTH - len(f"ce-{UNSET_ATTRIBUTE}")


def get_body(message: OutgoingMessage) -> bytes:
    """Return the payload's original bytes if they were stored, and otherwise its JSON text from PostgreSQL."""
    return message.event_data.encode() if message.envelope_raw is None else message.envelope_raw


def get_stream(message: OutgoingMessage) -> str:
    """Return the name of the message's stream.

    For a stream without a name, return the stream's ID. For a message without a stream, return "".
    """
    stream = message.metadata.get("stream") or str(message.stream_id or "")
    return stream if isinstance(stream, str) else json.dumps(stream)


def build_headers(message: OutgoingMessage, prefix: str = "ce-") -> dict[str, str]:
    """Return the CloudEvents attributes, whose names start with `prefix`, merged with the message's custom headers.

    Custom headers can override the source and the time, but not the id, the type, the stream or the unset fields.
    """
    headers = {f"{prefix}source": conf().service, f"{prefix}time": message.sent_at.isoformat()}
    custom_headers = message.metadata.get("headers")
    if isinstance(custom_headers, Mapping):
        headers.update((name, value) for name, value in custom_headers.items() if name not in UNSET_HEADERS)
    attributes = {"specversion": "1.0", "id": str(message.message_id), "type": message.message_type}
    if stream := get_stream(message):
        attributes["partitionkey"] = stream
    if unset := get_unset(message.metadata):
        attributes[UNSET_ATTRIBUTE] = UNSET_TOO_LONG if len(unset) > MAX_UNSET_LENGTH else unset
    headers |= {prefix + name: value for name, value in attributes.items()}
    if message.recovery_token:
        headers[TOKEN_HEADER] = message.recovery_token
    # Rows inserted with SQL can have any JSON value as a header.
    return {name: value if isinstance(value, str) else json.dumps(value) for name, value in headers.items()}
