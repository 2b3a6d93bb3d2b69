"""Describe the message that a connector sends back to its source system when a letter is recovered."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

# The headers in which RabbitMQ, MassTransit, NServiceBus and Spring AMQP record failures and retries.
_FAILURE_PREFIXES = (
    "x-first-death-",
    "x-last-death-",
    "MT-Fault-",
    "NServiceBus.ExceptionInfo.",
    "NServiceBus.Retries",
)
_FAILURE_HEADERS = {
    *("x-death", "x-delivery-count", "x-acquired-count", "MT-Reason", "MT-Redelivery-Count"),
    *("NServiceBus.FailedQ", "NServiceBus.TimeOfFailure"),
    *("x-exception-message", "x-exception-stacktrace", "x-original-exchange", "x-original-routingKey"),
}


@dataclass(frozen=True, kw_only=True)
class Redelivery:
    """A letter that a connector must send back to its source system.

    Attributes:
        id: Identifies this recovery. It stays the same if sending is retried.
        token: The recovery token, which links a later receipt or failure to the letter. Send it with the message if the
            source allows that, normally in the `TOKEN_HEADER` header.
        type: The message type or task name.
        destination: Where to send the message, usually a queue name.
        identity: The source system's own ID for the message, which the connector stored when it imported the letter.
        body: The original bytes, or the edited payload.
        headers: The headers to send with the message.
        properties: Any other values that the connector stored at the import, in `ImportedMessage.properties`.
        is_edited: The body was edited, so a consumer must not discard the message as a duplicate of the original.
        is_rerouted: An operator has chosen the destination, or it has changed since the import. The connector must then
            ignore any route in `properties`.
    """

    id: UUID
    token: str = field(repr=False)
    type: str
    destination: str
    identity: str | None
    body: bytes
    headers: Mapping[str, Any]
    properties: Mapping[str, Any]
    is_edited: bool
    is_rerouted: bool = False


def remove_failure_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers without the record of earlier failures, so that consumers start counting retries afresh."""
    return {
        name: value
        for name, value in headers.items()
        if name not in _FAILURE_HEADERS and not str(name).startswith(_FAILURE_PREFIXES)
    }
