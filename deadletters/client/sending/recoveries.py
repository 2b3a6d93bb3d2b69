"""Publish a recovered task with the settings of a Celery app."""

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
"""In a burst, the previous confirmation shows that the connection works, which halves the round trips."""
PICKLE_ADVICE = (
    "A pickle or a custom serializer can run any code. If you trust the dashboard and every holder of the source's "
    "token, pass allow_pickle=True to connect()."
)

_DROPPED_HEADERS = ("CC", "BCC", "x-deduplication-header", "redelivered")
_DROPPED_PROPERTIES = ("expiration", "DelaySeconds", "MessageDeduplicationId")
_ADVICE = "Correct that, or choose another destination."

Route = tuple[Exchange, str]
"""An exchange and a routing key."""


def check_broker(message: Redelivery, addresses: Sequence[str]) -> None:
    """Raise Unpublishable if the task failed on a broker that has none of these addresses."""
    broker = message.properties.get(ORIGINAL_PROPERTY, {}).get("broker")  # Older letters do not name their broker.
    if broker and broker not in addresses:
        raise Unpublishable(
            f"The task failed on the broker {broker}, but this Celery app uses {addresses[0]}. If that is the same "
            "broker, or has replaced it, add the first address to the option broker_aliases."
        )


def can_run_code(content_type: str) -> bool:
    """Return True if decoding such a body could run code. An unknown serializer may be built on pickle."""
    return content_type not in (*READABLE_TYPES, "application/x-yaml", "text/plain")


def check_serializer(message: Redelivery) -> None:
    """Raise Unpublishable if decoding the body could run code."""
    content_type = message.properties.get("content_type")
    if content_type and can_run_code(content_type):
        raise Unpublishable(f"The task has the content type {content_type}. {PICKLE_ADVICE}")


def get_route(message: Redelivery, app: Celery) -> Route:
    """Return the route to the task's queue. Only if that is unknown does it use the original exchange."""
    # The original exchange could also route a copy to queues where the task has succeeded.
    exchange = message.properties.get("exchange", "")
    bindings = list_bindings(app.amqp.queues.values(), exchange) if exchange else []
    key = message.properties.get("routing_key", message.destination)
    if bindings:
        _, binding = bindings[0]
        return binding.exchange, key
    return Exchange(exchange), key


def list_own_destinations(queues: Sequence[Queue], *, is_amqp: bool) -> dict[str, Route]:
    """Return the routes that reach a worker's own queues, by destination. On Redis, a broadcast has no queue."""
    exchanges = [binding.exchange for _, binding in list_bindings(queues, None)]
    broadcasts = {exchange.name: (exchange, "") for exchange in exchanges if exchange.type == "fanout" and not is_amqp}
    return {queue.name: (Exchange(""), queue.name) for queue in queues} | broadcasts


def find_own_routes(message: Redelivery, queues: Sequence[Queue], *, is_amqp: bool) -> list[Route]:
    """Return routes that reach no queues but a worker's own, whatever the dashboard has sent.

    Raises:
        Unpublishable: The worker does not consume the task's queue.
    """
    own = list_own_destinations(queues, is_amqp=is_amqp)
    if message.destination not in own:
        raise Unpublishable(f'The worker does not consume the queue "{message.destination}".')
    exchange, key = message.properties.get("exchange"), message.properties.get("routing_key", "")
    own_exchange, _ = own[message.destination]
    if own_exchange.name:  # The destination is a broadcast. A queue is reached through the nameless default exchange.
        return [(own_exchange, key) if exchange else (Exchange(""), message.destination)]
    names = {queue.name for queue in route(queues, exchange, key)} if exchange else set()
    return [(Exchange(""), name) for name in sorted(names or {message.destination})]


def publish(message: Redelivery, routes: Sequence[Route], publisher: Publisher) -> None:
    """Send the original message on each route. `_restore_message` makes every change to it.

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
            if number > 0:
                raise PublishUnconfirmed(f"The task was sent to only some of its queues: {error}") from error
            if isinstance(error, DestinationMissing):
                raise Unpublishable(f'There is no queue "{message.destination}" on the broker. {_ADVICE}') from error
            if isinstance(error, ChannelError | Unpublishable):
                raise Unpublishable(f"The broker refused the message: {error}. {_ADVICE}") from error
            raise


def _restore_message(
    message: Redelivery, routes: Sequence[Route], publisher: Publisher
) -> tuple[bytes, dict[str, Any], dict[str, Any]]:
    """Return the body, headers and properties to publish."""
    dropped = (*_DROPPED_PROPERTIES, "exchange", "routing_key")
    properties = {name: value for name, value in message.properties.items() if name not in dropped}
    original = properties.pop(ORIGINAL_PROPERTY, {})
    if not original:  # Older letters have only a few properties.
        properties.setdefault("delivery_mode", PERSISTENT_DELIVERY_MODE)
    if properties.get("user_id") != publisher.connection.userid:  # RabbitMQ refuses the name of another user.
        properties.pop("user_id", None)
    headers = {
        name: value for name, value in remove_failure_headers(message.headers).items() if name not in _DROPPED_HEADERS
    }
    if task_id := _get_task_id(message):
        # These headers also override the fields in the body of a protocol 1 message.
        headers.setdefault("eta", original.get("eta"))
        headers = restart_task(headers, task_id=task_id, time_limits=original.get("time_limits"))
    headers[TOKEN_HEADER] = message.token
    body = message.body
    if compression := original.get("compression"):
        with suppress(KeyError):  # Its library has been removed. Every worker reads an uncompressed body.
            body, headers["compression"] = compress(body, compression)
    first_exchange, _ = routes[0]
    if not first_exchange.name and original.get("routing", {}).get("exchange"):
        headers[ROUTING_HEADER] = original["routing"]
    return body, headers, properties


def _get_task_id(message: Redelivery) -> str | None:
    # Protocol 1 has the ID in the body. A message without a task ID has the name of its spool file as its identity.
    if message.identity and message.identity.encode() in message.body:
        return message.identity
    return message.headers.get("id")
