"""Import RabbitMQ dead-letter queues, and redeliver their messages to the queues where they failed."""

import os
from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from ssl import CERT_REQUIRED
from typing import Any
from urllib.parse import urlsplit

from amqp import Message
from amqp.exceptions import AccessRefused, AMQPError, ChannelError, MessageNacked, NotAllowed, NotFound
from amqp.method_framing import frame_handler
from amqp.serialization import dumps
from kombu.connection import Connection

from deadletters.connectors.base import TOKEN_HEADER, Batch, Connector, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.options import check_queue_options
from deadletters.connectors.rabbitmq_headers import diagnose, get_message_type, remove_failure_headers
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal
from queues.transports.kombu import create_connection, disconnect, open_channel

BATCH_SIZE = 500
BATCH_BYTES = 8 * 1024 * 1024
IDLE_SECONDS = 2
"""How long to wait for messages that were counted. Another consumer may have taken them."""

UNREADABLE_HEADER = "deadletters-unreadable-properties"
"""Holds the encoded properties and headers of a message if the client library cannot decode them."""

# The broker rejects another user's user_id, and an old expiration would discard the message again.
_REDELIVERED_PROPERTIES = (
    *("content_type", "content_encoding", "priority", "correlation_id", "reply_to", "message_id", "timestamp"),
    *("type", "app_id"),
)
_ROUTING_HEADERS = ("CC", "BCC")
"""RabbitMQ would also deliver the message to the queues that these headers name."""
_ID_HEADERS = ("ce-id", "NServiceBus.MessageId")


class RabbitMQConnector(Connector):
    """Consumes dead-letter queues, classic or quorum. It never declares a queue.

    Args:
        url: An `amqp://` or `amqps://` URL, including the virtual host.
        queues: The dead-letter queues to import.
        destinations: The queue to redeliver to, by dead-letter queue. By default it is read from each message.
        ssl: TLS options for py-amqp, such as `ca_certs`, `certfile` and `keyfile`.
    """

    label = "RabbitMQ"

    def __init__(
        self,
        name: str,
        *,
        url: str,
        queues: Sequence[str],
        destinations: Mapping[str, str] | None = None,
        ssl: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(name)
        if not isinstance(url, str) or urlsplit(url).scheme not in ("amqp", "amqps"):
            raise ValueError("url must start with amqp:// or amqps://.")
        check_queue_options(queues, destinations)
        self.url, self.queues, self.destinations, self.ssl = url, queues, destinations or {}, ssl or {}
        # Keyed by process id, because a forked child must not use its parent's sockets.
        self._idle_channels: defaultdict[int, deque[tuple[Connection, Any]]] = defaultdict(deque)

    def count_pending(self, cursor: Any) -> int:  # noqa: ARG002
        with self._connect() as connection:
            return sum(_count_messages(connection, queue) for queue in self.queues)

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:  # noqa: ARG002
        errors = []
        with self._connect() as connection:
            for queue in self.queues:
                try:
                    count = _count_messages(connection, queue)
                except ConnectorError as error:  # One missing queue must not stop the import of the others.
                    errors.append(str(error))
                    continue
                if count:
                    yield from self._consume(connection, queue, count)
        if errors:
            raise ConnectorError(" ".join(errors))

    def _consume(self, connection: Connection, queue: str, remaining: int) -> Iterator[Batch]:
        """Yield the messages that are in the queue now. Later ones wait for the next import."""
        received: deque[Message] = deque()
        channel = connection.channel()
        channel.auto_decode = False  # Keep the bytes, whichever encoding the sender declares.
        channel.basic_qos(0, min(remaining, 2 * BATCH_SIZE), False)
        channel.basic_consume(queue, callback=received.append)
        while remaining:
            messages: list[Message] = []
            size = 0
            try:
                while remaining and len(messages) < BATCH_SIZE and size < BATCH_BYTES:
                    while not received:
                        connection.drain_events(timeout=IDLE_SECONDS)
                    messages.append(received.popleft())
                    size += len(messages[-1].body)
                    remaining -= 1
            except TimeoutError:
                remaining = 0
            if messages:
                yield Batch(
                    messages=[self._convert(queue, message) for message in messages],
                    acknowledge=partial(channel.basic_ack, messages[-1].delivery_tag, multiple=True),
                )
        channel.close()

    def _convert(self, queue: str, message: Message) -> ImportedMessage:
        properties = dict(message.properties)
        headers = properties.pop("application_headers", None) or {}
        diagnosis = diagnose(headers, queue)
        destination = self.destinations.get(queue) or diagnosis.queue
        reason = "Its headers do not name the queue where it failed, and no destination is configured for its queue."
        if UNREADABLE_HEADER in headers:
            destination, reason = "", "Its AMQP properties could not be decoded."
        message_id = properties.get("message_id")
        return ImportedMessage(
            body=message.body.encode() if isinstance(message.body, str) else bytes(message.body),
            type=get_message_type(headers) or properties.get("type") or destination or queue,
            destination=destination or None,
            unrecoverable_reason="" if destination else reason,
            # An exchange can route copies of one message to several queues, and each copy can fail.
            identity=f"{destination or queue}/{message_id}" if message_id else None,
            token=headers.get(TOKEN_HEADER),
            failure_id=f"{diagnosis.failed_at} {diagnosis.attempts}",
            is_first_fetch=not message.delivery_info["redelivered"],
            headers=headers,
            properties=properties,
            failure=diagnosis.failure,
            reason=diagnosis.reason,
            failed_at=diagnosis.failed_at,
            attempts=diagnosis.attempts,
            imported_from=queue,
        )

    def redeliver(self, message: Redelivery) -> None:
        headers = remove_failure_headers(message.headers) | {TOKEN_HEADER: message.token}
        for name in _ROUTING_HEADERS:
            headers.pop(name, None)
        properties = {name: value for name, value in message.properties.items() if name in _REDELIVERED_PROPERTIES}
        if message.is_edited:
            properties["message_id"] = str(message.id)
            headers |= {name: str(message.id) for name in _ID_HEADERS if name in headers}

        connection, channel = self._get_publishing_channel()
        returned: list[object] = []
        channel.events["basic_return"] = {lambda *reply: returned.append(reply)}
        timeout = conf().transport_timeout_seconds
        try:
            # The original exchange could also route a copy to queues whose consumers have already succeeded.
            channel.basic_publish(
                Message(message.body, application_headers=headers, delivery_mode=2, **properties),
                exchange="",
                routing_key=message.destination,
                mandatory=True,
                timeout=timeout,
            )
        except BaseException as error:
            disconnect(connection)  # A late confirmation would be mistaken for that of the next message.
            if isinstance(error, MessageNacked):
                raise NotReady(f'RabbitMQ is not accepting messages for "{message.destination}".') from error
            if isinstance(error, OSError | AMQPError) and not isinstance(error, ChannelError):
                raise PublishUnconfirmed(f"RabbitMQ did not confirm the message: {error}") from error
            raise
        self._idle_channels[os.getpid()].append((connection, channel))
        if returned:
            raise Terminal(f'There is no queue "{message.destination}" on RabbitMQ.')

    def close(self) -> None:
        for connection, _channel in self._idle_channels.pop(os.getpid(), ()):
            disconnect(connection)

    def _get_publishing_channel(self) -> tuple[Connection, Any]:
        """Return a channel that has just completed a round trip, so that a failure here means nothing was sent."""
        with suppress(IndexError):
            connection, channel = self._idle_channels[os.getpid()].pop()
            try:
                channel.basic_qos(0, 0, False)  # AMQP has no ping. This request changes nothing.
                return connection, channel
            except (OSError, AMQPError):
                disconnect(connection)
        connection = self._create_connection()
        try:
            return connection, open_channel(connection)
        except (OSError, AMQPError) as error:
            disconnect(connection)
            raise NotReady(self._describe_error(error)) from error

    @contextmanager
    def _connect(self) -> Iterator[Connection]:
        connection = self._create_connection()
        try:
            open_channel(connection)
            yield connection
        except (OSError, AMQPError) as error:
            disconnect(connection)
            raise ConnectorError(self._describe_error(error)) from error
        finally:
            try:
                connection.release()  # A clean shutdown makes the broker process pending acknowledgements.
            except (OSError, AMQPError):
                disconnect(connection)

    def _create_connection(self) -> Connection:
        connection = create_connection(self.url)
        connection.transport_options = {**(connection.transport_options or {}), "frame_handler": _create_frame_handler}
        if urlsplit(self.url).scheme == "amqps":
            # kombu does not verify the server's certificate by default.
            connection.ssl = {"cert_reqs": CERT_REQUIRED, "server_hostname": connection.hostname, **self.ssl}
        return connection

    def _describe_error(self, error: Exception) -> str:
        address = urlsplit(self.url).netloc.rpartition("@")[2]
        if isinstance(error, AccessRefused | NotAllowed):
            return f"RabbitMQ at {address} denied access. Check the user, password and virtual host. ({error})"
        return f"The connection to RabbitMQ at {address} failed: {error}"


def _count_messages(connection: Connection, queue: str) -> int:
    channel = connection.channel()  # A failed declaration closes its channel.
    try:
        count: int = channel.queue_declare(queue, passive=True).message_count
    except NotFound as error:
        raise ConnectorError(f'The queue "{queue}" does not exist or is unavailable.') from error
    channel.close()
    return count


def _create_frame_handler(connection: Any, callback: Any) -> Callable[[Any], Any]:
    """Return py-amqp's frame handler, changed to keep undecodable properties as bytes.

    Otherwise one message with, for example, a timestamp header in milliseconds would block its queue for ever.
    """
    handle_frame = frame_handler(connection, callback)

    def handle_or_replace(frame: tuple[int, int, bytes]) -> Any:
        frame_type, channel, payload = frame
        try:
            return handle_frame(frame)
        except Exception:
            if frame_type != 2:
                raise
            # AMQP 0-9-1, 4.2.6.1: a content header has 12 fixed bytes, then flags. Flag 0x2000 is the header table.
            properties = dumps("BF", [0x2000, {UNREADABLE_HEADER: payload[12:]}])
            return handle_frame((frame_type, channel, payload[:12] + properties))

    return handle_or_replace
