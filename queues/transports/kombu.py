"""Publish to RabbitMQ, Redis and Valkey through kombu."""

import os
from collections import deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import ClassVar

from celery import current_app
from kombu.connection import Connection
from kombu.entity import PERSISTENT_DELIVERY_MODE, Exchange

from deadletters.common.connections import get_broker_timeouts
from deadletters.common.publisher import Publisher
from queues.conf import conf
from queues.core.exceptions import NotReady
from queues.transports import cloudevents
from queues.transports.base import OutgoingMessage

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
        """Send the message once and wait for the broker's confirmation. See `Publisher.send` for the exceptions."""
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
        try:
            publisher = Publisher(connect, conf().transport_timeout_seconds)
        except (ImportError, AttributeError, ValueError) as error:
            # The text of the error can quote the password of a malformed URL.
            raise NotReady(f"The broker's URL is invalid, or its client is missing ({type(error).__name__}).") from None
    try:
        yield publisher
    except BaseException:
        # On a reused connection, a late confirmation would be mistaken for that of the next message.
        publisher.close()
        raise
    pool.append(publisher)


def default_url() -> str:
    """Return the URL of Celery's broker, including the password."""
    return str(current_app.connection_for_write().as_uri(include_password=True))


def create_connection(url: str, *, heartbeat_seconds: int = 0, timeout: float | None = None) -> Connection:
    """Return an unopened connection whose operations time out, by default after TRANSPORT_TIMEOUT_SECONDS."""
    timeout = timeout or conf().transport_timeout_seconds
    connection = Connection(url, connect_timeout=timeout, heartbeat=heartbeat_seconds)
    timeouts = get_broker_timeouts(timeout).get(connection.transport.driver_type, {})
    connection.transport_options = {"socket_keepalive": True, **timeouts}
    return connection


def close_all() -> None:
    """Close this process's idle broker connections. The next publish reconnects."""
    for (process_id, _key), pool in _idle_publishers.copy().items():
        if process_id == os.getpid():
            with suppress(IndexError):  # Another thread may take the last publisher.
                while pool:
                    pool.pop().close()
