"""A connection to RabbitMQ that looks up queues, and takes messages from them without acknowledging them."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any
from urllib.parse import urlsplit

from amqp.exceptions import AccessRefused, AMQPError, NotAllowed, NotFound, ResourceLocked
from django.utils.functional import cached_property

from deadletters.common.publisher import MAX_NAME_BYTES, create_connection, disconnect, open_channel
from deadletters.contrib.rabbitmq import wire
from queues.conf import conf

GET_TIMEOUT_SECONDS = 60
"""Generous, because the broker can be slow to read a large message, and a timeout counts towards the delivery limit."""
RISKY_DELIVERY_COUNTS = range(10, 20)
"""Delivery counts close to RabbitMQ's default limit of 20. A higher count shows that the queue lacks that limit."""
QUEUE_CACHE_SECONDS = 5
MAX_LOOKUP_BYTES = 200
"""The longest non-ASCII queue name, including the virtual host, that is safe to look up.

RabbitMQ truncates an error message that quotes a longer name, and fails if the cut is inside a multi-byte character.
"""

REQUEUED_HEADER = "deadletters-requeued"
"""Preserves [exchange, routing key] when an import republishes a message to the end of its dead-letter queue."""


@dataclass(frozen=True, kw_only=True)
class Delivery:
    """A message that was taken from a dead-letter queue and is not acknowledged yet.

    Attributes:
        tag: The delivery tag with which the message is acknowledged.
        is_repeat: True if the message was delivered before, normally to an earlier import. Every type of queue reports
            this. It is also True for a requeued copy (see `REQUEUED_HEADER`).
        delivery_count: How often the message was returned unacknowledged. Only a quorum queue counts this, and a
            requeued copy starts at zero.

    On RabbitMQ 4, `is_repeat` and `delivery_count` also reflect deliveries from the quorum queue where the message
    failed.
    """

    queue: str
    tag: int
    body: bytes
    headers: dict[str, Any]
    properties: dict[str, Any]
    size: int
    exchange: str
    routing_key: str
    is_repeat: bool
    delivery_count: int

    @cached_property
    def checksum(self) -> str:
        return sha256(self.queue.encode() + self.body).hexdigest()[:16]


class LookupRefused(AMQPError):  # type: ignore[misc]  # py-amqp is untyped.
    """The user may not look up a queue's name, so it is unknown whether that queue exists."""


class Session:
    """A broker connection, used by one thread at a time."""

    def __init__(self, url: str, ssl: Mapping[str, Any], timeout: float | None = None) -> None:
        self.connection = connection = create_connection(url, timeout or conf().transport_timeout_seconds, ssl=ssl)
        framing = {"frame_handler": wire.create_frame_handler, "frame_writer": wire.create_frame_writer}
        connection.transport_options = {**(connection.transport_options or {}), **framing}
        try:
            self.channel = open_channel(connection)
            # `inspect` needs its own channel. Looking up a missing queue closes the channel, which would return the
            # messages that were taken on it.
            self._declarations = connection.channel()
        except BaseException:
            disconnect(connection)
            raise
        self._consumers: dict[str, int | None] = {}
        self._cached_at = time.monotonic()

    def ping(self) -> None:
        self.channel.basic_qos(0, 0, False)  # AMQP has no ping. This request changes nothing.

    def inspect(self, queue: str) -> Any:
        """Return the `message_count` and `consumer_count` of a queue.

        Since RabbitMQ 4.2.6, a passive declaration needs a permission for the name, even if no queue has it. See the
        release notes of 4.2.6 and 4.2.7, and `queue.declare` in `rabbit_channel.erl`.
        """
        try:
            return self._declarations.queue_declare(queue, passive=True)
        except AccessRefused as error:
            raise LookupRefused(
                f'RabbitMQ refused to look up the name "{queue}". Give the user the write permission for ".*", or on '
                f"RabbitMQ 4.2.6 and 4.3.0 the configure permission. ({error})"
            ) from error

    def wait_for_consumers(self, queue: str, count: int, seconds: float) -> Any:
        """Wait up to `seconds` for a queue to have at most `count` consumers. Return the last result of `inspect`.

        A quorum queue counts each unacknowledged message from `take` as a consumer. A falling count therefore shows
        that the queue has processed the acknowledgements, or has taken the messages back.
        """
        deadline = time.monotonic() + seconds
        while (state := self.inspect(queue)).consumer_count > count and time.monotonic() < deadline:
            time.sleep(0.01)
        return state

    def count_consumers(self, queue: str) -> int | None:
        """Return a queue's number of consumers, or None if the queue certainly does not exist.

        Return 0 if the queue is unavailable or exclusive, or its name is unsafe to look up. Results are cached for up
        to `QUEUE_CACHE_SECONDS`.

        Raises:
            LookupRefused: The user lacks a permission.
        """
        if not queue or len(queue.encode()) > MAX_NAME_BYTES:
            return None
        # The name can come from a message header, so it is untrusted. RabbitMQ closes the connection on a lookup of a
        # long non-ASCII name or of a direct reply-to name.
        quoted = f"{queue}{self.connection.virtual_host}"
        is_too_long = len(quoted.encode()) > MAX_LOOKUP_BYTES and not quoted.isascii()
        if is_too_long or queue.replace("\n", "").replace("\r", "").startswith("amq.rabbitmq.reply-to"):
            return 0
        if time.monotonic() > self._cached_at + QUEUE_CACHE_SECONDS:
            self._consumers = {}
            self._cached_at = time.monotonic()
        if queue not in self._consumers:
            try:
                self._consumers[queue] = self.inspect(queue).consumer_count
            except NotFound as error:
                # RabbitMQ also replies 404 for a queue whose node is down (`absent` in `rabbit_amqqueue.erl`).
                self._consumers[queue] = None if "no queue" in str(error) else 0
            except ResourceLocked:
                self._consumers[queue] = 0
        return self._consumers[queue]

    def find_usable_keys(self, keys: Sequence[str], destination: str) -> list[str]:
        """Return the routing `keys`, with `destination` in place of each key that is unsafe to publish with.

        A key is unsafe if it is too long, or if a queue may have that name. The default exchange would deliver a copy
        of the message to that queue.
        """

        def is_safe(key: str) -> bool:
            return len(key.encode()) <= MAX_NAME_BYTES and self.count_consumers(key) is None

        return [key if key != destination and is_safe(key) else destination for key in keys]

    def take(self, queue: str) -> Delivery | None:
        """Get the next message of a queue without acknowledging it. Return None if the queue is empty."""
        self.channel.connection.sock.settimeout(GET_TIMEOUT_SECONDS)
        message = self.channel.basic_get(queue)
        if message is None:
            return None
        info = message.delivery_info
        encoded = message.properties["encoded"]
        body = bytes(message.body or b"")
        headers, properties = wire.decode_properties(encoded)
        count = headers.get("x-delivery-count")
        if headers.get(wire.UNREADABLE_HEADER) == encoded:
            # The properties could not be decoded, so the delivery count is unknown. Assume a risky count. If the
            # message is a redelivery, the import then replaces it with a copy whose properties can be read.
            count = RISKY_DELIVERY_COUNTS.start
            properties = {"delivery_mode": 2}  # Persistent
        # A requeued copy carries the exchange and routing key of the message that it replaced.
        match headers.pop(REQUEUED_HEADER, None):
            case [str(exchange), str(routing_key)]:
                is_repeat = True
            case _:
                exchange, routing_key, is_repeat = info["exchange"], info["routing_key"], info["redelivered"]
        return Delivery(
            queue=queue,
            tag=info["delivery_tag"],
            body=body,
            headers=headers,
            properties=properties,
            size=len(body) + len(encoded),
            exchange=exchange,
            routing_key=routing_key,
            is_repeat=is_repeat,
            delivery_count=count if info["redelivered"] and isinstance(count, int) else 0,
        )

    def close(self) -> None:
        try:
            self.connection.release()  # A clean shutdown makes the broker process pending acknowledgements.
        except OSError, AMQPError:
            disconnect(self.connection)


def connect(url: str, ssl: Mapping[str, Any], error_class: type[Exception]) -> Session:
    try:
        return Session(url, ssl)
    except (OSError, AMQPError) as error:
        raise error_class(describe_error(url, error)) from error


def describe_error(url: str, error: Exception) -> str:
    if isinstance(error, LookupRefused):
        return str(error)
    address = urlsplit(url).netloc.rpartition("@")[2]
    if isinstance(error, AccessRefused | NotAllowed):
        return f"RabbitMQ at {address} denied access. Check the user, password and virtual host. ({error})"
    return f"The connection to RabbitMQ at {address} failed: {error}"
