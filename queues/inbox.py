"""Send messages to the inbox, and cancel them. The inbox is the queue for this project's own handlers."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from difflib import get_close_matches
from functools import partial
from typing import Any, TypedDict, Unpack
from uuid import UUID, uuid7

from asgiref.sync import sync_to_async
from django.conf import settings

from deadletters.common.request_ids import is_request_id
from deadletters.common.scheduled_runs import RUNS_KEY, Run
from deadletters.common.text import is_storable_text
from queues.conf import conf, get_json_encoder
from queues.core import calling, hooks, tracing
from queues.core.exceptions import InvalidMessage
from queues.core.message_types import MessageType, get_type_name
from queues.core.messages import as_uuid, stream_uuid
from queues.core.new_messages import MAX_HEADERS, NewMessage, validate
from queues.core.outcomes import Terminal
from queues.core.registry import registry
from queues.core.sources import INBOX
from queues.logs import get_logger
from queues.masking.documents import mask
from queues.models import ServiceInstance, StreamBlock
from queues.store.messages import MessageRow, delete_unclaimed, insert
from queues.workers import wakeups

log = get_logger(__name__)

MAX_REQUEST_ID_LENGTH = 500
# A message inherits request IDs (see `_add_request_ids`) only while its headers stay within these two limits. They are
# lower than the limits of a receiving inbox and of AMQP, to leave room for the headers that a transport adds.
MAX_HEADERS_WITH_IDS = MAX_HEADERS - 10
MAX_HEADER_BYTES_WITH_IDS = 64_000


@dataclass(frozen=True, kw_only=True)
class Receipt:
    """The result of sending a message. `is_new` is False if the id was a duplicate and nothing was stored."""

    message_id: UUID
    is_new: bool


class SendOptions(TypedDict, total=False):
    """The optional keyword arguments of `send` and `publish`."""

    headers: Mapping[str, str] | None
    stream: str | UUID | None
    delay: timedelta
    message_id: UUID | None
    max_attempts: int | None
    max_delays: int | None


def send[Payload](
    message_type: MessageType[Payload] | str,
    payload: Payload,
    *,
    headers: Mapping[str, str] | None = None,
    stream: str | UUID | None = None,
    delay: timedelta = timedelta(0),
    message_id: UUID | None = None,
    max_attempts: int | None = None,
    max_delays: int | None = None,
) -> Receipt:
    """Queue a message in the inbox, for the handler of its type.

    The message is stored in the current transaction, if there is one, so the handler runs only if that commits.
    With the DEBUG setting, a warning is logged if the type has no handler. The message is stored anyway.

    Args:
        message_type: The type that a handler is registered for: a `MessageType`, or a name of up to 500 characters.
        payload: A JSON value of up to MAX_PAYLOAD_BYTES. The handler receives an equal value, although the order of
            dictionary keys may differ. Other objects are converted by the JSON_ENCODER setting; see `PayloadEncoder`.
            For a `MessageType`, an instance of its class.
        headers: Up to 100 string headers. When a handler calls `send`, the new message also inherits request IDs, such
            as the header "correlation-id", from the message that is being handled.
        stream: A name or UUID. Messages in the same stream are handled in order, one at a time.
        delay: The time to wait before the first attempt. The message keeps its place in its stream, so later messages
            of that stream wait at least as long.
        message_id: An idempotency key. Passing the same ID again within DEDUPLICATION_DAYS stores nothing. Nor does
            passing the ID of a message that is still queued or is an unrecovered dead letter.
        max_attempts: Overrides the handler's limit on failed attempts. -1 means unlimited.
        max_delays: Overrides the handler's limit on raising `Delay`. -1 means unlimited.

    Returns:
        A `Receipt` with the message's ID. Its `is_new` is False if `message_id` was a duplicate.

    Raises:
        InvalidMessage: An argument is invalid, or `message_id` belongs to a message of another type. For the payload,
            the error names the offending field.

    Example:
        with transaction.atomic():
            order = Order.objects.create(status="new")
            send("payments.ChargeCard", {"order_id": order.pk})
    """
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
    return send_many([message])[0]


async def asend[Payload](
    message_type: MessageType[Payload] | str, payload: Payload, **options: Unpack[SendOptions]
) -> Receipt:
    """Queue a message in the inbox from async code. The arguments, result and errors are those of `send`.

    Inside an atomic handler, the message is stored in the handler's transaction.

    Example:
        receipt = await asend("payments.ChargeCard", {"order_id": 1042})
    """
    return await sync_to_async(partial(send, message_type, payload, **options))()


def send_many(messages: Sequence[NewMessage]) -> list[Receipt]:
    """Queue several messages in the inbox with one INSERT, in the current transaction if there is one.

    Args:
        messages: The messages. The attributes of `NewMessage` correspond to the arguments of `send`.

    Returns:
        One `Receipt` for each message, in the same order.

    Raises:
        InvalidMessage: One of the messages is invalid. In that case, no message is stored.

    Example:
        send_many([NewMessage(type="orders.Ship", payload={"order_id": pk}) for pk in order_ids])
    """
    return send_rows([build_row(message) for message in messages])


def send_rows(rows: Sequence[MessageRow]) -> list[Receipt]:
    """Queue messages that `build_row` has prepared. See `send_many`."""
    check_not_behind_own_letter(INBOX, rows)
    inserted_ids = insert(rows)
    wakeups.wake_for_types(row.message_type for row in rows if row.message_id in inserted_ids)
    if settings.DEBUG:
        for message_type, hint in explain_missing_handlers({row.message_type for row in rows}):
            log.warning("message_type_has_no_handler", message_type=message_type, hint=hint)
    receipts = []
    for row in rows:
        receipts.append(Receipt(message_id=row.message_id, is_new=row.message_id in inserted_ids))
        inserted_ids.discard(row.message_id)  # If an id is repeated, only its first message is new.
    return receipts


def check_not_behind_own_letter(queue: str, rows: Sequence[MessageRow]) -> None:
    """Raise `Terminal` if the caller is a hook, and one of `rows` is for the stream that the hook's letter blocks."""
    letter_id = calling.hook_letter_id.get()
    if letter_id is None or not (stream_ids := {row.stream_id for row in rows if row.stream_id}):
        return
    if StreamBlock.objects.filter(dead_letter_id=letter_id, queue=queue, stream_id__in=stream_ids).exists():
        raise Terminal(
            "A hook sent a message to the stream that its own letter blocks. The message would run only after that"
            " letter's recovery. Send it without a stream, and make the failed handler check that its work is still"
            " wanted."
        )


def explain_missing_handlers(message_types: set[str]) -> Iterator[tuple[str, str]]:
    """Yield (message type, hint) for each of `message_types` that neither this process nor a live worker handles.

    If a handled type has a similar name, the hint suggests that name.
    """
    handled_types = set(registry.types())
    if message_types <= handled_types:
        return
    for instance in ServiceInstance.objects.live():  # The handler may be in another project that shares the database.
        handled_types.update(instance.types)

    # Never suggest the internal message types that call dead-letter hooks.
    candidates = {name.lower(): name for name in handled_types if not name.startswith(hooks.PREFIX)}
    for message_type in sorted(message_types - handled_types):
        hint = "Register one with @handles in the handlers.py of an installed app."
        matches = get_close_matches(message_type.lower(), candidates, n=1)
        if matches:
            hint = f"Did you mean {candidates[matches[0]]}?"
        yield message_type, hint


def cancel(message_id: UUID | str | Receipt) -> bool:
    """Remove a due or scheduled inbox message, in the current transaction if there is one.

    Once the transaction commits, the handler is never called, the message's stream continues without it, and its ID
    can be sent again. Until then, workers skip the message, and the later messages of its stream wait.

    Args:
        message_id: The ID as a UUID or a hyphenated string, or the `Receipt` that `send` has returned.

    Returns:
        True if the message was removed. False if nothing was changed, for one of these reasons:

        - The message is not in the inbox.
        - A worker has claimed or attempted the message, or an operator has stopped it.
        - The message is a recovery, or the call of a dead-letter hook.

    Raises:
        InvalidMessage: The argument is not a message ID.
        django.db.OperationalError: The transaction uses REPEATABLE READ or SERIALIZABLE, and the message has changed
            since its snapshot. Retry the transaction, as after any serialization failure.

    Example:
        receipt = send("orders.RemindToPay", {"order_id": 1042}, delay=timedelta(days=7))
        is_cancelled = cancel(receipt.message_id)  # Later, when the customer has paid.
    """
    if isinstance(message_id, Receipt):
        message_id = message_id.message_id
    parsed_id = as_uuid(str(message_id))
    if parsed_id is None:
        raise InvalidMessage("the id must be a UUID, a UUID as a hyphenated string, or the Receipt from send()")
    is_cancelled = delete_unclaimed(parsed_id)
    if is_cancelled:
        wakeups.wake(INBOX)  # The next message of its stream may be due.
    return is_cancelled


def build_row(
    message: NewMessage,
    *,
    keep_bytes: bool = False,
    is_periodic: bool = False,
    runs: Sequence[Run] = (),
    unset: str = "",
) -> MessageRow:
    """Validate a message and convert it to the column values of its row. Nothing is stored yet.

    With `keep_bytes`, the row also has the payload's exact JSON bytes, because jsonb does not keep the order of keys.
    `is_periodic` marks the message of a schedule, and `runs` names its entry. `unset` lists the unset fields of a
    payload from another service.

    Raises:
        InvalidMessage: The message cannot be stored.
        Terminal: See `calling.check_may_send`.
    """
    calling.check_may_send()
    validate(message)
    encoded = message.encode(conf().payload_limits(), encoder=get_json_encoder(), keep_bytes=keep_bytes)
    metadata: dict[str, Any] = {}
    headers = _add_request_ids({**tracing.get_trace_headers(), **message.headers})
    if headers:
        metadata["headers"] = headers
    if message.stream is not None:
        metadata["stream"] = str(message.stream)
        if message.delay:  # Coalescing compares the delays. The due time does not show them, because it can be moved.
            metadata["delay_seconds"] = message.delay.total_seconds()
    # The names of a task's positional arguments. The dashboard uses them to label the arguments and mask secret ones.
    if message.parameters:
        metadata["parameters"] = message.parameters
    if is_periodic:
        metadata["is_periodic"] = True
    if runs:
        metadata[RUNS_KEY] = [run.as_json() for run in runs]
    if encoded.unset or unset:
        metadata["unset"] = encoded.unset or unset
    return MessageRow(
        message_id=message.id or uuid7(),
        deduplicate=message.id is not None,
        message_type=get_type_name(message.type),
        event_data=encoded.json,
        metadata=json.dumps(metadata),
        envelope_raw=encoded.raw,
        envelope_bytes=encoded.size,
        stream_id=stream_uuid(message.stream),
        delay=message.delay,
        max_attempts=message.max_attempts,
        max_delays=message.max_delays,
    )


def _add_request_ids(own_headers: dict[str, str]) -> dict[str, str]:
    """Return a new message's headers, plus the request IDs that it inherits when it is sent from inside a handler.

    Request IDs are headers such as "correlation-id". They are copied from the message that the handler is processing,
    so that an operator can find all the dead letters of one request by its ID.

    The new message's own headers take precedence. An ID that looks like a secret or is too large is not copied.
    """
    headers = own_headers
    parent_headers = calling.current_headers.get() or {}
    for name, value in parent_headers.items():
        if not is_request_id(name) or name.lower() in map(str.lower, headers):
            continue
        text = str(value) if type(value) is int else value
        if not is_storable_text(text) or len(text) > MAX_REQUEST_ID_LENGTH:
            continue
        is_secret = mask({name: text}) != {name: text}
        if is_secret:
            continue
        extended = {**headers, name: text}
        size = sum(len((key + item).encode()) for key, item in extended.items())
        if len(extended) <= MAX_HEADERS_WITH_IDS and size <= MAX_HEADER_BYTES_WITH_IDS:
            headers = extended
    return headers
