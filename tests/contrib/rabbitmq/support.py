"""Declare RabbitMQ queues and exchanges for a test, and publish, consume and reject their messages."""

from collections.abc import Mapping
from struct import pack
from typing import Any
from uuid import uuid4

from amqp import Message
from kombu import Connection

from tests.support.workers import eventually


def encode_table(fields: Mapping[str, bytes]) -> bytes:
    """Encode an AMQP field table. Each value must already be encoded, like the values of `FIELDS`."""
    content = b"".join(pack("B", len(name)) + name.encode() + field for name, field in fields.items())
    return pack(">I", len(content)) + content


FIELDS = {
    "bool": b"t\x01",
    "int8": b"b\xff",
    "uint8": b"B\xff",
    "int16": b"s\xff\xfe",
    "uint16": b"u\xff\xfe",
    "int32": b"I\x80\x00\x00\x00",
    "uint32": b"i\x00\x00\x00\x01",
    "small-int64": b"l" + pack(">q", 1),
    "int64": b"l" + pack(">q", -(2**40)),
    "float": b"f" + pack(">f", 0.1),
    "double": b"d" + pack(">d", 0.1),
    "decimal": b"D\x02" + pack(">I", 150),
    "text": b"S\x00\x00\x00\x03\xc3\xa9\x00",
    "not-utf-8": b"S\x00\x00\x00\x01\xff",
    "bytes": b"x\x00\x00\x00\x01a",
    "seconds": b"T" + pack(">Q", 1_900_000_000),
    "milliseconds": b"T" + pack(">Q", 1_900_000_000_000),
    "void": b"V",
    "array": b"A\x00\x00\x00\x04b\x01t\x00",
    "table": b"F" + encode_table({"n": b"s\x00\x01"}),
    "x-original-url": b"S\x00\x00\x00\x01/",
}
"""Sample headers of every AMQP field type. Each value is in wire format: a one-byte type code, then the data."""


class Topology:
    """The RabbitMQ queues and exchanges of one test. A random prefix makes their names unique.

    Attributes:
        work: The name of the queue that a consumer reads.
        dlq: The name of the dead-letter queue.
        config: The entry in the CONNECTORS setting for a connector that imports from `dlq`.
    """

    def __init__(self, url: str, queue_type: str) -> None:
        self.url = url
        self.queue_type = queue_type
        self.prefix = uuid4().hex[:8]
        self.work, self.dlq = self.name("work"), self.name("dlq")
        self.connection = Connection(url, transport_options={"confirm_publish": True})
        self.channel = self.connection.channel()
        self.channel.auto_decode = False
        self._queues: list[str] = []
        options = {"url": url, "queues": [self.dlq]}
        self.config = {"BACKEND": "deadletters.contrib.rabbitmq.RabbitMQConnector", "OPTIONS": options}

    def name(self, suffix: str) -> str:
        return f"{self.prefix}.{suffix}"

    def exchange(self, suffix: str, kind: str, **arguments: Any) -> str:
        """Declare an exchange, and return its full name."""
        self.channel.exchange_declare(self.name(suffix), kind, auto_delete=False, arguments=arguments)
        return self.name(suffix)

    def queue(self, suffix: str, *bindings: tuple[Any, ...], **arguments: Any) -> str:
        """Declare a queue, and return its full name.

        Args:
            suffix: The name of the queue, without the prefix.
            bindings: Tuples of an exchange, a routing key and, optionally, a dict of headers to match.
            arguments: RabbitMQ's queue arguments, spelled as keywords. For example, `message_ttl` sets `x-message-ttl`.
        """
        name = self.name(suffix)
        arguments = {"queue_type": self.queue_type, **arguments}
        arguments = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
        self.channel.queue_declare(name, durable=True, auto_delete=False, arguments=arguments)
        self._queues.append(name)
        for exchange, key, *headers in bindings:
            self.channel.queue_bind(name, exchange, key, arguments=headers[0] if headers else None)
        return name

    def declare_simple(self, **arguments: Any) -> None:
        """Declare the queues `work` and `dlq`, so that messages rejected from `work` go to `dlq`.

        `arguments` are the queue arguments for `dlq`.
        """
        self.queue("dlq", **arguments)
        self.queue("work", dead_letter_exchange="", dead_letter_routing_key=self.dlq)

    def publish(self, exchange: str, key: str, body: bytes = b"x", headers: Any = None, **properties: Any) -> None:
        message = Message(body, application_headers=headers, **properties)
        self.channel.basic_publish(message, exchange=exchange, routing_key=key)

    def get(self, queue: str) -> Any:
        """Wait for a message in `queue`, and return it without acknowledging it."""
        return eventually(lambda: self.channel.basic_get(queue), f"{queue} has a message")

    def take(self, queue: str) -> Any:
        """Wait for a message in `queue`, acknowledge it, and return it."""
        message = self.get(queue)
        self.channel.basic_ack(message.delivery_tag)
        return message

    def reject(self, queue: str, *, requeue: bool = False) -> Any:
        message = self.get(queue)
        self.channel.basic_reject(message.delivery_tag, requeue=requeue)
        return message

    def count(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).message_count

    def wait_for(self, count: int, queue: str = "") -> None:
        """Wait until a queue, by default `dlq`, has this many messages."""
        eventually(lambda: self.count(queue or self.dlq) == count, f"the queue has {count} messages")

    def close(self) -> None:
        for queue in self._queues:
            self.channel.queue_delete(queue)
        self.connection.release()
