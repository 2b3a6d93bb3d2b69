"""Import RabbitMQ dead-letter queues, and redeliver their messages to the queues where they failed.

Importing (`fetch`) takes messages, lets the caller store them, and only then acknowledges them. Much of the code guards
against RabbitMQ's delivery limit, at which a quorum queue discards a message. There are two precautions:

- The import takes messages one at a time with `basic.get`. With a consumer's prefetch, it could get more messages than
  fit in a batch, and would have to return the rest.
- A message that is close to the limit is replaced by a fresh copy, whose count starts at zero (`_move_to_end`).

Recovering (`redeliver`) publishes through the default exchange, so that only the failed queue gets the message. It
keeps the original routing keys where possible, because they may be needed to dead-letter the message again.
`_plan_route` chooses the keys during the import, and `Sender.publish` explains how they are sent.

Three objects describe an imported message:

- `Reading`: the original message, extracted from a team's custom format for dead letters. For example, the body may be
  an envelope that wraps the original. The options `header_names` and `envelope_reader` describe that format.
- `Diagnosis`: the error, queue and routing keys that the message's headers record.
- `Route`: the candidates for the letter's destination. The queue where the message failed comes first, then the queue
  from the `destinations` option, and then a guess.
"""

import os
import re
import time
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from amqp import Message
from amqp.exceptions import (
    AccessRefused,
    AMQPError,
    AMQPNotImplementedError,
    ChannelError,
    MessageNacked,
    NotAllowed,
    NotFound,
    ResourceLocked,
)
from django.utils.functional import cached_property

from deadletters.client.messaging.messages import RECOVERED_TASK_HEADER, ROUTING_HEADER, get_own_token, restart_task
from deadletters.common.failures.reasons import FailureReason
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.publisher import MAX_NAME_BYTES, create_connection, disconnect, open_channel
from deadletters.common.redelivery import remove_failure_headers
from deadletters.connectors import TOKEN_HEADER, Batch, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.base import Route
from deadletters.connectors.brokers import BrokerConnector, Destinations
from deadletters.connectors.celery.broker_tasks import get_task_id, identify_task
from deadletters.contrib.frameworks import dramatiq, get_message_type, nservicebus
from deadletters.contrib.frameworks.custom import CustomFormat, Reading
from deadletters.contrib.frameworks.reports import parse_epoch
from deadletters.contrib.rabbitmq import wire
from deadletters.contrib.rabbitmq.headers import Diagnosis, diagnose, has_retry_loop
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal

BATCH_SIZE = 500
BATCH_BYTES = 8 * 1024 * 1024
GET_TIMEOUT_SECONDS = 60
"""Generous, because the broker can be slow to read a large message, and a timeout counts towards the delivery limit."""
ACK_TIMEOUT_SECONDS = 20
RISKY_DELIVERY_COUNTS = range(10, 20)
"""Delivery counts close to RabbitMQ's default limit of 20. A higher count shows that the queue lacks that limit."""
QUEUE_CACHE_SECONDS = 5
CONSUMER_CHECK_SECONDS = 2
MAX_LOOKUP_BYTES = 200
"""The longest non-ASCII queue name, including the virtual host, that is safe to look up.

RabbitMQ truncates an error message that quotes a longer name, and fails if the cut is inside a multi-byte character.
"""

REQUEUED_HEADER = "deadletters-requeued"
"""Preserves [exchange, routing key] when an import republishes a message to the end of its dead-letter queue."""

REPEAT_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "An import was interrupted after it had stored a message with this body. This may be the same failure again, "
    "so check that it has not been recovered already.",
)
PARKED_WARNING = LetterWarning(
    WarningCode.MAY_NOT_RETURN,
    "Neither RabbitMQ nor a known framework moved this message from its destination to the dead-letter queue. If it "
    "fails again, it may not return.",
)
UNPAIRED_TASK_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "This Celery task uses protocol 1 with a serializer other than JSON. If its worker captures failures, the task "
    "also has a letter from the Celery connector. Recover only that letter.",
)

# The message IDs of CloudEvents and NServiceBus. An edited message gets a new ID, so that consumers do not discard it
# as a duplicate.
_ID_HEADERS = ("ce-id", nservicebus.ID_HEADER)
# Matches header names such as "x-retry-count".
_RETRY_HEADER = re.compile("retry|retries|attempt", re.IGNORECASE)


@dataclass(frozen=True, kw_only=True)
class Delivery:
    """A message that was taken from a dead-letter queue and is not acknowledged yet.

    Attributes:
        tag: The delivery tag with which the message is acknowledged.
        is_repeat: True if the message was delivered before, normally to an earlier import. Every type of queue reports
            this. It is also True for a copy from `_move_to_end`.
        delivery_count: How often the message was returned unacknowledged. Only a quorum queue counts this, and a copy
            from `_move_to_end` starts at zero.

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
        # A copy from `_move_to_end` carries the exchange and routing key of the message that it replaced.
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


@dataclass
class _Backlog:
    """The progress of one import through one dead-letter queue.

    Attributes:
        remaining: How many more messages to take. It is None until the queue's length has been read.
        repeat_batch_size: A smaller batch limit, which is checked after each redelivered message. That message may have
            made an earlier import fail, and another failure would raise the delivery count of its whole batch. The
            limit starts at one, and doubles with each batch.
        consumers: The number of other consumers, whose unacknowledged messages an import cannot see.
    """

    queue: str
    remaining: int | None = None
    repeat_batch_size: int = 1
    consumers: int = 0

    def measure(self, session: Session) -> None:
        """Set `remaining` and `consumers` from the current state of the queue."""
        # An import that has just failed can briefly still count as a consumer.
        state = session.wait_for_consumers(self.queue, 0, seconds=1)
        self.consumers = state.consumer_count
        # Ask for at least one message. A stream or a forbidden queue can look empty, and only `take` reports the error.
        self.remaining = max(state.message_count, 1)


class RabbitMQConnector(BrokerConnector):
    """Imports classic or quorum dead-letter queues from RabbitMQ. It never creates a queue, exchange or binding.

    Args:
        url: An `amqp://` or `amqps://` URL, including the virtual host.
        queues, destinations, known_queues: See `BrokerConnector`.
        ssl: TLS options for py-amqp, such as `ca_certs`, `certfile` and `keyfile`.
        header_names, envelope_reader: See `CustomFormat`.
    """

    label = "RabbitMQ"
    reason_labels = {
        FailureReason.BROKER_DEAD_LETTER: "Rejected or queue full",
        FailureReason.POISON_REDELIVERY_LOOP: "Delivery limit reached",
        FailureReason.SERIALIZATION_ERROR: "Invalid message",
    }
    uses_default_exchange = True
    keeps_order = True

    def __init__(
        self,
        name: str,
        *,
        url: str,
        queues: Sequence[str],
        destinations: Destinations | None = None,
        known_queues: Sequence[str] = (),
        ssl: Mapping[str, Any] | None = None,
        header_names: Mapping[str, Any] | None = None,
        envelope_reader: str | None = None,
    ) -> None:
        self.custom_format = CustomFormat(header_names, envelope_reader)
        super().__init__(name, queues, destinations, known_queues)
        if not isinstance(url, str) or urlsplit(url).scheme not in ("amqp", "amqps"):
            raise ValueError("url must start with amqp:// or amqps://.")
        if ssl and urlsplit(url).scheme != "amqps":
            raise ValueError("url must start with amqps:// if ssl is set.")
        self.url = url
        self.ssl = ssl or {}
        self._sender = Sender(url, self.ssl)

    def check_options(self) -> None:
        self.custom_format.load_reader()

    def count_pending(self, cursor: Any) -> int | None:  # noqa: ARG002
        with closing(self._connect()) as session, suppress(OSError, AMQPError):  # `fetch` explains the error.
            return sum(int(session.inspect(queue).message_count) for queue in self.queues)
        return None

    def find_unconsumed(self, queues: Collection[str]) -> Collection[str]:
        try:
            with closing(Session(self.url, self.ssl, CONSUMER_CHECK_SECONDS)) as session:
                return [queue for queue in queues if not session.count_consumers(queue)]
        except (OSError, AMQPError) as error:
            raise ConnectorError(describe_error(self.url, error)) from error

    def fetch(self, cursor: Any) -> Generator[Batch]:
        """Yield the messages that are in the queues now, taking one batch from each queue in turn.

        Taking turns keeps a large backlog in one queue from delaying the others.

        An import can stop after storing a message but before acknowledging it. RabbitMQ then delivers the message
        again. The cursor lists these *unsettled* messages as `{checksum: count}`, so that the next import can warn of a
        possible duplicate.
        """
        self.custom_format.load_reader()  # Fail before any message is taken.
        unsettled: Counter[str] = Counter(cursor)
        is_complete = True
        backlogs = deque(_Backlog(queue) for queue in self.queues)
        errors = []
        while backlogs:
            with closing(self._connect()) as session:
                try:
                    while backlogs:
                        backlog = backlogs.popleft()
                        yield from self._fetch_batch(session, backlog, unsettled)
                        # Another consumer may be holding messages that this import has not seen.
                        is_complete &= not backlog.consumers
                        if backlog.remaining:
                            backlogs.append(backlog)
                except (OSError, AMQPError) as error:  # The other queues continue on a new connection.
                    if isinstance(error, OSError):
                        disconnect(session.connection)  # A clean shutdown would wait for another timeout.
                    errors.append(self._describe_queue_error(backlog.queue, error))
        if errors:
            raise ConnectorError(" ".join(errors))
        if unsettled.total() and is_complete:
            # The unsettled messages were not delivered again, so their acknowledgements did arrive.
            yield Batch(cursor={})

    def peek(self, cursor: Any, count: int) -> Generator[Batch]:  # noqa: ARG002
        """Yield up to `count` messages from each queue for a dry run, and leave them in the queue.

        A quorum queue counts each peek towards its delivery limit. A message that already has a delivery count is
        therefore replaced by a fresh copy at the end of the queue.
        """
        self.custom_format.load_reader()
        for queue in self.queues:
            with closing(self._connect()) as session:
                try:
                    until_empty = iter(partial(session.take, queue), None)
                    deliveries = list(islice(until_empty, count))
                    messages = [convert(self, self.custom_format, session, delivery) for delivery in deliveries]
                    counted = [delivery for delivery in deliveries if delivery.delivery_count]
                    moved = [self._move_to_end(session, delivery) for delivery in counted].count(True)
                except (OSError, AMQPError) as error:
                    raise ConnectorError(self._describe_queue_error(queue, error)) from error
            warning = f'{moved} messages are now at the end of "{queue}", so that they do not reach its delivery limit.'
            yield Batch(messages=messages, warnings=[warning] if moved else [])

    def _fetch_batch(self, session: Session, backlog: _Backlog, unsettled: Counter[str]) -> Iterator[Batch]:
        """Take the next messages of a queue, and yield them as at most one `Batch`.

        `unsettled` counts, by checksum, the messages that are stored but not acknowledged. It is updated in place: the
        batch's messages are added now, and removed when the batch is acknowledged.
        """
        if backlog.remaining is None:
            backlog.measure(session)
        deliveries = self._take_batch(session, backlog)
        # `acknowledge` empties this list. The caller calls it after storing the batch.
        unstored = list(deliveries)
        checksums = Counter(delivery.checksum for delivery in deliveries)

        def acknowledge() -> None:
            unstored.clear()
            if deliveries:
                session.channel.basic_ack(deliveries[-1].tag, multiple=True)
                session.ping()  # This fails if the broker has closed the channel and taken the messages back.
                # The broker forwards acknowledgements to a quorum queue gradually, and drops the rest if the channel
                # closes. Wait until the queue has processed them.
                session.wait_for_consumers(backlog.queue, backlog.consumers, seconds=ACK_TIMEOUT_SECONDS)
            unsettled.subtract(checksums)

        # If the queue has another consumer, even an empty batch is yielded, to carry `consumer_warning`.
        if not (deliveries or backlog.consumers):
            return
        queue = backlog.queue
        # Only a quorum queue counts deliveries. A count of 20 or more shows that the queue lacks the default limit, so
        # only lower counts deserve a warning.
        is_counted = any(0 < delivery.delivery_count < RISKY_DELIVERY_COUNTS.stop for delivery in deliveries)
        consumer_warning = f'"{queue}" has another consumer. The messages that it takes are not imported.'
        limit_warning = (
            f'"{queue}" counts deliveries, including those to an interrupted import. Remove its delivery limit, '
            "at which RabbitMQ discards a message. RabbitMQ 4 sets a limit of 20 by default."
        )
        messages = []
        try:
            for delivery in deliveries:
                may_be_stored = delivery.is_repeat and unsettled[delivery.checksum] > 0
                # A redelivered message uses up its old entry, so that `update` below does not count it twice.
                unsettled[delivery.checksum] -= int(may_be_stored)
                messages.append(convert(self, self.custom_format, session, delivery, may_be_stored=may_be_stored))
            unsettled.update(checksums)
            yield Batch(
                messages=messages,
                cursor=+unsettled,  # A copy without the zero and negative counts.
                acknowledge=acknowledge,
                acknowledged_cursor=unsettled - checksums,
                warnings=[consumer_warning] if backlog.consumers else [],
                warnings_if_interrupted=[limit_warning] if is_counted else [],
                is_incomplete=backlog.consumers > 0,
            )
        finally:
            with suppress(OSError, AMQPError):
                # If the batch was not stored, keep its redelivered messages from reaching the delivery limit.
                for delivery in unstored:
                    if delivery.is_repeat and not self._move_to_end(session, delivery):
                        break

    def _take_batch(self, session: Session, backlog: _Backlog) -> list[Delivery]:
        """Take messages from a queue until it is empty or the batch is full, without acknowledging them."""
        deliveries: list[Delivery] = []
        size = 0
        while backlog.remaining and len(deliveries) < BATCH_SIZE and size < BATCH_BYTES:
            delivery = session.take(backlog.queue)
            if delivery is None:
                backlog.remaining = 0
                break
            if delivery.delivery_count in RISKY_DELIVERY_COUNTS and self._move_to_end(session, delivery):
                continue  # The message was close to the delivery limit. Its fresh copy is taken later.
            backlog.remaining -= 1
            deliveries.append(delivery)
            size += delivery.size
            if delivery.is_repeat and len(deliveries) >= backlog.repeat_batch_size:
                break
        backlog.repeat_batch_size = min(2 * backlog.repeat_batch_size, BATCH_SIZE)
        return deliveries

    def _move_to_end(self, session: Session, delivery: Delivery) -> bool:
        """Publish a copy of a message to the end of its queue, and acknowledge the original.

        This resets the delivery count, and keeps the message from blocking those behind it. Return False, without
        acknowledging the original, if the copy was not confirmed.
        """
        session.ping()  # If the channel was closed, the broker has already taken the message back.
        headers = {name: value for name, value in delivery.headers.items() if name != "x-delivery-count"}
        headers.pop("CC", None)  # RabbitMQ would also deliver the copy to the queues that CC names.
        headers[REQUEUED_HEADER] = [delivery.exchange, delivery.routing_key]
        try:
            self._sender.publish(delivery.body, headers, delivery.properties, delivery.queue)
        except NotReady, PublishUnconfirmed, Terminal:
            return False
        session.channel.basic_ack(delivery.tag)
        return True

    def redeliver(self, message: Redelivery) -> None:
        """Send a letter to its destination queue, with a recovery token and without the headers of earlier failures.

        Celery and Dramatiq tasks get their retry count reset. The routing keys depend on the letter:

        - Normally, they are the `routing_keys` property, which `_plan_route` stored during the import.
        - A *rerouted* letter has a destination that an operator has chosen, or that has changed since the import. The
          stored keys were chosen for the old destination, so the keys in the letter's headers are preferred.
        - A letter from a file may have no stored keys. It uses those in its headers, if it returns to the queue where
          it failed.
        """
        message = self._read_letter(message)
        headers = remove_failure_headers(message.headers) | {TOKEN_HEADER: message.token}
        headers.pop("CC", None)  # RabbitMQ would also deliver the message to the queues that CC names.
        properties = dict(message.properties)
        # Read the original route from the headers. Pretend that the destination has a consumer, so that `diagnose` does
        # not mistake it for a queue that only delays retries.
        diagnosis = diagnose(message.headers, "", count_consumers=lambda queue: int(queue == message.destination))
        keys = properties.get("routing_keys", ())
        # A key is unsafe if a queue has that name. The import has dropped such keys, and warned of it. If a stored key
        # has become unsafe since, `Sender.publish` must refuse the message instead of silently dropping the key.
        is_planned = "routing_keys" in properties and not message.is_rerouted
        if message.is_rerouted:
            keys = diagnosis.routing_keys or keys
            headers.pop(ROUTING_HEADER, None)  # An earlier recovery's exchange and key lead to the old queue.
        # From here on, the recorded route applies only if the letter returns to the queue where it failed.
        diagnosis = diagnosis if diagnosis.queue == message.destination else Diagnosis()
        if "routing_keys" not in properties:  # The letter has no planned route, as when it comes from a file.
            keys = keys or diagnosis.routing_keys
            properties["expiration"] = diagnosis.expiration
        if task_id := get_task_id(headers, message.body, properties):
            # `restart_task` resets the retry count and expiry. These headers also override the fields in the body of a
            # task that uses Celery's message protocol 1.
            headers = restart_task(headers) | {RECOVERED_TASK_HEADER: task_id}
            properties["expiration"] = None
            # Celery sends a retry to the queue that the routing key names, so the destination must be the first key.
            keys = [message.destination, *keys]
            # Save the original exchange and key in `ROUTING_HEADER`, from which Deadletters' client restores them in
            # the worker. Skip the default exchange (""), and the exchanges with which Celery delays tasks.
            if diagnosis.routing_keys and diagnosis.exchange and not diagnosis.exchange.startswith("celery_delayed_"):
                headers[ROUTING_HEADER] = {"exchange": diagnosis.exchange, "routing_key": diagnosis.routing_keys[0]}
        # An edited message gets a new ID (see `_ID_HEADERS`), and no longer names the original sender in `user_id`.
        if message.is_edited:
            properties |= {"message_id": str(message.id), "user_id": None}
            headers |= {name: str(message.id) for name in _ID_HEADERS if name in headers}
        body = message.body
        if not task_id and (actor_message := dramatiq.parse_message(body)):
            # Dramatiq keeps the retry count, the token and the queue's name in the body.
            body = actor_message.restart(message.token, message.destination if message.is_rerouted else "")
        self._sender.publish(body, headers, properties, message.destination, keys, requires_keys=is_planned)

    def _read_letter(self, message: Redelivery) -> Redelivery:
        """Return the letter with the current `header_names` and `envelope_reader` options applied.

        Raises:
            Terminal: The envelope reader failed, or the message names an unexpected original queue.
        """
        properties = dict(message.properties)
        routing_keys = properties.get("routing_keys") or ()
        key = next((str(routing_key).encode(errors="replace") for routing_key in routing_keys), None)
        reading = self.custom_format.read_letter(message, key, [*message.headers.items()], self.queues)
        if reading.is_unwrapped and reading.key:
            properties["routing_keys"] = [reading.key.decode(errors="replace")]
        return replace(message, body=reading.body, headers=dict(reading.headers), properties=properties)

    def close(self) -> None:
        self._sender.close()

    def _connect(self) -> Session:
        return connect(self.url, self.ssl, ConnectorError)

    def _describe_queue_error(self, queue: str, error: Exception) -> str:
        if isinstance(error, NotFound):
            return f'The queue "{queue}" does not exist or is unavailable.'
        if isinstance(error, AMQPNotImplementedError):
            return f'"{queue}" is a stream, which cannot be imported. Use a classic or quorum queue. ({error})'
        if isinstance(error, ChannelError):
            return f'The queue "{queue}" cannot be read: {error}.'
        return describe_error(self.url, error)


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


def convert(
    connector: BrokerConnector,
    custom_format: CustomFormat,
    session: Session,
    delivery: Delivery,
    *,
    may_be_stored: bool = False,
) -> ImportedMessage:
    """Convert a delivery to an `ImportedMessage`, applying the `header_names` and `envelope_reader` options.

    `may_be_stored` means that an interrupted import may have stored this message already.
    """
    reading = custom_format.read(delivery.body, delivery.routing_key.encode(), [*delivery.headers.items()])
    delivery = replace(delivery, body=reading.body, headers=dict(reading.headers))
    message = _build_message(connector, session, delivery, reading, may_be_stored=may_be_stored)
    # `reading.complete` hashes the message, so that it is recognised if it is recovered and fails again. The hash
    # must omit the properties that can change on the way.
    ignored = ("timestamp", "header_types", "user_id", "message_id" if reading.is_unwrapped else "")
    compared = {f"property {name}": value for name, value in delivery.properties.items() if name not in ignored}
    # Hash the routing key only if it comes from an envelope. Any other key merely led to the dead-letter queue.
    reading = replace(reading, key=reading.key if reading.is_unwrapped else None)
    return reading.complete(message, remove_failure_headers(delivery.headers) | compared)


def _add_reading(connector: BrokerConnector, diagnosis: Diagnosis, reading: Reading) -> Diagnosis:
    """Return `diagnosis` with the original queue and routing key that a team's custom format gives, if any.

    Any sender can write these values, so a queue that the connector's options do not list is marked as a guess.
    """
    # `origin` is the queue where the message says that it failed. A dead-letter queue (`queues`) is ignored.
    # If `origin` differs from the diagnosed queue, start a new diagnosis, without that queue's routing keys.
    if reading.origin and reading.origin not in connector.queues and reading.origin != diagnosis.queue:
        diagnosis = Diagnosis(failure=diagnosis.failure, type=diagnosis.type, queue=reading.origin)
        if reading.origin not in connector.list_queues():
            doubt = f'Only the message itself says that it failed in "{reading.origin}", which is not in known_queues.'
            diagnosis = replace(diagnosis, doubt=doubt, is_guess=True)
    if reading.is_unwrapped and reading.key:
        diagnosis = replace(diagnosis, routing_keys=[reading.key.decode(errors="replace")])
    return diagnosis


def _build_message(
    connector: BrokerConnector, session: Session, delivery: Delivery, reading: Reading, *, may_be_stored: bool
) -> ImportedMessage:
    """Build the `ImportedMessage` for an unwrapped delivery, with its error, destination and warnings."""
    queue, headers = delivery.queue, delivery.headers
    properties = dict(delivery.properties)
    diagnosis = diagnose(headers, queue, session.count_consumers, connector.queues, delivery.body)
    diagnosis = _add_reading(connector, diagnosis, reading)
    route = _build_route(diagnosis, headers, properties, [delivery.routing_key])
    route = connector.apply_rules(route, queue, headers)
    destination = route.destination or ""
    reason = ""
    if wire.UNREADABLE_HEADER in headers:
        destination = ""
        reason = "Its AMQP properties could not be decoded."
    # `header_types` has the AMQP types of the headers (see `wire`). Keep only those that a recovery will send.
    if types := remove_failure_headers(properties.pop("header_types", {})):
        properties["header_types"] = types
    routing, warnings = _plan_route(session, delivery, diagnosis, destination)
    properties |= routing
    warnings = [*route.warnings, *warnings]
    contents = _read_contents(delivery, properties, destination or queue)
    # `identify_task` cannot read a task's name from a body such as a pickle. The import then cannot merge this
    # failure with the worker's report of it.
    if contents.is_task and not identify_task(contents.headers, delivery.body, properties.get("content_type")):
        warnings.append(UNPAIRED_TASK_WARNING)
    if may_be_stored:
        warnings.append(REPEAT_WARNING)
    # Decide whether the import should check that this failure is not stored already:
    # - With a failure time, which identifies the failure exactly, check every redelivered message.
    # - Without one, check only a message that an interrupted import may have stored.
    may_be_duplicate = delivery.is_repeat if diagnosis.failed_at else may_be_stored
    return ImportedMessage(
        body=contents.body,
        type=route.type or destination or queue,
        destination=destination or None,
        route=route,
        unrecoverable_reason=reason,
        identity=contents.identity,
        token=contents.token,
        # A Celery task gets no variant, so that it matches the letter that its worker reports for the same failure.
        variant="" if contents.is_task else _describe_variant(delivery, diagnosis),
        failure_id=f"{diagnosis.failed_at} {diagnosis.attempts}" if diagnosis.failed_at else None,
        is_first_fetch=not may_be_duplicate,
        headers=contents.headers,
        properties=properties,
        failure=diagnosis.failure,
        reason=diagnosis.reason,
        failed_at=diagnosis.failed_at,
        # Without a failure time, the time of sending shows whether the message predates an erasure of personal
        # data.
        sent_at=None if diagnosis.failed_at else parse_epoch(properties.get("timestamp")),
        attempts=diagnosis.attempts,
        imported_from=queue,
        warnings=warnings,
    )


def _build_route(
    diagnosis: Diagnosis, headers: Mapping[str, Any], properties: Mapping[str, Any], delivery_keys: Sequence[str]
) -> Route:
    return Route(
        failed_in="" if diagnosis.is_guess else diagnosis.queue,
        guess=diagnosis.queue if diagnosis.is_guess else "",
        doubt=diagnosis.doubt,
        type=diagnosis.type or get_message_type(headers) or str(properties.get("type", "")),
        routing_key=next(iter(diagnosis.routing_keys or delivery_keys), ""),
    )


def _plan_route(
    session: Session, delivery: Delivery, diagnosis: Diagnosis, destination: str
) -> tuple[dict[str, Any], list[LetterWarning]]:
    """Choose the routing keys and expiration for a future recovery, so that it resembles the original message.

    Returns:
        The properties to store with the letter (`routing_keys`, and possibly `expiration`), and warnings about ways in
        which the recovery could be lost or duplicated.
    """
    is_celery_task = bool(get_task_id(delivery.headers, delivery.body, delivery.properties))
    # The recorded route does not apply if the message will go to a queue other than the one where it failed.
    if diagnosis.queue not in ("", destination):
        diagnosis = replace(diagnosis, routing_keys=(), expiration=None, has_way_back=False)

    keys = diagnosis.routing_keys
    if not keys and delivery.exchange:
        # The original key was not recorded. Use the current one, which most ways of moving a message preserve. This
        # does not apply to the default exchange (""), where the current key is just the dead-letter queue's name.
        keys = [delivery.routing_key]
    usable_keys = session.find_usable_keys(keys, destination) if destination else list(keys)
    # `has_way_back` means that RabbitMQ or a known framework dead-lettered the message, and should do so again.
    warnings = _warn_of_lost_key(delivery, diagnosis, keys, usable_keys) if diagnosis.has_way_back else [PARKED_WARNING]
    # If the recovery keeps an original key, `Sender` adds the destination's name as an extra key. A retry through an
    # exchange is then routed by that extra key too.
    if set(usable_keys) - {destination} and has_retry_loop(delivery.headers, destination):
        text = (
            f'Recovery adds the routing key "{destination}". If the message is retried through an exchange, other '
            "queues whose bindings match that key get a copy."
        )
        warnings.append(LetterWarning(WarningCode.OTHER, text))
    # A consumer may retry by publishing to the exchange and key with which it got the message. For a recovery, that is
    # the default exchange, where any key other than the destination's name reaches no queue.
    retry_headers = [name for name in remove_failure_headers(delivery.headers) if _RETRY_HEADER.search(str(name))]
    if retry_headers and usable_keys and usable_keys[0] != destination and not is_celery_task:
        text = (
            f'The header "{retry_headers[0]}" suggests that its consumer publishes retries. Recovery uses the default '
            "exchange, so a retry is lost if it is published to the exchange and routing key of the delivery."
        )
        warnings.append(LetterWarning(WarningCode.MAY_NOT_RETURN, text))

    route: dict[str, Any] = {"routing_keys": usable_keys}
    # If the message still has its `expiration`, the recovery is sent with it, so warn. A Celery task needs no warning,
    # because `redeliver` clears its expiration.
    if "expiration" in delivery.properties and not is_celery_task:
        text = "It can expire in its destination, and is then lost unless that queue dead-letters it."
        warnings.append(LetterWarning(WarningCode.MAY_NOT_RETURN, text))
    elif diagnosis.expiration:  # RabbitMQ removed the property when it dead-lettered the message, so restore it.
        route["expiration"] = diagnosis.expiration
    return route, warnings


def _warn_of_lost_key(
    delivery: Delivery, diagnosis: Diagnosis, keys: Sequence[str], usable_keys: Sequence[str]
) -> list[LetterWarning]:
    """Return a warning if the recovery lacks the routing key that leads back to the dead-letter queue, or else [].

    Either the original key was not recorded, or it had to be dropped because it may be the name of a queue.
    """
    # The original key matters only if it has routed the message to the dead-letter queue. `endswith` allows for the
    # prefix that Spring adds. A queue or framework that dead-letters with a fixed key does not need it.
    is_routed_by_key = bool(keys) and delivery.routing_key.endswith(keys[0]) and not diagnosis.is_moved_by_framework
    if not is_routed_by_key:
        return []
    if not diagnosis.routing_keys:
        problem = "Its original routing key was not recorded."
    elif unsafe_keys := set(keys) - set(usable_keys):
        problem = f'It is sent without the routing key "{min(unsafe_keys)}", which may be the name of a queue.'
    else:
        return []
    text = f"{problem} If it fails again, it may not return to the dead-letter queue."
    return [LetterWarning(WarningCode.MAY_NOT_RETURN, text)]


class _Contents(NamedTuple):
    """The fields of an `ImportedMessage` that depend on the message's framework. `is_task` means a Celery task."""

    body: bytes
    headers: dict[str, Any]
    identity: str | None
    token: str | None
    is_task: bool


def _read_contents(delivery: Delivery, properties: Mapping[str, Any], queue: str) -> _Contents:
    """Return the body, identity and recovery token of a message that failed in `queue`.

    Celery and Dramatiq each keep the ID and the token in their own places.
    """
    body, headers = delivery.body, delivery.headers
    task_id = get_task_id(headers, body, properties)
    message_id = properties.get("message_id") or task_id
    # An exchange can route copies of one message to several queues, and each copy can fail.
    identity = f"{queue}/{message_id}" if message_id else None
    token = get_own_token(headers, task_id or headers.get("id"))
    if not task_id and (actor_message := dramatiq.parse_message(body)):
        body = actor_message.without_attempts()
        token = actor_message.token or token
        identity = actor_message.id or identity
    return _Contents(body, headers, identity, token, is_task=bool(task_id))


def _describe_variant(delivery: Delivery, diagnosis: Diagnosis) -> str:
    """Return text that distinguishes messages with the same ID and body, for `ImportedMessage.variant`.

    It consists of the routing keys, headers and properties, except those that a failure or an import changes.
    """
    fields = [*remove_failure_headers(delivery.headers).items(), *delivery.properties.items()]
    ignored = (TOKEN_HEADER, "CC", "header_types", "user_id")
    kept = sorted(ascii((name, value)) for name, value in fields if name not in ignored)
    return ascii([diagnosis.routing_keys or delivery.routing_key, kept])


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
