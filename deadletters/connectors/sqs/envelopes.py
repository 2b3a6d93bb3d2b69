"""Unpack the messages that Dramatiq, NServiceBus and Lambda wrap for SQS, and pack them again for a recovery.

A letter holds the application's own body, so that it can be masked, searched, edited and read by subject rules.
Celery's envelope is in `celery.broker_tasks`.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from deadletters.common.redelivery import Redelivery, remove_failure_headers
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.connectors.frameworks import Report, aws, dramatiq, get_message_type, nservicebus, read_report
from deadletters.connectors.frameworks.json_objects import load_object
from deadletters.connectors.frameworks.reports import get_text
from queues.core.outcomes import Terminal

WRAPPER = "wrapper"
"""The property that says how the message was wrapped. Without it, as in a file import, it may still be wrapped."""
NO_EVENT_REASON = "Lambda's record does not contain the event. For a stream, it gives only the position of the batch."

_HEADERS_ATTRIBUTE = "NServiceBus.AmazonSQS.Headers"
_S3_KEY = "S3BodyKey"


@dataclass(frozen=True, kw_only=True)
class Contents:
    """A message without its wrapper.

    Attributes:
        wrapper: What `pack` needs to wrap it again, with the name of its `format`. Empty if it had no wrapper.
        identity: The framework's own ID, if the body differs from one failure to the next.
    """

    body: bytes
    headers: Mapping[str, Any]
    report: Report
    wrapper: Mapping[str, Any] = field(default_factory=dict)
    identity: str = ""
    unrecoverable_reason: str = ""

    @property
    def has_token_in_wrapper(self) -> bool:
        """True if a recovery's token needs no message attribute."""
        return self.wrapper.get("format") in ("dramatiq", "nservicebus")


def unpack(body: bytes, attributes: Mapping[str, Any], system_attributes: Mapping[str, Any]) -> Contents:
    """Return the contents of any message."""
    if contents := _unpack_nservicebus(body, attributes) or _unpack_dramatiq(body, attributes):
        return contents
    contents = Contents(body=body, headers=attributes, report=read_report(attributes, body) or Report())
    # A record that SQS has moved here failed in a consumer of such records, which expects all of it.
    if "DeadLetterQueueSourceArn" in system_attributes or not (record := aws.find_record(body)):
        return contents
    if "requestPayload" not in record:
        return replace(contents, unrecoverable_reason=NO_EVENT_REASON)
    contexts = {name: load_object(record.get(name, "")) for name in ("requestContext", "responseContext")}
    event = record["requestPayload"].encode(errors="backslashreplace")
    return replace(contents, body=event, wrapper={"format": "lambda", **contexts})


def _unpack_dramatiq(body: bytes, attributes: Mapping[str, Any]) -> Contents | None:
    try:
        decoded = b64decode(body, validate=True)
    except ValueError:
        return None
    if not (message := dramatiq.parse_message(decoded)):
        return None
    return Contents(
        body=message.without_attempts(),
        headers={**attributes, TOKEN_HEADER: message.token} if message.token else attributes,
        report=read_report(attributes, decoded) or Report(),
        wrapper={"format": "dramatiq"},
        identity=message.id,
    )


def _unpack_nservicebus(body: bytes, attributes: Mapping[str, Any]) -> Contents | None:
    """Its headers are JSON, either in one attribute or in an envelope, whose `Body` is Base64."""
    envelope = None
    headers: Any = load_object(get_text(attributes, _HEADERS_ATTRIBUTE))
    if headers:
        attributes = {name: value for name, value in attributes.items() if name != _HEADERS_ATTRIBUTE}
    elif b'"NServiceBus.' in body:
        envelope = load_object(body)
        headers = envelope.pop("Headers", None)
        if not isinstance(headers, dict) or nservicebus.ID_HEADER not in headers or "Body" not in envelope:
            return None
        body = b""
        with suppress(ValueError):  # An empty body, or one that is stored in S3, has a placeholder.
            body = b64decode(get_text(envelope, "Body"), validate=True)
        if body:
            del envelope["Body"]
    else:
        return None
    merged = {**attributes, **headers}
    return Contents(
        body=body,
        headers=merged,
        report=read_report(merged, body) or Report(type=get_message_type(headers)),
        wrapper={"format": "nservicebus", "headers": [*headers], "attributes": [*attributes], "envelope": envelope},
    )


def pack(message: Redelivery) -> tuple[bytes, dict[str, Any]]:
    """Return the body and attributes of a recovery, without the record of earlier failures. Raises `Terminal`."""
    body, headers = message.body, message.headers
    wrapper = message.properties.get(WRAPPER)
    if not isinstance(wrapper, Mapping):
        contents = unpack(body, headers, message.properties)
        if contents.unrecoverable_reason:
            raise Terminal(contents.unrecoverable_reason)
        body, headers, wrapper = contents.body, contents.headers, contents.wrapper
    kept = {name: value for name, value in remove_failure_headers(headers).items() if name != TOKEN_HEADER}

    if wrapper.get("format") == "dramatiq" and (actor_message := dramatiq.parse_message(body)):
        # The name in SQS may begin with the broker's namespace, so the body cannot be rewritten as it is for RabbitMQ.
        queue = actor_message.queue
        if message.is_rerouted and message.destination != queue and not message.destination.endswith(f"_{queue}"):
            raise Terminal(f'Dramatiq would acknowledge this message in its own queue. Send it to "{queue}".')
        return b64encode(actor_message.restart(message.token)), kept
    if wrapper.get("format") == "nservicebus":
        body, kept = _pack_nservicebus(message, body, kept, wrapper)
    # PostgreSQL can reorder an edit's keys after the edit was checked, and so change how it decodes.
    if message.is_edited and dramatiq.is_encoded_message(body):
        raise Terminal("The edited payload would be read as a Dramatiq message.")
    return body, kept


def _pack_nservicebus(
    message: Redelivery, body: bytes, headers: dict[str, Any], wrapper: Mapping[str, Any]
) -> tuple[bytes, dict[str, Any]]:
    envelope = wrapper["envelope"]
    if message.is_edited:
        if get_text(envelope, _S3_KEY) or get_text(headers, _S3_KEY):
            raise Terminal("NServiceBus reads this message's body from S3, so it would ignore the edit.")
        headers[nservicebus.ID_HEADER] = str(message.id)
    nservicebus_headers = {name: headers[name] for name in wrapper["headers"] if name in headers}
    nservicebus_headers[TOKEN_HEADER] = message.token
    attributes = {name: headers[name] for name in wrapper["attributes"] if name in headers}
    if envelope is None:
        return body, attributes | {_HEADERS_ATTRIBUTE: json.dumps(nservicebus_headers)}
    encoded = {"Body": b64encode(body).decode()} if body else {}
    return json.dumps({"Headers": nservicebus_headers, **envelope, **encoded}).encode(), attributes
