"""Helpers for testing a project's handlers, projections and dead-letter hooks, without Celery or a broker.

- `run`, `apply` and `run_hook` call one handler, projection or hook directly.
- `drain`, defined in `flows`, delivers the messages that a test has queued, and those that their handlers send.
- `replay` runs the code of a dead letter that was downloaded from the dashboard.

The modules `replaying` and `rollback` are internal. They find the code for a downloaded letter, and undo its writes.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import UUID, uuid7

from deadletters.client.replay.exports import read_export
from deadletters.common.failures.failure import Failure, Subject
from queues.conf import conf, get_json_encoder
from queues.core.calling import call_with_message
from queues.core.exceptions import CannotReplay as CannotReplay
from queues.core.exceptions import NoHandler as NoHandler
from queues.core.handlers import Handler
from queues.core.hooks import StoredBody, get_hook_type, parse_hook_message
from queues.core.message_types import MessageType, get_type_name
from queues.core.messages import Message, MessageMeta, stream_uuid
from queues.core.new_messages import NewMessage
from queues.core.outcomes import Cause, FailureReason
from queues.core.payloads import EncodedPayload, decode_payload
from queues.core.registry import registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.testing.flows import Failed as Failed
from queues.testing.flows import FlowReport as FlowReport
from queues.testing.flows import Published as Published
from queues.testing.flows import drain as drain
from queues.testing.replaying import prepare_replay


def run[Payload](
    message_type: MessageType[Payload] | str,
    payload: Payload,
    *,
    headers: Mapping[str, str] | None = None,
    attempts: int = 1,
    delays: int = 0,
    message_id: UUID | None = None,
) -> object:
    """Call the handler of a message type directly, without a queue.

    The payload is encoded and decoded, so the handler sees the same values as in production. The handler's exceptions
    propagate to the test, and its database writes are not rolled back.

    Args:
        message_type: The type that the handler is registered for.
        payload: The payload, as accepted by `send`.
        headers: The value of `message.headers`.
        attempts: The value of `message.meta.attempts`, which is 1 for the first attempt.
        delays: The value of `message.meta.delays`: how many times the handler has already raised `Delay`.
        message_id: The value of `message.id`. By default, a new UUID.

    Returns:
        The handler's return value. An async handler is awaited.

    Raises:
        NoHandler: No handler is registered for the type.
        InvalidMessage: The payload cannot be encoded.
        PayloadMismatch: The type was passed by name, and the payload does not fit the handler's `MessageType`.

    Example:
        with pytest.raises(Terminal):
            testing.run("payments.ChargeCard", {"order_id": declined_order.pk})
    """
    name = get_type_name(message_type)
    handler = registry.get(name)
    # The registry also holds dead-letter hooks, which have `hook_for` set. Those are called with `run_hook`.
    if handler is None or handler.hook_for is not None:
        raise NoHandler(f"No handler is registered for {name}.")
    encoded = _encode(message_type, payload)
    message = _build_message(handler, INBOX, handler.type, encoded, attempts=attempts, delays=delays)
    message = message._replace(id=message_id or message.id, headers=headers or {})
    return call_with_message(handler.get_entry_point(encoded.unset), message)


def apply(
    perspective: str,
    event_type: str,
    data: Any,
    *,
    stream: str | UUID = "test",
    version: int = 1,
    headers: Mapping[str, str] | None = None,
) -> object:
    """Call a perspective's projection directly with one event.

    The event is not stored, and the perspective's position in the stream is neither read nor advanced. The
    projection's exceptions propagate to the test.

    Args:
        perspective: The perspective's name.
        event_type: One of the event types that the projection is registered for.
        data: The payload, as accepted by `append_event`.
        stream: The name or ID of the event's stream.
        version: The event's number within its stream, starting at 1.
        headers: The value of `event.headers`.

    Returns:
        The projection's return value.

    Raises:
        NoHandler: No projection applies this type of event to the perspective.
        InvalidMessage: `data` cannot be encoded.

    Example:
        testing.apply("totals", "orders.LineAdded", {"cents": 700}, stream="order-1042")
        assert OrderTotal.objects.get().cents == 700
    """
    projection = registry.projection(perspective)
    # Maps each name of an event type, including its names before or after a rename, to the name that is registered.
    applied_types = registry.with_other_names(projection.event_types) if projection else {}
    if projection is None or event_type not in applied_types:
        raise NoHandler(f"No projection applies {event_type} to {perspective}.")
    message = _build_message(projection.handler, PERSPECTIVES, applied_types[event_type], _encode(event_type, data))
    meta = message.meta._replace(stream=str(stream), stream_id=stream_uuid(stream), version=version)
    return call_with_message(projection.handler.function, message._replace(headers=headers or {}, meta=meta))


def run_hook[Payload](
    message_type: MessageType[Payload] | str,
    payload: Payload,
    *,
    failure: Failure | None = None,
    subjects: Sequence[Subject] = (),
    cause: Cause = Cause.ATTEMPTS_EXHAUSTED,
    reason: FailureReason = FailureReason.UNKNOWN,
    headers: Mapping[str, str] | None = None,
    occurrence_count: int = 1,
    is_recovery_scheduled: bool = False,
    attempts: int = 1,
    delays: int = 0,
) -> object:
    """Call the `@on_dead_letter` hook of a message type directly, as if a message had been dead-lettered.

    No dead letter is stored. The hook's exceptions propagate to the test.

    Args:
        message_type: The type that the hook is registered for.
        payload: The payload of the failed message, which the hook reads as `letter.payload`.
        failure: The value of `letter.failure`. `queues.attribution(exception)` builds one from an exception.
        subjects: Subjects of earlier attempts or of rules. `letter.subjects` has these after those of `failure`.
        cause: The value of `letter.cause`: why the message was dead-lettered.
        reason: The value of `letter.reason`: the category of the error.
        headers: The value of `letter.headers`.
        occurrence_count: How many times the message has been dead-lettered, including this time.
        is_recovery_scheduled: True to simulate a letter that a policy is going to send again.
        attempts: The attempt number of the hook call itself (`letter.meta.attempts`), not of the failed message.
        delays: How many times the hook has already raised `Delay` (`letter.meta.delays`).

    Returns:
        The hook's return value.

    Raises:
        NoHandler: No hook is registered for the type.
        InvalidMessage: The payload cannot be encoded.

    Example:
        testing.run_hook("payments.ChargeCard", {"order_id": order.pk})
        order.refresh_from_db()
        assert order.status == "payment_failed"
    """
    name = get_type_name(message_type)
    handler = registry.get(get_hook_type(name))
    if handler is None or handler.hook_for is None:
        raise NoHandler(f"No dead-letter hook is registered for {name}.")
    # In production, a hook is triggered by an inbox message that describes the dead letter. Build such a message.
    notification = {
        "dead_letter_id": str(uuid7()),
        "source": INBOX,
        "message_id": str(uuid7()),
        "type": name,
        "attempts": 1,
        "generation": conf().generation,
        "cause": str(cause),
        "reason": int(reason),
        "occurrence_count": occurrence_count,
        "failure": None if failure is None else {"text": failure.text, **(failure.structure() or {})},
    }
    message = _build_message(
        handler, INBOX, handler.type, _encode(name, notification), attempts=attempts, delays=delays
    )
    limits = conf().payload_limits()
    encoded = _encode(message_type, payload)
    metadata = json.dumps({"headers": dict(headers or {})})
    # The failed message's payload and headers would be read from the stored letter. Supply them through `read` instead.
    body = StoredBody(event_data=encoded.json, metadata=metadata, envelope_raw=encoded.raw)
    letter = parse_hook_message(message, read=lambda _: body, limits=limits)
    all_subjects = tuple(dict.fromkeys([*letter.subjects, *subjects]))
    letter = replace(letter, subjects=all_subjects, is_recovery_scheduled=is_recovery_scheduled)
    return call_with_message(handler.function, letter)


def replay(
    path: str | Path,
    *,
    letter: str | UUID | None = None,
    payload: str | Path | None = None,
    allow_pickle: bool = False,
    by_position: bool = False,
    accept_logged_errors: bool = False,
) -> object:
    """Call the handler, projection or Celery task of a dead letter that was downloaded from the dashboard.

    The code's exceptions propagate, so the test fails until the bug is fixed. Unlike the command `dead_letters replay`,
    this function leaves database writes in place, for the test to check.

    Args:
        path: The downloaded JSON or JSON Lines file.
        letter: The ID of the letter, if the file has several.
        payload: The path of a download of the unmasked payload, to use instead of the masked payload in `path`.
        allow_pickle: For a Celery task, allow unpickling that download, which can run any code.
        by_position: For a Celery task, pass the arguments as they were sent, even if its parameters have changed.
        accept_logged_errors: For a Celery task, return the result even if the task logs an error.

    Returns:
        The return value of the handler, projection or task.

    Raises:
        CannotReplay: A file is invalid, or the call needs `allow_pickle` or `by_position`. Also raised if the code
            succeeds with a payload that has masked values. The real values could still make it fail.
        NoHandler: The project does not have the letter's handler, projection or task.

    Example:
        def test_order_1042_is_charged():
            testing.replay("tests/letter.json")
    """
    export = read_export(path, letter, payload)
    return prepare_replay(
        export, allow_pickle=allow_pickle, by_position=by_position, accept_logged_errors=accept_logged_errors
    ).run_in_test()


def _encode(message_type: MessageType[Any] | str, payload: object) -> EncodedPayload:
    return NewMessage(type=message_type, payload=payload).encode(conf().payload_limits(), encoder=get_json_encoder())


def _build_message(
    handler: Handler, source: str, message_type: str, encoded: EncodedPayload, *, attempts: int = 1, delays: int = 0
) -> Message:
    """Build the `Message` that a drainer would pass to `handler`."""
    limits = conf().payload_limits()
    meta = MessageMeta(
        attempts=attempts,
        delays=delays,
        cycle=1,
        source=source,
        position=0,
        stream=None,
        stream_id=None,
        sent_at=None,
        max_attempts=conf().get_retry_limits(source, handler).max_attempts,
        dead_letter_id=None,
    )
    decoded = decode_payload(encoded.json, encoded.raw, limits=limits)
    return Message(id=uuid7(), type=message_type, payload=decoded, headers={}, meta=meta, raw=encoded.raw)
