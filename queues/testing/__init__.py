"""Helpers for testing a project's handlers, projections and dead-letter hooks.

The public names are in this file. The `replay` command also uses `replaying` and `rollback`.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import UUID

from uuid_utils.compat import uuid7

from deadletters.client.replay.exports import read_export
from deadletters.common.failures.failure import Failure
from queues.conf import conf, get_json_encoder
from queues.core.calling import call_with_message
from queues.core.exceptions import CannotReplay as CannotReplay
from queues.core.exceptions import NoHandler as NoHandler
from queues.core.hooks import StoredBody, get_hook_type, parse_hook_message
from queues.core.messages import Message, MessageMeta, stream_uuid
from queues.core.outcomes import Cause, FailureReason
from queues.core.payloads import decode_payload, encode_payload
from queues.core.registry import Handler, registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.testing.flows import Failed as Failed
from queues.testing.flows import FlowReport as FlowReport
from queues.testing.flows import Published as Published
from queues.testing.flows import drain as drain
from queues.testing.replaying import prepare_replay


def run(
    message_type: str,
    payload: Any,
    *,
    headers: Mapping[str, str] | None = None,
    attempts: int = 1,
    delays: int = 0,
    message_id: UUID | None = None,
) -> object:
    """Call a type's handler, without a queue, and return its result. Its exceptions propagate.

    The payload is encoded and decoded, so the handler sees the same values as in production.

    Raises:
        NoHandler: No handler is registered for the type.
    """
    handler = registry.get(message_type)
    if handler is None or handler.hook_for is not None:
        raise NoHandler(f"No handler is registered for {message_type}.")
    message = _build_message(handler, INBOX, handler.type, payload, attempts=attempts, delays=delays)
    return call_with_message(handler.function, message._replace(id=message_id or message.id, headers=headers or {}))


def apply(
    perspective: str,
    event_type: str,
    data: Any,
    *,
    stream: str | UUID = "test",
    version: int = 1,
    headers: Mapping[str, str] | None = None,
) -> object:
    """Call a perspective's projection with one event, like `run`. The cursor is neither read nor advanced.

    Raises:
        NoHandler: No projection applies this type of event to the perspective.
    """
    projection = registry.projection(perspective)
    applied_types = registry.with_other_names(projection.event_types) if projection else {}
    if projection is None or event_type not in applied_types:
        raise NoHandler(f"No projection applies {event_type} to {perspective}.")
    message = _build_message(projection.handler, PERSPECTIVES, applied_types[event_type], data)
    meta = message.meta._replace(stream=str(stream), stream_id=stream_uuid(stream), version=version)
    return call_with_message(projection.handler.function, message._replace(headers=headers or {}, meta=meta))


def run_hook(
    message_type: str,
    payload: Any,
    *,
    failure: Failure | None = None,
    cause: Cause = Cause.ATTEMPTS_EXHAUSTED,
    reason: FailureReason = FailureReason.UNKNOWN,
    headers: Mapping[str, str] | None = None,
    occurrence_count: int = 1,
    is_recovery_scheduled: bool = False,
    attempts: int = 1,
    delays: int = 0,
) -> object:
    """Call a type's dead-letter hook, like `run`, as if a message with this payload had been dead-lettered.

    `attempts` and `delays` are those of the hook. The other arguments describe the dead letter.

    Raises:
        NoHandler: No hook is registered for the type.
    """
    handler = registry.get(get_hook_type(message_type))
    if handler is None or handler.hook_for is None:
        raise NoHandler(f"No dead-letter hook is registered for {message_type}.")
    notification = {
        "dead_letter_id": str(uuid7()),
        "source": INBOX,
        "message_id": str(uuid7()),
        "type": message_type,
        "attempts": 1,
        "generation": conf().generation,
        "cause": str(cause),
        "reason": int(reason),
        "occurrence_count": occurrence_count,
        "failure": None if failure is None else {"text": failure.text, **(failure.structure() or {})},
    }
    message = _build_message(handler, INBOX, handler.type, notification, attempts=attempts, delays=delays)
    limits = conf().payload_limits()
    encoded = encode_payload(payload, encoder=get_json_encoder(), limits=limits)
    metadata = json.dumps({"headers": dict(headers or {})})
    body = StoredBody(event_data=encoded.json, metadata=metadata, envelope_raw=encoded.raw)
    letter = parse_hook_message(message, read=lambda _: body, limits=limits)
    return call_with_message(handler.function, replace(letter, is_recovery_scheduled=is_recovery_scheduled))


def replay(
    path: str | Path,
    *,
    letter: str | UUID | None = None,
    payload: str | Path | None = None,
    allow_pickle: bool = False,
    by_position: bool = False,
    accept_logged_errors: bool = False,
) -> object:
    """Call the handler, projection or Celery task of an exported dead letter, and return its result.

    The arguments and errors are those of `deadletters.client.testing.replay`. Unlike `dead_letters replay`, this leaves
    database writes in place, for the test to check.
    """
    export = read_export(path, letter, payload)
    return prepare_replay(
        export, allow_pickle=allow_pickle, by_position=by_position, accept_logged_errors=accept_logged_errors
    ).run_in_test()


def _build_message(
    handler: Handler, source: str, message_type: str, payload: Any, *, attempts: int = 1, delays: int = 0
) -> Message:
    limits = conf().payload_limits()
    encoded = encode_payload(payload, encoder=get_json_encoder(), limits=limits)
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
