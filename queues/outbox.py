"""The transactional outbox: messages for other services, published after the caller's transaction commits."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Unpack
from uuid import UUID

from asgiref.sync import sync_to_async

from deadletters.common.text import is_storable_text
from queues.conf import conf
from queues.core.exceptions import (
    DestinationTimeout,
    InvalidMessage,
    NoRoute,
    NotReady,
    PublishUnconfirmed,
    Unpublishable,
)
from queues.core.messages import MAX_NAME_LENGTH, NewMessage
from queues.core.outcomes import Terminal
from queues.core.sources import OUTBOX
from queues.inbox import Receipt, SendOptions, build_row
from queues.store import messages
from queues.transports.base import OutgoingMessage
from queues.transports.routes import get_transport
from queues.workers import circuits, wakeups


def publish(
    message_type: str,
    payload: Any,
    *,
    destination: str,
    headers: Mapping[str, str] | None = None,
    stream: str | UUID | None = None,
    delay: timedelta = timedelta(0),
    message_id: UUID | None = None,
    max_attempts: int | None = None,
    max_delays: int | None = None,
) -> Receipt:
    """Store a message in the outbox, in the current transaction if there is one.

    A drainer publishes it through the transport that the ROUTES setting assigns to `destination`. The published body
    is the payload as compact UTF-8 JSON, with dictionary keys in their original order.

    The other arguments are those of `send`, except that `message_id` is deduplicated only against messages that are
    still in the outbox. After that, detecting duplicates is up to the receiver. Each destination needs its own id.

    Raises:
        InvalidMessage: An argument is invalid. For the payload, the error names the offending field. Also raised if
            the outbox has a message with this id for another destination.
    """
    if not is_storable_text(destination) or not 1 <= len(destination) <= MAX_NAME_LENGTH:
        raise InvalidMessage(f"the destination must be text of 1 to {MAX_NAME_LENGTH} characters")
    message = NewMessage(
        type=message_type,
        payload=payload,
        headers=headers or {},
        stream=stream,
        delay=delay,
        id=message_id,
        max_attempts=max_attempts,
        max_delays=max_delays,
    )
    row = build_row(message, keep_bytes=True)
    is_new = messages.insert_outgoing(row, destination)
    if is_new:
        wakeups.wake(OUTBOX)
    return Receipt(message_id=row.message_id, is_new=is_new)


async def apublish(message_type: str, payload: Any, *, destination: str, **options: Unpack[SendOptions]) -> Receipt:
    """Asynchronous version of `publish`. Inside an atomic handler, it joins the handler's transaction."""
    return await sync_to_async(publish)(message_type, payload, destination=destination, **options)


def is_atomic(destination: str | None) -> bool:
    """Return True if `deliver` must run in the transaction that deletes the outbox row."""
    try:
        return get_transport(destination).atomic
    except (NoRoute, NotReady):
        return False


def deliver(message: OutgoingMessage) -> None:
    """Publish a claimed message and report the result to the destination's circuit breaker. Thread-safe.

    Raises:
        NotReady: The destination is unreachable or has no route. This is the only exception that uses no attempt.
        DestinationTimeout: The destination has been unavailable for longer than TRANSPORT_MAX_WAIT_SECONDS.
        PublishUnconfirmed: The message may have been delivered.
        NoRoute: The message has no destination.
        Terminal: The message exceeds a limit of the destination, so another attempt cannot help.
    """
    destination = message.destination or ""
    try:
        circuits.check(destination)
        try:
            get_transport(message.destination).publish(message)
        except (NotReady, PublishUnconfirmed) as exc:
            circuits.record_failure(destination, exc)
            raise
        except Exception:
            circuits.record_success(destination)  # The problem is this message, not the destination.
            raise
        circuits.record_success(destination)
    except Unpublishable as exc:
        raise Terminal(exc) from exc
    except NotReady as exc:
        max_wait = conf().transport_max_wait_seconds
        if message.waited.total_seconds() > max_wait:
            raise DestinationTimeout(f"The message was not published within {max_wait:,.0f} seconds: {exc}") from exc
        raise
