"""Unwrap the messages that Dramatiq, NServiceBus and Lambda send over SQS, and wrap them again for a recovery.

SQS carries only text and up to ten attributes, so Dramatiq encodes its messages in Base64, and NServiceBus packs its
headers into JSON. Lambda wraps a failed event in a record with the error, and a recovery sends only that event.

`unpack` extracts the application's own body, so that a letter can be masked, searched, edited and read by subject
rules. `pack` builds the message to send. Celery's envelope is handled in `connectors.celery.broker_tasks`.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from deadletters.common.redelivery import Redelivery, remove_failure_headers
from deadletters.common.tokens import TOKEN_HEADER
from deadletters.contents.payloads.dramatiq_messages import is_encoded_message
from deadletters.contents.payloads.json_objects import get_text, load_object
from deadletters.contrib.frameworks import Report, aws, dramatiq, get_message_type, nservicebus, read_report
from queues.core.outcomes import Terminal

WRAPPER = "wrapper"
"""The letter property that stores `Contents.wrapper`. A letter from a file may lack it, and still be wrapped."""
NO_EVENT_REASON = "Lambda's record does not contain the event. For a stream, it gives only the position of the batch."
SCHEDULER_REASON = (
    "EventBridge Scheduler records its request to the target, which may be cut short, instead of the event. "
    "Invoke the target yourself."
)

_HEADERS_ATTRIBUTE = "NServiceBus.AmazonSQS.Headers"
_S3_KEY = "S3BodyKey"


@dataclass(frozen=True, kw_only=True)
class Contents:
    """An SQS message after any framework's wrapper has been removed.

    Attributes:
        report: The failure details that the framework has recorded.
        wrapper: The framework's name under the key "format", and any values that `pack` needs to wrap the message
            again. Empty if the message had no wrapper.
        identity: Dramatiq's own message ID, or "" for other frameworks. Dramatiq changes the body with each failure, so
            only this ID links the failures.
        unrecoverable_reason: Why the message can never be sent again, or "".
    """

    body: bytes
    headers: Mapping[str, Any]
    report: Report
    wrapper: Mapping[str, Any] = field(default_factory=dict)
    identity: str = ""
    unrecoverable_reason: str = ""

    @property
    def has_token_in_wrapper(self) -> bool:
        """True if the recovery token is sent inside the framework's wrapper, so that it needs no SQS attribute."""
        return self.wrapper.get("format") in ("dramatiq", "nservicebus")


def unpack(body: bytes, attributes: Mapping[str, Any], system_attributes: Mapping[str, Any]) -> Contents:
    """Remove the NServiceBus, Dramatiq or Lambda wrapper from an SQS message. Other messages keep their body."""
    if contents := _unpack_nservicebus(body, attributes) or _unpack_dramatiq(body, attributes):
        return contents
    contents = Contents(body=body, headers=attributes, report=read_report(attributes, body) or Report())
    # The body has the parameters of an API call, such as {"MessageBody": ..., "QueueUrl": ...}. See "Configuring a
    # schedule's dead-letter queue" in the EventBridge Scheduler User Guide.
    if "SCHEDULE_ARN" in attributes and "IS_PAYLOAD_TRUNCATED" in attributes:
        return replace(contents, unrecoverable_reason=SCHEDULER_REASON)
    # Do not unwrap a Lambda failure record that SQS itself has dead-lettered. It failed in a consumer of such records,
    # which expects the whole record.
    if "DeadLetterQueueSourceArn" in system_attributes or not (record := aws.find_record(body)):
        return contents
    if "requestPayload" not in record:
        return replace(contents, unrecoverable_reason=NO_EVENT_REASON)
    contexts = {name: load_object(record.get(name, "")) for name in ("requestContext", "responseContext")}
    event = record["requestPayload"].encode(errors="backslashreplace")
    return replace(contents, body=event, wrapper={"format": "lambda", **contexts})


def _unpack_dramatiq(body: bytes, attributes: Mapping[str, Any]) -> Contents | None:
    """Decode a Dramatiq message from Base64. Return None for any other message."""
    try:
        decoded = b64decode(body, validate=True)
    except ValueError:
        return None
    if not (message := dramatiq.parse_message(decoded)):
        return None
    return Contents(
        # Store the body without the retry count, traceback and token of earlier attempts.
        body=message.without_attempts(),
        headers={**attributes, TOKEN_HEADER: message.token} if message.token else attributes,
        report=read_report(attributes, decoded) or Report(),
        wrapper={"format": "dramatiq"},
        identity=message.id,
    )


def _unpack_nservicebus(body: bytes, attributes: Mapping[str, Any]) -> Contents | None:
    """Extract the body and headers of an NServiceBus message. Return None for any other message.

    NServiceBus has two formats. Either one SQS attribute holds all headers as JSON, or the SQS body is a JSON envelope
    with `Headers` and a Base64 `Body`.
    """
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
        with suppress(ValueError):  # If the body is empty or stored in S3, `Body` is a placeholder, not Base64.
            body = b64decode(get_text(envelope, "Body"), validate=True)
        # The letter stores the decoded body. Only a placeholder stays in the envelope, to be sent again.
        if body:
            del envelope["Body"]
    else:
        return None
    # The letter has one set of headers. The wrapper lists the names in each part, so that `pack` can split them again.
    merged = {**attributes, **headers}
    return Contents(
        body=body,
        headers=merged,
        report=read_report(merged, body) or Report(type=get_message_type(headers)),
        wrapper={"format": "nservicebus", "headers": [*headers], "attributes": [*attributes], "envelope": envelope},
    )


def select_kept(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the attributes that a recovery sends again: all but the old token and the records of earlier failures."""
    kept = aws.remove_attributes(remove_failure_headers(attributes))
    kept.pop(TOKEN_HEADER, None)
    return kept


def pack(message: Redelivery) -> tuple[bytes, dict[str, Any]]:
    """Return the SQS body and attributes for a recovery, in the wrapper that the message's framework expects.

    Headers that describe earlier failures are removed.

    Raises:
        Terminal: The letter is a record of Lambda or EventBridge Scheduler that has no event to send. Also raised if
            the framework would mishandle the letter's edited payload or new destination.
    """
    body, headers = message.body, message.headers
    wrapper = message.properties.get(WRAPPER)
    if not isinstance(wrapper, Mapping):  # The letter may still be wrapped, for example if it came from a file.
        contents = unpack(body, headers, message.properties)
        if contents.unrecoverable_reason:
            raise Terminal(contents.unrecoverable_reason)
        body, headers, wrapper = contents.body, contents.headers, contents.wrapper
    kept = select_kept(headers)

    if wrapper.get("format") == "dramatiq" and (actor_message := dramatiq.parse_message(body)):
        # Dramatiq acknowledges a message in the queue that its body names, so refuse to send it to another queue. The
        # name in the body cannot be updated, because a destination may have an unknown prefix: "<namespace>_<queue>".
        queue = actor_message.queue
        if message.is_rerouted and message.destination != queue and not message.destination.endswith(f"_{queue}"):
            raise Terminal(f'Dramatiq would acknowledge this message in its own queue. Send it to "{queue}".')
        return b64encode(actor_message.restart(message.token)), kept
    if wrapper.get("format") == "nservicebus":
        body, kept = _pack_nservicebus(message, body, kept, wrapper)
    # An edit must not turn a payload into a Base64 Dramatiq message, which could run any actor. The edit was checked
    # before it was saved, but PostgreSQL may then have reordered its JSON keys. That changes how the text decodes as
    # Base64, so check again.
    if message.is_edited and is_encoded_message(body):
        raise Terminal("The edited payload would be read as a Dramatiq message.")
    return body, kept


def _pack_nservicebus(
    message: Redelivery, body: bytes, headers: dict[str, Any], wrapper: Mapping[str, Any]
) -> tuple[bytes, dict[str, Any]]:
    """Return the SQS body and attributes for an NServiceBus recovery.

    `wrapper` says where the original message had its headers: in an SQS attribute, or in a JSON envelope around the
    body. The recovery uses the same format.
    """
    envelope = wrapper["envelope"]
    if message.is_edited:
        if get_text(envelope, _S3_KEY) or get_text(headers, _S3_KEY):
            raise Terminal("NServiceBus reads this message's body from S3, so it would ignore the edit.")
        headers[nservicebus.ID_HEADER] = str(message.id)  # With the old ID, the edit could be dropped as a duplicate.
    nservicebus_headers = {name: headers[name] for name in wrapper["headers"] if name in headers}
    nservicebus_headers[TOKEN_HEADER] = message.token
    attributes = {name: headers[name] for name in wrapper["attributes"] if name in headers}
    if envelope is None:
        return body, attributes | {_HEADERS_ATTRIBUTE: json.dumps(nservicebus_headers)}
    encoded = {"Body": b64encode(body).decode()} if body else {}
    return json.dumps({"Headers": nservicebus_headers, **envelope, **encoded}).encode(), attributes
