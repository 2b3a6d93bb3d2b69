"""Publish to RabbitMQ, Redis and Valkey through kombu.

Publishing has two steps, so that a failure shows whether the broker may have the message:

1. Check the connection with a round trip. A failure raises `NotReady`, because nothing has been sent.
2. Send the message once and wait for the reply. A missing reply raises `PublishUnconfirmed`.
"""

import os
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, ClassVar

from amqp.exceptions import ChannelError, MessageNacked
from celery import current_app
from kombu.connection import Connection
from kombu.entity import PERSISTENT_DELIVERY_MODE, Exchange
from redis.exceptions import BusyLoadingError, OutOfMemoryError, ReadOnlyError

from queues.conf import conf
from queues.core.exceptions import DestinationMissing, NotReady, PublishUnconfirmed, Unpublishable
from queues.core.failures.classifiers import is_unavailable
from queues.transports import cloudevents
from queues.transports.base import OutgoingMessage

# AMQP 0-9-1 encodes names as short strings, and all headers must fit in one frame (128 KiB by default).
MAX_NAME_BYTES = 255
MAX_HEADERS_BYTES = 100_000

TEMPORARY_REJECTIONS = (MessageNacked, OutOfMemoryError, ReadOnlyError, BusyLoadingError)
"""Replies of a broker that is full, read-only or still starting, and has not stored the message."""

_idle_publishers: dict[tuple[int, Hashable], deque["Publisher"]] = {}
"""Connection pools by process id and broker. A forked child must neither use nor close its parent's sockets."""


class KombuTransport:
    """Publishes to an existing queue on a broker.

    Args:
        url: The broker URL. Defaults to Celery's broker.
        queue: The queue name. Defaults to the message's destination.
    """

    atomic: ClassVar[bool] = False

    def __init__(self, *, url: str = "", queue: str = "") -> None:
        self.url = url
        self.queue = queue

    def publish(self, message: OutgoingMessage) -> None:
        """Send the message once and wait for the broker's confirmation.

        Raises:
            NotReady: The broker is unreachable, full or read-only.
            PublishUnconfirmed: The connection failed or timed out after sending began.
            DestinationMissing: The queue does not exist.
            Unpublishable: The message exceeds a limit of the protocol.
        """
        url, queue = self.url or default_url(), self.queue or message.destination or ""
        properties = {
            "content_type": cloudevents.CONTENT_TYPE,
            "content_encoding": "utf-8",
            "delivery_mode": PERSISTENT_DELIVERY_MODE,
            "priority": 0,
            "message_id": str(message.message_id),
        }
        with borrow_publisher(url, partial(create_connection, url)) as publisher:
            publisher.send(
                cloudevents.get_body(message),
                # The default exchange routes to exactly one queue, so a rejection means that no copy was stored.
                exchange=Exchange(""),
                routing_key=queue,
                headers=cloudevents.build_headers(message),
                properties=properties,
                must_be_declared=True,
            )


@contextmanager
def borrow_publisher(key: Hashable, connect: Callable[[], Connection]) -> Iterator["Publisher"]:
    """Lend an idle publisher with the given key. A new one gets its unopened connection from `connect`."""
    pool = _idle_publishers.setdefault((os.getpid(), key), deque())
    try:
        publisher = pool.pop()
    except IndexError:
        publisher = Publisher(connect)
    try:
        yield publisher
    except BaseException:
        # On a reused connection, a late confirmation would be mistaken for that of the next message.
        publisher.close()
        raise
    pool.append(publisher)


class Publisher:
    """A lazily opened broker connection, used by one thread at a time."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self._connect = connect
        self.connection = connect()
        self._is_amqp = self.connection.transport.driver_type == "amqp"
        self._channel: Any = None
        self._was_returned = False

    def send(
        self,
        body: bytes,
        *,
        exchange: Exchange,
        routing_key: str,
        headers: dict[str, Any],
        properties: Mapping[str, Any],
        must_be_declared: bool = False,
    ) -> None:
        """Send exactly these headers and properties. See `KombuTransport.publish` for the exceptions.

        With `must_be_declared`, Redis also counts a queue as missing unless `is_declared` finds it.
        """
        if self._is_amqp:
            _check_amqp_limits(routing_key, headers)
        if not self._prepare(routing_key) and must_be_declared:
            raise DestinationMissing(routing_key)  # Redis would create a list that nothing consumes.
        if exchange.name and not self._is_amqp:  # The client routes the message, so it must know the type.
            self._channel.exchange_declare(exchange.name, exchange.type)
        self._was_returned = False
        others = dict(properties)
        named = [others.pop(name, None) for name in ("priority", "content_type", "content_encoding")]
        try:
            self._channel.basic_publish(
                self._channel.prepare_message(body, *named, headers, others),
                exchange=exchange.name,
                routing_key=routing_key,
                mandatory=True,
                timeout=conf().transport_timeout_seconds,  # Also limits the wait for the confirmation.
            )
        except TEMPORARY_REJECTIONS as exc:
            raise NotReady(f"The broker is not accepting messages: {str(exc) or type(exc).__name__}") from exc
        except ChannelError:
            raise  # The broker rejected this particular message, for example because of its size.
        except Exception as exc:
            if is_unavailable(exc) or isinstance(exc, self.connection.connection_errors):
                raise PublishUnconfirmed(f"The broker did not confirm the message: {exc}") from exc
            raise
        if self._was_returned:
            raise DestinationMissing(routing_key)

    def close(self) -> None:
        self._channel = None
        disconnect(self.connection)

    def _prepare(self, queue: str) -> bool:
        """Verify the connection with a round trip, and replace it once if it went stale while idle.

        Returns False if the round trip showed that the queue is not declared.
        """
        is_reused = self._channel is not None
        try:
            if not is_reused:
                self._channel = open_channel(self.connection)
                if self._is_amqp:
                    self._channel.events["basic_return"].add(self._on_return)
            if not self._is_amqp:
                return is_declared(self._channel, queue)
            self._channel.basic_qos(0, 0, False)  # AMQP has no ping. This request changes nothing.
        except Exception as exc:
            if not is_reused:
                raise NotReady(f"The broker cannot be reached: {exc}") from exc
            self.close()
            self.connection = self._connect()
            return self._prepare(queue)
        return True

    def _on_return(self, *_: Any) -> None:
        """Record that the queue is missing: an AMQP broker returns an unroutable message, then confirms it."""
        self._was_returned = True


def _check_amqp_limits(queue: str, headers: dict[str, Any]) -> None:
    """Reject a message that would make the broker close the connection, which would look like an outage."""
    for name in (queue, *headers):
        if len(name.encode()) > MAX_NAME_BYTES:
            raise Unpublishable(f'The name "{name[:50]}…" exceeds the AMQP limit of {MAX_NAME_BYTES} bytes.')
    size = sum(len(name.encode()) + len(str(value).encode()) for name, value in headers.items())
    if size > MAX_HEADERS_BYTES:
        raise Unpublishable(f"The headers have {size:,} bytes; the limit for AMQP is {MAX_HEADERS_BYTES:,}.")


def default_url() -> str:
    """Return the URL of Celery's broker, including the password."""
    return str(current_app.connection_for_write().as_uri(include_password=True))


def create_connection(url: str, *, heartbeat_seconds: int = 0) -> Connection:
    """Return an unopened connection whose operations time out after TRANSPORT_TIMEOUT_SECONDS."""
    timeout = conf().transport_timeout_seconds
    connection = Connection(url, connect_timeout=timeout, heartbeat=heartbeat_seconds)
    if connection.transport.driver_type == "amqp":
        connection.transport_options = {"confirm_publish": True, "read_timeout": timeout, "write_timeout": timeout}
    elif connection.transport.driver_type == "redis":
        connection.transport_options = {
            "socket_timeout": timeout,
            "socket_connect_timeout": timeout,
            "socket_keepalive": True,
            "retry_on_timeout": False,
        }
    return connection


def open_channel(connection: Connection) -> Any:
    """Connect and return a channel. Each failover host is tried once, without kombu's default pause."""
    connection.ensure_connection(
        max_retries=max(len(connection.alt) - 1, 0), interval_start=0, interval_step=0, reraise_as_library_errors=False
    )
    return connection.channel()


def is_declared(channel: Any, queue: str) -> bool:
    """Return True if the queue was declared on a broker that does not speak AMQP.

    Redis deletes empty lists, so the only lasting trace of a queue is its binding to the exchange of the same name.
    """
    try:
        return any(bound_queue == queue for _key, _pattern, bound_queue in channel.get_table(queue))
    except KeyError:
        return False


def disconnect(connection: Connection) -> None:
    """Close a connection without waiting for the broker, which may be unreachable."""
    with suppress(*connection.connection_errors):
        if connection.transport.driver_type == "amqp":
            connection.collect()
        else:
            connection.release()  # Here collect() would change the process-wide default socket timeout.


def close_all() -> None:
    """Close this process's idle broker connections. The next publish reconnects."""
    for (process_id, _key), pool in _idle_publishers.copy().items():
        if process_id == os.getpid():
            with suppress(IndexError):  # Another thread may take the last publisher.
                while pool:
                    pool.pop().close()
