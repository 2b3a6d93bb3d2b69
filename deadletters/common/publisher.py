"""Connect and publish to a broker through kombu.

Publishing has two steps, so that a failure shows whether the broker may have the message:

1. Check the connection with a round trip. A failure raises `NotReady`, because nothing has been sent.
2. Send the message once and wait for the reply. A missing reply raises `PublishUnconfirmed`.
"""

import re
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from ssl import CERT_REQUIRED
from typing import Any

from amqp.exceptions import ChannelError
from celery import Celery
from kombu.connection import Connection
from kombu.entity import Exchange

from deadletters.common.connections import get_broker_timeouts
from deadletters.common.exceptions import (
    DestinationMissing,
    MessageTooLarge,
    NotReady,
    PublishUnconfirmed,
    Unpublishable,
)

# AMQP 0-9-1 encodes names as short strings, and all headers must fit in one frame (128 KiB by default).
MAX_NAME_BYTES = 255
MAX_HEADERS_BYTES = 100_000

_TEMPORARY_REJECTIONS = {"MessageNacked", "OutOfMemoryError", "ReadOnlyError", "BusyLoadingError"}
"""The exceptions for a broker that is full, read-only or still starting.

They are matched by class name, because the redis package may not be installed.
"""

_SIZE_REJECTION = re.compile(r"message size \d+ is larger than|Protocol error: invalid bulk length")
"""The replies of RabbitMQ and Redis to an oversized message. Neither has an error code for it."""


class Publisher:
    """Publishes messages over a lazily opened connection, for one thread at a time. `timeout` is in seconds."""

    def __init__(self, connect: Callable[[], Connection], timeout: float) -> None:
        self._timeout = timeout
        self._connect = connect
        self.connection = connect()
        self._is_amqp = self.connection.transport.driver_type == "amqp"
        self._channel: Any = None
        self._was_returned = False
        self._confirmed_at = 0.0

    def send(
        self,
        body: bytes,
        *,
        exchange: Exchange,
        routing_key: str,
        headers: dict[str, Any],
        properties: Mapping[str, Any],
        must_be_declared: bool = False,
        trust_seconds: float = 0,
    ) -> None:
        """Publish a message once, with exactly these headers and properties, and wait for the broker's confirmation.

        Args:
            must_be_declared: On Redis, require a declared queue named `routing_key`, or raise `DestinationMissing`.
            trust_seconds: Skip the checks of the connection and the queue if the broker has confirmed another message
                within this time.

        Raises:
            NotReady: The broker is unreachable, full or read-only.
            PublishUnconfirmed: The connection failed or timed out after sending began.
            DestinationMissing: The queue does not exist.
            Unpublishable: The message exceeds a limit of the protocol, or the broker's limit on its size.
        """
        if self._is_amqp:
            _check_amqp_limits(routing_key, headers)
        is_verified = self._channel is not None and time.monotonic() - self._confirmed_at < trust_seconds
        if not is_verified:
            may_exist = self._prepare(routing_key)
            # `may_exist` is False only on a broker without AMQP. On AMQP, `_on_return` detects a missing queue.
            if must_be_declared and not may_exist:
                raise DestinationMissing(routing_key)  # Redis would create a list that nothing consumes.
        # Without AMQP, kombu routes the message itself, so it must know the exchange's type.
        if exchange.name and not self._is_amqp:
            self._channel.exchange_declare(exchange.name, exchange.type)
        self._was_returned = False
        other_properties = dict(properties)
        priority = other_properties.pop("priority", None)
        content_type = other_properties.pop("content_type", None)
        content_encoding = other_properties.pop("content_encoding", None)
        try:
            self._channel.basic_publish(
                self._channel.prepare_message(
                    body, priority, content_type, content_encoding, headers, other_properties
                ),
                exchange=exchange.name,
                routing_key=routing_key,
                mandatory=True,  # An AMQP broker then returns a message that reaches no queue.
                timeout=self._timeout,  # Also limits the wait for the confirmation.
            )
        except Exception as exc:
            if error := self._translate_error(exc):
                raise error from exc
            raise
        self._confirmed_at = time.monotonic()
        if self._was_returned:
            raise DestinationMissing(routing_key)

    def close(self) -> None:
        self._channel = None
        disconnect(self.connection)

    def _prepare(self, queue: str) -> bool:
        """Check the connection with a round trip to the broker. If a reused connection fails, reconnect once.

        Return False if `queue` is known to be missing. On AMQP the queue is not checked, so the result is True.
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

    def _translate_error(self, exc: Exception) -> Exception | None:
        """Return the Deadletters exception for an error during publishing, or None if the error has no equivalent."""
        if type(exc).__name__ in _TEMPORARY_REJECTIONS:
            return NotReady(f"The broker is not accepting messages: {str(exc) or type(exc).__name__}")
        if _SIZE_REJECTION.search(str(exc)):
            return MessageTooLarge(f"The message is too large for the broker: {exc}")
        is_rejected = isinstance(exc, ChannelError)  # The broker has replied about this particular message.
        if not is_rejected and isinstance(exc, (OSError, *self.connection.connection_errors)):
            return PublishUnconfirmed(f"The broker did not confirm the message: {exc}")
        return None

    def _on_return(self, *_: Any) -> None:
        """Note that the queue is missing. An AMQP broker sends an unroutable message back before it confirms it."""
        self._was_returned = True


def _check_amqp_limits(queue: str, headers: dict[str, Any]) -> None:
    """Raise `Unpublishable` if a name or the headers exceed the limits of AMQP.

    The broker would close the connection on such a message, which would look like an outage.
    """
    for name in (queue, *headers):
        if len(name.encode()) > MAX_NAME_BYTES:
            raise Unpublishable(f'The name "{name[:50]}…" exceeds the AMQP limit of {MAX_NAME_BYTES} bytes.')
    size = sum(len(name.encode()) + len(str(value).encode()) for name, value in headers.items())
    if size > MAX_HEADERS_BYTES:
        raise Unpublishable(f"The headers have {size:,} bytes; the limit for AMQP is {MAX_HEADERS_BYTES:,}.")


def create_connection(
    broker: Celery | str,
    timeout: float,
    *,
    heartbeat_seconds: int = 0,
    ssl: Mapping[str, Any] | None = None,
    for_read: bool = False,
) -> Connection:
    """Return an unopened connection to a broker.

    Args:
        broker: A Celery app, to connect as it does, with its TLS settings, transport options and failover hosts. Or a
            URL, for which TLS verifies the server's certificate and host name.
        timeout: The seconds after which an operation times out.
        heartbeat_seconds: The interval of AMQP heartbeats, or 0 for none.
        ssl: The client library's TLS options for a URL, such as py-amqp's `ca_certs`.
        for_read: Connect to the app's `broker_read_url` instead of its `broker_write_url`.
    """
    options = {"connect_timeout": timeout, "heartbeat": heartbeat_seconds}
    connection: Connection
    if isinstance(broker, str):
        # Unless `ssl` is set, kombu turns off all verification for rediss://.
        connection = _VerifiedConnection(broker, ssl=dict(ssl) if ssl else "rediss://" in broker.lower(), **options)
    elif for_read:
        connection = broker.connection_for_read(**options)
    else:
        connection = broker.connection_for_write(**options)
    timeouts = get_broker_timeouts(timeout).get(connection.transport.driver_type, {})
    connection.transport_options = {"socket_keepalive": True, **(connection.transport_options or {}), **timeouts}
    return connection


def create_brief_connection(app: Celery, timeout: float, *, for_read: bool = False) -> Connection:
    """Return an unopened connection for short requests, whose `timeout` also applies on SQS.

    By default, boto3 waits for a minute, several times. The shorter limit rules out SQS's long polls.
    """
    connection = create_connection(app, timeout, for_read=for_read)
    if connection.transport.driver_type == "sqs":
        options = connection.transport_options or {}
        timeouts = dict.fromkeys(["connect_timeout", "read_timeout"], timeout)
        config = {**(options.get("client-config") or {}), **timeouts, "retries": {"max_attempts": 1}}
        connection.transport_options = {**options, "client-config": config, "wait_time_seconds": 1}
    return connection


class _VerifiedConnection(Connection):
    """A connection that verifies the certificate and the name of each failover host, if it uses TLS.

    py-amqp checks the name only if it is given a `server_hostname`.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)  # type: ignore[no-untyped-call]
        self._require_verification()

    def switch(self, conn_str: str) -> None:
        super().switch(conn_str)  # type: ignore[no-untyped-call]  # Resets `ssl` for the next host.
        self._require_verification()

    def _require_verification(self) -> None:
        driver = self.transport.driver_type  # Creating the transport of amqps:// sets `ssl`, so do that first.
        if not self.ssl:
            return
        options: dict[str, Any] = self.ssl if isinstance(self.ssl, dict) else {}
        defaults: dict[str, Any] = {}
        if driver == "amqp":
            defaults = {"cert_reqs": CERT_REQUIRED, "server_hostname": self.hostname}
        elif driver == "redis":
            defaults = {"ssl_cert_reqs": CERT_REQUIRED}
        self.ssl: Any = defaults | options


def open_channel(connection: Connection) -> Any:
    """Connect and return a channel. Each failover host is tried once, without kombu's default pause."""
    connection.ensure_connection(
        max_retries=max(len(connection.alt) - 1, 0), interval_start=0, interval_step=0, reraise_as_library_errors=False
    )
    return connection.channel()


def is_declared(channel: Any, queue: str) -> bool:
    """Return True if a queue has been declared. This is only for brokers that do not use AMQP, such as Redis.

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
