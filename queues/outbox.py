"""The transactional outbox: messages for other services, published after the caller's transaction commits.

Application code calls `publish`, which only stores the message. A drainer later calls `deliver`, which hands the
message to a *transport*, the adapter for one type of broker (see `queues.transports`).
"""

import json
from collections.abc import Mapping
from datetime import timedelta
from functools import partial
from typing import Unpack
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
from queues.core.message_types import MessageType
from queues.core.messages import MAX_NAME_LENGTH
from queues.core.new_messages import NewMessage
from queues.core.outcomes import Terminal
from queues.core.payloads import get_unset
from queues.core.sources import OUTBOX
from queues.inbox import Receipt, SendOptions, build_row, check_not_behind_own_letter
from queues.store import messages
from queues.transports.base import OutgoingMessage
from queues.transports.cloudevents import MAX_UNSET_LENGTH
from queues.transports.routes import get_transport
from queues.workers import circuits, wakeups


def publish[Payload](
    message_type: MessageType[Payload] | str,
    payload: Payload,
    *,
    destination: str,
    headers: Mapping[str, str] | None = None,
    stream: str | UUID | None = None,
    delay: timedelta = timedelta(0),
    message_id: UUID | None = None,
    max_attempts: int | None = None,
    max_delays: int | None = None,
) -> Receipt:
    """Queue a message in the outbox, to be published to another service.

    The message is stored in the current transaction, if there is one, so it is published only if that commits. The
    published body is the payload as compact UTF-8 JSON, with dictionary keys in their original order.

    Args:
        message_type: The type by which the receiver recognises the message, as in `send`.
        payload: A JSON value or an instance of the type's class, as in `send`.
        destination: A name that the ROUTES setting maps to a transport. By default, also the queue or topic name.
        headers: Up to 100 string headers. Request IDs are inherited as in `send`.
        stream: A name or UUID. Messages in the same stream are published in order.
        delay: The time to wait before the first attempt.
        message_id: An idempotency key. A repeated ID is ignored only while the first message is still in the outbox.
            After that, detecting duplicates is up to the receiver. Use a different ID for each destination.
        max_attempts: Overrides the MAX_ATTEMPTS setting for this message. -1 means unlimited.
        max_delays: Overrides the MAX_DELAYS setting for this message. -1 means unlimited.

    Returns:
        A `Receipt` with the message's ID. Its `is_new` is False if `message_id` was a duplicate.

    Raises:
        InvalidMessage: An argument is invalid. For the payload, the error names the offending field. Also raised if
            the outbox has a message with this ID that has another type or destination, or if the list of a model's
            unset fields does not fit into a header.

    Example:
        publish("orders.Paid", {"order_id": 1042}, destination="warehouse.orders")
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
    adapter = message_type.adapter if isinstance(message_type, MessageType) else None
    if adapter and adapter.has_fields_set:  # Only a model needs its list of unset fields.
        is_too_long = len(get_unset(json.loads(row.metadata))) > MAX_UNSET_LENGTH
        if is_too_long and not is_atomic(destination):  # The inbox transport needs no header.
            raise InvalidMessage(
                "the list of the payload's unset fields is too long for a header. Split the payload into several"
                " messages, or set every field of its items"
            )
    check_not_behind_own_letter(OUTBOX, [row])
    is_new = messages.insert_outgoing(row, destination)
    if is_new:
        wakeups.wake(OUTBOX)
    return Receipt(message_id=row.message_id, is_new=is_new)


async def apublish[Payload](
    message_type: MessageType[Payload] | str, payload: Payload, *, destination: str, **options: Unpack[SendOptions]
) -> Receipt:
    """Queue a message in the outbox from async code. The arguments, result and errors are those of `publish`.

    Inside an atomic handler, the message is stored in the handler's transaction.

    Example:
        receipt = await apublish("orders.Paid", {"order_id": 1042}, destination="warehouse.orders")
    """
    return await sync_to_async(partial(publish, message_type, payload, destination=destination, **options))()


def is_atomic(destination: str | None) -> bool:
    """Return True if the destination's transport must run in the transaction that deletes the outbox row.

    One such transport is the inbox transport, which writes to the same database. If the ROUTES setting gives the
    destination no usable transport, the result is False.
    """
    try:
        return get_transport(destination).atomic
    except NoRoute, NotReady:
        return False


def deliver(message: OutgoingMessage) -> None:
    """Publish an outbox message through the transport of its destination. Thread-safe.

    The result is reported to the destination's circuit breaker, which suspends publishing after repeated failures.

    Raises:
        NotReady: The destination is unreachable, or is missing from the ROUTES setting. The attempt does not count
            towards `max_attempts`.
        DestinationTimeout: The destination has been unavailable for longer than TRANSPORT_MAX_WAIT_SECONDS.
        PublishUnconfirmed: The destination did not confirm the message, but may have received it.
        NoRoute: The message has no destination.
        Terminal: The message exceeds a limit of the destination, so another attempt cannot help.
    """
    destination = message.destination or ""
    try:
        # Raises `NotReady` while the circuit breaker has suspended publishing.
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
