"""Import RabbitMQ dead-letter queues, and redeliver their messages to the queues where they failed.

Importing (`fetch`) takes messages, lets the caller store them, and only then acknowledges them. Much of the code guards
against RabbitMQ's delivery limit, at which a quorum queue discards a message. There are two precautions:

- The import takes messages one at a time with `basic.get`. With a consumer's prefetch, it could get more messages than
  fit in a batch, and would have to return the rest.
- A message that is close to the limit is replaced by a fresh copy, whose count starts at zero (`_move_to_end`).

Recovering (`redeliver`) publishes through the default exchange, so that only the failed queue gets the message. It
keeps the original routing keys where possible, because they may be needed to dead-letter the message again.
`convert` chooses the keys during the import, and `Sender.publish` explains how they are sent.
"""

from collections import Counter, deque
from collections.abc import Collection, Generator, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Any
from urllib.parse import urlsplit

from amqp.exceptions import AMQPError, AMQPNotImplementedError, ChannelError, NotFound

from deadletters.client.messaging.messages import RECOVERED_TASK_HEADER, ROUTING_HEADER, restart_task
from deadletters.common.failures.reasons import FailureReason
from deadletters.common.publisher import disconnect
from deadletters.common.redelivery import remove_failure_headers
from deadletters.connectors import TOKEN_HEADER, Batch, ConnectorError, Redelivery
from deadletters.connectors.brokers import BrokerConnector, Destinations
from deadletters.connectors.celery.broker_tasks import get_task_id
from deadletters.contrib.frameworks import dramatiq, nservicebus
from deadletters.contrib.frameworks.custom import CustomFormat
from deadletters.contrib.rabbitmq.conversion import convert
from deadletters.contrib.rabbitmq.headers import Diagnosis, diagnose
from deadletters.contrib.rabbitmq.sender import Sender
from deadletters.contrib.rabbitmq.session import (
    REQUEUED_HEADER,
    RISKY_DELIVERY_COUNTS,
    Delivery,
    Session,
    connect,
    describe_error,
)
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.outcomes import Terminal

BATCH_SIZE = 500
BATCH_BYTES = 8 * 1024 * 1024
ACK_TIMEOUT_SECONDS = 20
CONSUMER_CHECK_SECONDS = 2

# The message IDs of CloudEvents and NServiceBus. An edited message gets a new ID, so that consumers do not discard it
# as a duplicate.
_ID_HEADERS = ("ce-id", nservicebus.ID_HEADER)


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

        - Normally, they are the `routing_keys` property, which `convert` stored during the import.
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
