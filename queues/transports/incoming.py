"""Convert a message from a broker into an inbox message.

Senders can describe a message with CloudEvents, either in headers such as `ce-type` (binary mode) or in a JSON body
that wraps the payload (structured mode). Plain AMQP properties are accepted too.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import islice
from typing import Any
from uuid import UUID, uuid5

from deadletters.common.failures.json_safe import SizeLimit, to_json_safe
from deadletters.common.text import excerpt, is_storable_text, safe_str
from queues.core.exceptions import InvalidMessage
from queues.core.message_formats import parse_line
from queues.core.messages import MAX_NAME_LENGTH, STREAM_NAMESPACE, as_uuid
from queues.core.new_messages import MAX_HEADER_LENGTH, MAX_HEADERS, NewMessage, validate
from queues.core.payloads import PayloadLimits

ATTRIBUTE_PREFIXES = ("ce-", "cloudEvents:", "cloudEvents_", "ce_")
"""Header prefixes of the HTTP, AMQP and Kafka bindings of CloudEvents."""
UNSET_ATTRIBUTE = "unsetfields"
"""The CloudEvents extension that carries the list of a typed payload's unset fields."""
UNSET_HEADERS = frozenset(prefix + UNSET_ATTRIBUTE for prefix in ATTRIBUTE_PREFIXES)
STRUCTURED_CONTENT_TYPE = "application/cloudevents+json"


@dataclass(frozen=True, kw_only=True)
class IncomingMessage:
    """An unvalidated message from a broker.

    Attributes:
        message_id: The AMQP `message_id` property.
        message_type: The AMQP `type` property.
        delivery_id: An id that stays the same on redelivery. kombu assigns one on Redis.
        tag: The value that the consumer needs to acknowledge the message: an AMQP delivery tag, or for Redis the pair
            (list key, list item).
    """

    body: bytes
    headers: Mapping[str, Any] = field(default_factory=dict)
    content_type: str = ""
    content_encoding: str = ""
    message_id: Any = None
    message_type: Any = None
    delivery_id: str | None = None
    tag: Any = None

    def parse(self, limits: PayloadLimits) -> NewMessage:
        """Return the message to store in the inbox. The payload is validated later, when it is encoded.

        Raises:
            InvalidMessage: The type is missing, or the type, stream or headers cannot be stored.
        """
        media_type = self.content_type.partition(";")[0].strip().lower()
        if media_type == STRUCTURED_CONTENT_TYPE:
            return parse_line(self.body, limits=limits)
        message_type = self.get_type()
        if message_type is None:
            raise InvalidMessage('the message has no type: set the "ce-type" header or the "type" property')
        message = NewMessage(
            type=message_type,
            raw=self.body,
            id=self.get_id(),
            headers=self.get_text_headers(),
            stream=self._get_attribute("partitionkey"),
        )
        validate(message)
        return message

    def get_type(self) -> str | None:
        """Return the message's type, or None if it has none.

        The first of these that is set is used: the CloudEvents type, the `type` header, and the AMQP `type` property.
        """
        value = self._get_attribute("type") or self.headers.get("type") or self.message_type
        return value if isinstance(value, str) and value else None

    def get_stream(self) -> str | None:
        """Return the stream name, or None if it is missing or invalid."""
        value = self._get_attribute("partitionkey")
        return value if is_storable_text(value) and len(value) <= MAX_NAME_LENGTH else None

    def get_unset(self) -> str:
        """Return the list of the payload's unset fields, or "" if it is missing or invalid."""
        value = self._get_attribute(UNSET_ATTRIBUTE)
        return value if is_storable_text(value) and len(value) <= MAX_HEADER_LENGTH else ""

    def get_id(self) -> UUID | None:
        """Return the UUID by which the inbox deduplicates the message, or None if the message has no usable ID.

        A CloudEvents ID is unique within its `source`. The AMQP `message_id` promises nothing, and senders often use an
        entity's key for it, so it identifies a message only together with the type and the body. If the sender gave no
        ID, `delivery_id` is used.
        """
        source = safe_str(self._get_attribute("source") or "")
        if event_id := self._get_attribute("id"):
            return as_uuid(event_id) or uuid5(STREAM_NAMESPACE, json.dumps([source, safe_str(event_id)]))
        if not self.message_id:
            return as_uuid(self.delivery_id)
        identity = [source, safe_str(self.message_id), self.get_type(), sha256(self.body).hexdigest()]
        return uuid5(STREAM_NAMESPACE, json.dumps(identity))

    def get_text_headers(self) -> dict[str, str]:
        """Return the headers as strings. Numbers and tables, such as RabbitMQ's `x-death`, become JSON."""
        headers = {}
        for name, value in self.headers.items():
            if name in UNSET_HEADERS:  # A handler that passes its headers on must not describe another payload.
                continue
            if isinstance(value, str):
                headers[safe_str(name)] = value
            elif value is not None:
                limit = SizeLimit(characters=4_000, items=50, depth=5)
                headers[safe_str(name)] = json.dumps(to_json_safe(value, limit))
        return headers

    def get_truncated_headers(self) -> dict[str, str]:
        """Return the headers escaped and truncated, so that even an invalid message can be stored."""
        headers = islice(self.get_text_headers().items(), MAX_HEADERS)
        return {excerpt(name, MAX_HEADER_LENGTH): excerpt(value, MAX_HEADER_LENGTH) for name, value in headers}

    def _get_attribute(self, name: str) -> Any:
        """Return a CloudEvents attribute from the headers, under any of the known prefixes, or None."""
        values = (self.headers.get(prefix + name) for prefix in ATTRIBUTE_PREFIXES)
        return next(filter(None, values), None)
