"""Publish a recovered task to the broker of a Celery app.

There are three steps:

1. The `check_*` functions refuse a task that must not be published.
2. The routes are chosen. The Celery connector, which runs in the dashboard's own project, uses `get_route`. A worker
   that has claimed the recovery over HTTP uses `find_own_routes`, which allows only the worker's own queues.
3. `publish` rebuilds the original message and sends it.

A `Redelivery` is the letter's message with its recovery token. Its property `ORIGINAL_PROPERTY` has facts that the
worker noted at the failure, such as the broker and the routing. A *destination* is the name of a queue or, for a
broadcast on Redis, of a fanout exchange. `Exchange("")` is the default exchange, which delivers to the queue that the
routing key names.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from amqp.exceptions import ChannelError
from celery import Celery
from kombu.compression import compress
from kombu.entity import PERSISTENT_DELIVERY_MODE, Exchange, Queue

from deadletters.client.messaging.messages import (
    ORIGINAL_PROPERTY,
    READABLE_TYPES,
    ROUTING_HEADER,
    list_bindings,
    restart_task,
    route,
)
from deadletters.common.exceptions import DestinationMissing, PublishUnconfirmed, Unpublishable
from deadletters.common.publisher import Publisher
from deadletters.common.redelivery import Redelivery, remove_failure_headers
from deadletters.common.tokens import TOKEN_HEADER

BURST_SECONDS = 0.002
"""For this long after the broker has confirmed a message, the next is sent without testing the connection first.

That halves the round trips when many recoveries are published in a row.
"""
PICKLE_ADVICE = (
    "A pickle or a custom serializer can run any code. If you trust the dashboard and every holder of the source's "
    "token, pass allow_pickle=True to connect()."
)

_DROPPED_HEADERS = ("CC", "BCC", "x-deduplication-header", "redelivered")
# kombu's SQS transport accepts both spellings of the delay.
_DROPPED_PROPERTIES = ("expiration", "DelaySeconds", "delay_seconds", "MessageDeduplicationId")
_ADVICE = "Correct that, or choose another destination."

Route = tuple[Exchange, str]
"""An exchange and a routing key."""


def check_broker(message: Redelivery, addresses: Sequence[str]) -> None:
    """Raise Unpublishable if the task failed on another broker than the app's own, which `addresses` identify."""
    broker = message.properties.get(ORIGINAL_PROPERTY, {}).get("broker")  # A letter that names no broker passes.
    if broker and broker not in addresses:
        raise Unpublishable(
            f"The task failed on the broker {broker}, but this Celery app uses {addresses[0]}. If that is the same "
            "broker, or has replaced it, add the first address to the option broker_aliases."
        )


def can_run_code(content_type: str) -> bool:
    """Return True if decoding this content type could run code. An unknown serializer may be built on pickle."""
    return content_type not in (*READABLE_TYPES, "application/x-yaml", "text/plain")


def check_serializer(message: Redelivery) -> None:
    """Raise Unpublishable if decoding the body could run code."""
    content_type = message.properties.get("content_type")
    if content_type and can_run_code(content_type):
        raise Unpublishable(f"The task has the content type {content_type}. {PICKLE_ADVICE}")


def get_route(message: Redelivery, app: Celery) -> Route:
    """Return the exchange and routing key with which to publish a recovered task.

    Normally, the task goes straight to its queue through the default exchange. The original exchange is avoided,
    because it could also send a copy to queues where the task has succeeded.

    If the task's queue is unknown, its letter has an "exchange" property, and the task goes to that exchange.
    """
    exchange = message.properties.get("exchange", "")
    bindings = list_bindings(app.amqp.queues.values(), exchange) if exchange else []
    key = message.properties.get("routing_key", message.destination)
    if bindings:  # The app defines this exchange, so use that definition, which has the exchange's type.
        _, binding = bindings[0]
        return binding.exchange, key
    return Exchange(exchange), key


def list_own_destinations(queues: Sequence[Queue], *, is_amqp: bool) -> dict[str, Route]:
    """Return the route to each of a worker's `queues`, by queue name.

    On brokers other than AMQP, such as Redis, a broadcast has no queue. The result then also has a route for each
    fanout exchange, under the exchange's name.
    """
    exchanges = [binding.exchange for _, binding in list_bindings(queues, None)]
    broadcasts = {exchange.name: (exchange, "") for exchange in exchanges if exchange.type == "fanout" and not is_amqp}
    return {queue.name: (Exchange(""), queue.name) for queue in queues} | broadcasts


def find_own_routes(message: Redelivery, queues: Sequence[Queue], *, is_amqp: bool) -> list[Route]:
    """Return the routes on which this worker publishes a recovery that it has claimed from the dashboard.

    The routes lead only to the worker's own `queues`, whatever exchange or routing key the dashboard has sent.

    Raises:
        Unpublishable: The worker does not consume the task's queue.
    """
    own = list_own_destinations(queues, is_amqp=is_amqp)
    if message.destination not in own:
        raise Unpublishable(f'The worker does not consume the queue "{message.destination}".')
    exchange, key = message.properties.get("exchange"), message.properties.get("routing_key", "")
    own_exchange, _ = own[message.destination]
    if own_exchange.name:  # Only the route of a broadcast has a named exchange.
        # A letter without an exchange is meant for a queue, whose name happens to be the same as the exchange's.
        return [(own_exchange, key) if exchange else (Exchange(""), message.destination)]
    # A letter has an exchange if its exact queue is unknown. Send the task to each of this worker's queues to which
    # that exchange would deliver it.
    names = {queue.name for queue in route(queues, exchange, key)} if exchange else set()
    return [(Exchange(""), name) for name in sorted(names or {message.destination})]


def publish(message: Redelivery, routes: Sequence[Route], publisher: Publisher) -> None:
    """Rebuild a recovered task's message with `_restore_message`, and publish it on each of `routes`.

    Raises:
        NotReady: The broker is unavailable, and certainly does not have the message.
        PublishUnconfirmed: The broker may have the message.
        Unpublishable: The broker has refused the message.
    """
    body, headers, properties = _restore_message(message, routes, publisher)
    for number, (exchange, key) in enumerate(routes):
        try:
            publisher.send(
                body,
                exchange=exchange,
                routing_key=key,
                headers=dict(headers),
                properties=properties,
                trust_seconds=BURST_SECONDS,
            )
        except Exception as error:
            if number > 0:  # The routes before this one have the message.
                raise PublishUnconfirmed(f"The task was sent to only some of its queues: {error}") from error
            if isinstance(error, DestinationMissing):
                raise Unpublishable(f'There is no queue "{message.destination}" on the broker. {_ADVICE}') from error
            if isinstance(error, ChannelError | Unpublishable):
                raise Unpublishable(f"The broker refused the message: {error}. {_ADVICE}") from error
            raise


def _restore_message(
    message: Redelivery, routes: Sequence[Route], publisher: Publisher
) -> tuple[bytes, dict[str, Any], dict[str, Any]]:
    """Return the `(body, headers, properties)` with which a failed task is published again.

    They are the original message's, with the recovery token added and the retries reset. Headers and properties that
    could delay, expire, copy or deduplicate the message are removed.
    """
    dropped = (*_DROPPED_PROPERTIES, "exchange", "routing_key")
    properties = {name: value for name, value in message.properties.items() if name not in dropped}
    original = properties.pop(ORIGINAL_PROPERTY, {})
    if not original:  # Such a letter may also lack its delivery mode.
        properties.setdefault("delivery_mode", PERSISTENT_DELIVERY_MODE)
    if properties.get("user_id") != publisher.connection.userid:  # RabbitMQ refuses the name of another user.
        properties.pop("user_id", None)
    headers = {
        name: value for name, value in remove_failure_headers(message.headers).items() if name not in _DROPPED_HEADERS
    }
    if task_id := _get_task_id(message):
        # A protocol 1 message has its ETA and retries in the body, but the headers that are set here override them.
        headers.setdefault("eta", original.get("eta"))
        headers = restart_task(headers, task_id=task_id, time_limits=original.get("time_limits"))
    headers[TOKEN_HEADER] = message.token
    body = message.body
    # The letter has the decompressed body, so compress it again as its sender did.
    if compression := original.get("compression"):
        # KeyError means that the compression library is not installed. The body is then sent uncompressed.
        with suppress(KeyError):
            body, headers["compression"] = compress(body, compression)
    # If the recovery bypasses the task's original exchange, send the original routing in a header. The worker puts it
    # back into `delivery_info`, so that the task sees the same values as when it failed.
    first_exchange, _ = routes[0]
    if not first_exchange.name and original.get("routing", {}).get("exchange"):
        headers[ROUTING_HEADER] = original["routing"]
    return body, headers, properties


def _get_task_id(message: Redelivery) -> str | None:
    """Return the Celery task ID of a message, or None if it has none."""
    # `identity` is normally the task ID. For a message without one, it is the name of a spool file instead. Protocol 1
    # has the task ID in the body, so finding `identity` there shows that it is a real task ID.
    if message.identity and message.identity.encode() in message.body:
        return message.identity
    return message.headers.get("id")
