"""Publish a message to exactly one RabbitMQ queue, with its original routing keys where that is safe."""

import os
from collections import defaultdict, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from amqp import Message
from amqp.exceptions import AMQPError, ChannelError, MessageNacked

from deadletters.common.publisher import MAX_NAME_BYTES, disconnect
from deadletters.contrib.rabbitmq import wire
from deadletters.contrib.rabbitmq.session import LookupRefused, Session, connect, describe_error
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal


class Sender:
    """Publishes messages over connections that it keeps open and reuses."""

    def __init__(self, url: str, ssl: Mapping[str, Any]) -> None:
        self.url, self.ssl = url, ssl
        # Keyed by process id, because a forked child must not use its parent's sockets.
        self._idle_sessions: defaultdict[int, deque[Session]] = defaultdict(deque)
        # Values of the `user_id` property that RabbitMQ does not allow this connection to send.
        self._refused_users: set[object] = set()

    def publish(
        self,
        body: bytes,
        headers: Mapping[str, Any],
        properties: Mapping[str, Any],
        queue: str,
        keys: Sequence[str] = (),
        *,
        requires_keys: bool = False,
    ) -> None:
        """Publish a message to exactly one queue, and wait for the broker's confirmation.

        This uses the default exchange, because the original exchange could also route copies to queues whose consumers
        have already succeeded.

        The message keeps its original routing `keys`, and reaches `queue` through the BCC header. For example, with
        `keys=["order.paid"]` and `queue="billing"`, the routing key is "order.paid" and BCC is `["billing"]`. The
        consumer sees only the first key, but a dead-letter exchange routes by all of them.

        If one of the `keys` is the name of another queue, that queue would get a copy, so the key is dropped. With
        `requires_keys`, `Terminal` is raised instead. See `Connector.redeliver` for the meaning of the exceptions.
        """
        user = properties.get("user_id")
        if user is not None and user in self._refused_users:
            properties = {**properties, "user_id": None}
        session, usable_keys = self._prepare_session(keys, queue)
        # RabbitMQ returns a mandatory message if it reaches no queue.
        returned: list[object] = []
        session.channel.events["basic_return"] = {lambda *reply: returned.append(reply)}
        try:
            if requires_keys and (unsafe_keys := set(keys) - set(usable_keys)):
                raise Terminal(
                    f'The queue "{min(unsafe_keys)}" would get a copy, because it has the name of the routing key. '
                    "Choose a destination to send the message without that key."
                )
            # Drop repeated keys. The first key becomes the routing key, and the others go into BCC.
            routing_key, *other_keys = dict.fromkeys([*usable_keys, queue])
            headers = {name: value for name, value in headers.items() if name != "BCC"}
            bcc_header = {"BCC": other_keys} if other_keys else {}
            encoded = _encode(session, headers | bcc_header, properties, queue)
            timeout = conf().transport_timeout_seconds
            session.channel.basic_publish(
                Message(body, encoded=encoded), exchange="", routing_key=routing_key, mandatory=True, timeout=timeout
            )
        except BaseException as error:
            disconnect(session.connection)  # A late confirmation would be mistaken for that of the next message.
            if isinstance(error, ChannelError) and properties.get("user_id") is not None and "user_id" in str(error):
                # Sending another user's ID needs RabbitMQ's "impersonator" tag. Try again without `user_id`.
                self._refused_users.add(user)
                return self.publish(body, headers, properties, queue, keys, requires_keys=requires_keys)
            if isinstance(error, MessageNacked | AMQPError | OSError):
                raise _convert_publish_error(error, queue) from error
            raise
        self._idle_sessions[os.getpid()].append(session)
        if returned:
            raise Terminal(f'There is no queue "{queue}" on RabbitMQ. Create it, or choose another destination.')
        return None

    def close(self) -> None:
        for session in self._idle_sessions.pop(os.getpid(), ()):
            disconnect(session.connection)

    def _prepare_session(self, keys: Sequence[str], queue: str) -> tuple[Session, list[str]]:
        """Return a working session for publishing to `queue`, and the routing `keys` with unsafe ones replaced.

        See `Session.find_usable_keys` for the keys. An idle session is reused if it answers a ping. Otherwise a new
        one is opened.

        Raises:
            NotReady: RabbitMQ cannot be reached. No message has been sent at this point.
            Terminal: The user may not look up one of the keys.
        """
        with suppress(IndexError):  # There is no idle session.
            session = self._idle_sessions[os.getpid()].pop()
            try:
                session.ping()
                return session, session.find_usable_keys(keys, queue)
            except OSError, AMQPError:
                disconnect(session.connection)
        session = connect(self.url, self.ssl, NotReady)
        try:
            return session, session.find_usable_keys(keys, queue)
        except (OSError, AMQPError) as error:
            disconnect(session.connection)
            # `NotReady` would also suspend the recoveries that need no lookup.
            error_class = Terminal if isinstance(error, LookupRefused) else NotReady
            raise error_class(describe_error(self.url, error)) from error


def _convert_publish_error(error: Exception, queue: str) -> Exception:
    """Convert an error from publishing to `Terminal` if RabbitMQ refused the message, or else `PublishUnconfirmed`.

    The result is never `NotReady`, because that would suspend the recoveries to all of the connector's queues.
    """
    if isinstance(error, MessageNacked):
        return Terminal(f'RabbitMQ refused the message. The queue "{queue}" is full or unavailable.')
    if isinstance(error, ChannelError):
        return Terminal(f"RabbitMQ refused the message: {error}")
    return PublishUnconfirmed(f"RabbitMQ did not confirm the message: {error}")


def _encode(session: Session, headers: Mapping[str, Any], properties: Mapping[str, Any], queue: str) -> bytes:
    """Encode a message's headers and properties for AMQP, and check RabbitMQ's size limits.

    RabbitMQ would close the connection on an invalid message, which would look like a broker failure.

    Raises:
        Terminal: A value cannot be encoded, or the queue name or the headers are too long.
    """
    if len(queue.encode()) > MAX_NAME_BYTES:
        raise Terminal(f"The name of the queue exceeds the AMQP limit of {MAX_NAME_BYTES} bytes.")
    try:
        encoded = wire.encode_properties(headers, properties)
    except wire.ENCODING_ERRORS as error:
        raise Terminal(f"A header or property cannot be sent over AMQP: {error}") from error
    limit = session.channel.connection.frame_max - 20  # The frame's overhead is 8 bytes, and its fixed fields take 12.
    if len(encoded) > limit:
        raise Terminal(f"The headers have {len(encoded):,} bytes, and RabbitMQ's limit is {limit:,}.")
    return encoded
