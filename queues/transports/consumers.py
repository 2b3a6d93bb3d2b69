"""Read messages from a queue on RabbitMQ, Redis or Valkey.

`open_consumer` returns the `Consumer` for the broker. A message stays on the broker until it is acknowledged, so a
crash between fetching and storing it loses nothing.

A batch is limited by count (`tuning.RECEIVE_BATCH`) and by size (`tuning.CLAIM_BYTES`).
"""

import base64
import json
from collections.abc import Sequence
from contextlib import suppress
from ssl import SSLCertVerificationError
from typing import Any, Protocol

from amqp.exceptions import AMQPNotImplementedError, ChannelError, NotAllowed, NotFound
from celery import current_app
from kombu.connection import Connection
from kombu.entity import Exchange, Queue
from kombu.messaging import Consumer as KombuConsumer
from redis import Redis
from redis.exceptions import AuthenticationError, NoPermissionError

from deadletters.common.connections import HEARTBEAT_SECONDS
from deadletters.common.publisher import create_connection, disconnect, is_declared, open_channel
from queues.conf import conf
from queues.core import tuning
from queues.core.exceptions import ConsumerRejected, DestinationMissing, NotReady
from queues.transports.incoming import IncomingMessage

BATCH_GAP_SECONDS = 0.02
"""A batch ends when no further message arrives within this time."""

_CONFIGURATION_ERRORS = (
    ChannelError,
    NotAllowed,
    AMQPNotImplementedError,
    AuthenticationError,
    NoPermissionError,
    SSLCertVerificationError,
)


class Consumer(Protocol):
    """The interface for reading batches of messages from one broker queue, and acknowledging them."""

    def fetch(self, *, wait: float) -> list[IncomingMessage]:
        """Return the next batch, oldest first, or an empty list if nothing arrives within `wait` seconds."""
        ...

    def acknowledge(self, batch: Sequence[IncomingMessage]) -> None:
        """Remove a fetched batch from the broker."""

    def is_empty(self) -> bool:
        """Return True if no message is waiting in the queue."""
        ...

    def close(self) -> None:
        """Disconnect. Unacknowledged messages are delivered again."""


def open_consumer(url: str, queue: str, *, declare: bool = False) -> Consumer:
    """Connect to a broker and return a consumer for one of its queues.

    Args:
        url: The broker URL, or "" for Celery's broker.
        queue: The name of the queue.
        declare: If the queue does not exist, create it and bind it to an exchange with the same name.

    Raises:
        DestinationMissing: The queue does not exist and `declare` is False.
        ConsumerRejected: The credentials, permissions or virtual host are wrong, so retrying cannot help.
        NotReady: The queue is unavailable for now, for example because its RabbitMQ node is down.
    """
    timeout = conf().transport_timeout_seconds
    connection = create_connection(url or current_app, timeout, heartbeat_seconds=HEARTBEAT_SECONDS)
    driver = connection.transport.driver_type
    try:
        channel = open_channel(connection)
        exists = _queue_exists(connection, queue)
        if not exists and not declare:
            raise DestinationMissing(queue)
        # Do not declare an existing AMQP queue again: the broker refuses if its arguments (queue type, TTL) differ. On
        # Redis, always declare. Redis deletes empty lists, and the declaration records that the queue exists.
        if not exists or driver != "amqp":
            Queue(queue, Exchange(queue), routing_key=queue, durable=True).declare(channel=channel)
        consumer_class = RedisConsumer if driver == "redis" else AmqpConsumer
        return consumer_class(connection, channel, queue)
    except BaseException as exc:
        disconnect(connection)
        if isinstance(exc, _CONFIGURATION_ERRORS):
            raise ConsumerRejected(f'Cannot consume the queue "{queue}": {exc}') from exc
        raise


def _queue_exists(connection: Connection, queue: str) -> bool:
    # A passive declaration only checks for the queue. It closes its channel if it fails, so use a separate channel.
    channel = connection.channel()
    try:
        channel.queue_declare(queue, passive=True)
    except NotFound as exc:
        # RabbitMQ also replies 404 while the cluster node that hosts an existing queue is down.
        if "no queue" not in str(exc):
            raise NotReady(str(exc)) from exc
        return False
    except ChannelError:
        if connection.transport.driver_type == "amqp":
            raise
        return is_declared(channel, queue)  # Redis has no list for an empty queue, so look for its declaration.
    return True


class AmqpConsumer:
    """Consumes from RabbitMQ, or from kombu's in-memory emulation of AMQP. Prefetches at most one batch."""

    def __init__(self, connection: Connection, channel: Any, queue: str) -> None:
        self._connection = connection
        self._channel = channel
        self._queue = queue
        self._buffer: list[IncomingMessage] = []
        channel.auto_decode = False  # Keep the original bytes, whichever encoding the sender declares.
        channel.basic_qos(0, tuning.RECEIVE_BATCH, False)  # Limit unacknowledged messages by count, not by size.
        KombuConsumer(channel, [Queue(queue)], on_message=self._on_message, auto_declare=False).consume()

    def fetch(self, *, wait: float) -> list[IncomingMessage]:
        self._connection.heartbeat_check()
        with suppress(TimeoutError):
            while not self._is_buffer_full():
                timeout = BATCH_GAP_SECONDS if self._buffer else wait
                self._connection.drain_events(timeout=timeout)
        batch, self._buffer = self._buffer, []
        return batch

    def acknowledge(self, batch: Sequence[IncomingMessage]) -> None:
        for message in batch:
            self._channel.basic_ack(message.tag)

    def is_empty(self) -> bool:
        waiting = self._channel.queue_declare(self._queue, passive=True).message_count
        # Check the buffer last: messages that were in transit arrive there before the broker's reply does.
        return not waiting and not self._buffer

    def close(self) -> None:
        try:
            self._connection.release()  # A clean shutdown makes the broker process pending acknowledgements.
        except Exception:
            disconnect(self._connection)

    def _is_buffer_full(self) -> bool:
        size = sum(len(message.body) for message in self._buffer)
        return len(self._buffer) >= tuning.RECEIVE_BATCH or size >= tuning.CLAIM_BYTES

    def _on_message(self, message: Any) -> None:
        self._buffer.append(
            IncomingMessage(
                body=message.body.encode() if isinstance(message.body, str) else bytes(message.body),
                headers=message.headers or {},
                content_type=str(message.content_type or ""),
                content_encoding=str(message.content_encoding or ""),
                message_id=message.properties.get("message_id"),
                message_type=message.properties.get("type"),
                tag=message.delivery_tag,
            )
        )


# Returns the oldest items of the list KEYS[1] without removing them: up to ARGV[1] items and ARGV[2] bytes.
# The first item is returned whatever its size.
_PEEK_SCRIPT = """
local items, size = {}, 0
for i = 1, tonumber(ARGV[1]) do
  local item = redis.call('LINDEX', KEYS[1], -i)
  if not item then break end
  size = size + #item
  if i > 1 and size > tonumber(ARGV[2]) then break end
  items[i] = item
end
return items
"""


class RedisConsumer:
    """Consumes the Redis or Valkey lists that kombu writes, one list per priority.

    kombu's consumer pops a message before recording it as unacknowledged, so a crash in between loses the message.
    This consumer leaves it in the list instead. Two receivers may then read it, and the inbox deduplicates it by id.
    """

    def __init__(self, connection: Connection, channel: Any, queue: str) -> None:
        self._connection = connection
        # kombu's client adds `global_keyprefix` only to the commands that kombu uses, which exclude LREM and BLMOVE.
        self._client: Any = Redis(connection_pool=channel.client.connection_pool)
        key = f"{channel.global_keyprefix}{queue}"
        self._keys = [f"{key}{channel.sep}{priority}" if priority else key for priority in channel.priority_steps]
        self._peek_script = self._client.register_script(_PEEK_SCRIPT)

    def fetch(self, *, wait: float) -> list[IncomingMessage]:
        batch = self._peek()
        if not batch and wait > 0:
            # Wait for a message without removing it. BLMOVE blocks until the list has an item, and moving that item
            # from the right end to the right end of the same list changes nothing. The wait must end before
            # the socket's timeout does, so it is limited to half of that timeout. Only the first priority list is
            # watched. A message in another list is found after the wait.
            timeout = min(wait, conf().transport_timeout_seconds / 2)
            self._client.blmove(self._keys[0], self._keys[0], timeout, "RIGHT", "RIGHT")
            batch = self._peek()
        return batch

    def acknowledge(self, batch: Sequence[IncomingMessage]) -> None:
        with self._client.pipeline(transaction=False) as pipeline:
            for message in batch:
                key, item = message.tag
                pipeline.lrem(key, -1, item)  # -1 removes one match, searching from the oldest end of the list.
            pipeline.execute()

    def is_empty(self) -> bool:
        return not any(self._client.llen(key) for key in self._keys)

    def close(self) -> None:
        disconnect(self._connection)

    def _peek(self) -> list[IncomingMessage]:
        """Return the oldest messages of the first priority list that has any, without removing them."""
        for key in self._keys:
            if items := self._peek_script(keys=[key], args=[tuning.RECEIVE_BATCH, tuning.CLAIM_BYTES]):
                return [_parse_list_item(key, item) for item in items]
        return []


def _parse_list_item(key: str, item: bytes) -> IncomingMessage:
    """Unwrap kombu's JSON envelope. An item in any other format is treated as a body without headers."""
    try:
        envelope = json.loads(item)
        body, properties = envelope["body"], envelope["properties"]
        is_base64 = properties.get("body_encoding") == "base64"
        return IncomingMessage(
            body=base64.b64decode(body, validate=True) if is_base64 else body.encode(),
            headers=dict(envelope.get("headers") or {}),
            content_type=str(envelope.get("content-type") or ""),
            content_encoding=str(envelope.get("content-encoding") or ""),
            message_id=properties.get("message_id"),
            message_type=properties.get("type"),
            delivery_id=properties.get("delivery_tag"),
            tag=(key, item),
        )
    except ValueError, RecursionError, LookupError, TypeError, AttributeError:
        return IncomingMessage(body=item, tag=(key, item))
