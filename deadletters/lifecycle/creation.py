"""Create dead letters for the built-in queues.

There are three ways to create a letter:

- `move_failed`: a drainer gives up on a message.
- `move_manually`: an operator dead-letters a queued message.
- `add_rejected`: the inbox rejects a message from a broker.

Each function describes the failure as JSON, and an SQL function in `sql/arrival/` then writes the letter. All of this
happens in the caller's transaction.

The failures of other systems are imported by `deadletters.connectors.importing`.
"""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple
from uuid import UUID, uuid7

from deadletters.base import wakeups
from deadletters.common.failures.reasons import SourceReason
from deadletters.contents.errors.fingerprints import CUSTOM_KEY, compute_fingerprint
from deadletters.contents.payloads.secrets import load_message_secrets
from deadletters.lifecycle.rules import RUNS_ONCE
from deadletters.subjects import scan, secret_ids
from queues.conf import conf
from queues.core.dead_letters import FailedMessage, RejectedMessage
from queues.core.outcomes import Cause, FailureReason
from queues.core.sources import OUTBOX
from queues.db import execute, fetch_all
from queues.masking.quoted import Secrets


def move_failed(messages: Sequence[FailedMessage]) -> dict[UUID, UUID]:
    """Move claimed messages from their queue to the dead letters, with `deadletters_move_batch` in `move_calls.sql`.

    A message that fails during its recovery returns to its existing letter.

    Args:
        messages: Messages from one queue, which a worker has claimed under one lease.

    Returns:
        Letter ids by message id. A message is omitted if it has left the queue, or if the worker has lost its lease.

    Raises:
        ValueError: The messages have an empty `source` or `generation` (the worker's build).
    """
    if not messages:
        return {}
    first = messages[0]
    if not first.source or not first.generation:
        raise ValueError("A failed message must have a source and a generation.")

    @cache
    def load_secrets() -> Mapping[UUID, Secrets]:
        """Return the secrets in each message's payload. Called only if a fingerprint needs to hide them."""
        message_ids = [message.source_id for message in messages if message.may_have_secrets]
        return load_message_secrets(first.source, message_ids, math.inf)

    moves = [_serialize_failed(message, load_secrets) for message in messages]
    rows = fetch_all(
        "SELECT * FROM deadletters_move_batch(%s, %s, %s, %s, %s)",
        [first.source, json.dumps(moves), first.instance_id, first.generation, first.lease_token],
    )
    letter_ids = dict(rows)
    # Policies and alerts read the subjects at once, so a letter must not get less time because it has company.
    seconds = min(scan.ARRIVAL_SECONDS * len(letter_ids), conf().lease_seconds / 3)  # Locked rows are not renewed.
    scan.apply_on_arrival(list(letter_ids.values()), seconds=seconds)
    with_secrets = {message.source_id for message in messages if message.may_have_secrets}
    secret_ids.update_secret_ids([pk for message_id, pk in letter_ids.items() if message_id in with_secrets])
    # Each move proposed a new letter id. If another id came back, the message already had a letter, so this is a failed
    # recovery. Wake the dispatcher, the job that advances recovery runs, because a run may be waiting for that outcome.
    new_letter_ids = {move["dead_letter_id"] for move in moves}
    if any(str(letter_id) not in new_letter_ids for letter_id in letter_ids.values()):
        wakeups.wake_dispatcher()
    return letter_ids


class ManualMove(NamedTuple):
    """A message that an operator dead-letters.

    Attributes:
        reason: A `FailureReason` value, or None if it is unknown.
        blocks_stream: Whether the letter blocks its stream.
        is_outcome_unknown: The message's handler must not run twice, and was interrupted. The letter then gets a
            warning.
    """

    message_id: UUID
    reason: int | None = None
    blocks_stream: bool = True
    is_outcome_unknown: bool = False


def move_manually(
    source: str, messages: Sequence[ManualMove], *, error: str, is_held: bool = False
) -> dict[UUID, UUID]:
    """Dead-letter messages at an operator's request, even if a drainer has claimed them.

    Args:
        source: The name of the queue's table.
        messages: The messages to remove from that queue.
        error: The operator's explanation. Each message's last stored error is appended.
        is_held: Put the new letters on hold. This does not apply to a message that already has a letter.

    Returns:
        Letter ids by message id. Messages that have already left the queue are omitted.
    """
    shared = {"error_text": error, "cause": str(Cause.OPERATOR), "include_stored_error": True, "is_held": is_held}
    moves = [
        {
            **shared,
            "dead_letter_id": str(uuid7()),
            "source_id": str(message.message_id),
            "failure_reason": int(FailureReason.UNKNOWN if message.reason is None else message.reason),
            "source_reason": SourceReason.TASK_INTERRUPTED if message.is_outcome_unknown else None,
            "blocks_stream": message.blocks_stream,
        }
        for message in messages
    ]
    sql = "SELECT * FROM deadletters_move_batch(%s, %s, NULL, %s, p_force => true)"
    letter_ids = dict(fetch_all(sql, [source, json.dumps(moves), conf().generation]))
    scan.apply_on_arrival(list(letter_ids.values()))
    secret_ids.update_secret_ids(letter_ids.values())
    return letter_ids


def add_rejected(messages: Sequence[RejectedMessage]) -> None:
    """Store broker messages that the inbox rejected. A message that already has a letter is ignored."""
    if not messages:
        return
    letters = [_serialize_rejected(message) for message in messages]
    bodies = [message.body for message in messages]
    execute(
        "SELECT deadletters_store_broker_letters(%s, %s::bytea[], %s, %s)",
        [json.dumps(letters), bodies, messages[0].instance_id, messages[0].generation],
    )
    scan.apply_on_arrival([UUID(letter["dead_letter_id"]) for letter in letters])


def _serialize_failed(message: FailedMessage, load_secrets: Callable[[], Mapping[UUID, Secrets]]) -> dict[str, Any]:
    """Return one element of the JSON array that `deadletters_move_batch` takes."""
    text = summary = detail = custom_key = None
    if failure := message.failure:
        text = failure.text
        detail = failure.structure()
        custom_key = failure.detail.get(CUSTOM_KEY)
        # The outbox also sends the recoveries of imported letters back to their systems. If such a message fails,
        # `summary` is recorded as the reason why the recovery was refused.
        if message.source == OUTBOX:
            summary = failure.message.removeprefix("Terminal: ")
    fingerprint = compute_fingerprint(
        text,
        cause=message.cause,
        reason=message.reason,
        message_type=message.message_type,
        custom_key=custom_key,
        hide=lambda part: load_secrets()[message.source_id].hide(part),
    )
    return {
        "dead_letter_id": str(uuid7()),
        "source_id": str(message.source_id),
        "failure_reason": int(message.reason),
        "source_reason": _get_source_reason(message),
        "error_text": text,
        "summary": summary,
        "failure_detail": detail,
        "diagnostics": failure.diagnostics.as_json() if failure else None,
        "cause": str(message.cause),
        "last_reported_error": message.last_reported,
        "attempts": message.attempts,
        "blocks_stream": message.blocks_stream,
        "is_unordered": message.is_unordered,
        "is_coalescing": message.is_coalescing,
        "fingerprint": fingerprint.value,
        "fingerprint_version": fingerprint.version,
        "error_class": fingerprint.error_class,
        "error_code": fingerprint.error_code,
    }


def _get_source_reason(message: FailedMessage) -> str | None:
    """Return the `DeadLetter.source_reason` that marks a message whose handler must not run again automatically.

    The default policies do not recover a letter with this mark. For any other message, the result is None.
    """
    # `runs_once` means that the handler is not atomic and has only one attempt, so it is not safe to repeat.
    if message.runs_once and message.reason is FailureReason.LEASE_EXPIRED:
        return SourceReason.TASK_INTERRUPTED  # The attempt may have succeeded, so the letter also gets a warning.
    if message.runs_once and message.cause is Cause.ATTEMPTS_EXHAUSTED:
        return RUNS_ONCE
    if message.is_retry_forbidden:
        # The handler forbids automatic recovery, so the failure was given the cause "terminal". `RUNS_ONCE` lets alerts
        # distinguish this case from a `Terminal` exception that the application has raised.
        return RUNS_ONCE
    return None


def _serialize_rejected(message: RejectedMessage) -> dict[str, Any]:
    """Return one element of the JSON array that `deadletters_store_broker_letters` takes."""
    reason = FailureReason.SERIALIZATION_ERROR
    fingerprint = compute_fingerprint(
        message.failure.text, cause=Cause.UNREADABLE, reason=reason, message_type=message.message_type
    )
    return {
        "dead_letter_id": str(uuid7()),
        "source_id": str(message.message_id),
        "stream_id": str(message.stream_id) if message.stream_id else None,
        "message_type": message.message_type,
        "destination": message.queue,
        "event_data": message.event_data,
        "metadata": message.metadata,
        "failure_reason": int(reason),
        "error_text": message.failure.text,
        "failure_detail": message.failure.structure(),
        "cause": str(Cause.UNREADABLE),
        "fingerprint": fingerprint.value,
        "fingerprint_version": fingerprint.version,
        "error_class": fingerprint.error_class,
        "error_code": fingerprint.error_code,
    }
