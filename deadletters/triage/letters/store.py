"""The dead letter store that the queues call. Everything here runs in the caller's transaction."""

import json
import math
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple
from uuid import UUID

from django.db.models import OuterRef
from django.db.models.fields.json import KT
from django.db.models.functions import Left
from uuid_utils.compat import uuid7

from deadletters.base import wakeups
from deadletters.base.timeouts import statement_timeout
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.tokens import format_token
from deadletters.connectors.celery import task_counts
from deadletters.connectors.importing.evidence import settle_awaited
from deadletters.connectors.registry import load_all_connectors
from deadletters.connectors.transport import find_token_secrets, load_letters
from deadletters.contents.errors.fingerprints import CUSTOM_KEY, compute_fingerprint
from deadletters.contents.payloads.page_errors import hide_in_message_errors
from deadletters.contents.payloads.secrets import load_letter_secrets, load_message_secrets
from deadletters.contents.subjects import scan
from deadletters.contents.subjects.finding import find_subjects
from deadletters.contents.subjects.rules import load_rules
from deadletters.lifecycle.pauses import recoveries_returned
from deadletters.lifecycle.policies.decisions import decide
from deadletters.lifecycle.rules import RUNS_ONCE, UNRESOLVED
from deadletters.lifecycle.transitions import withdraw_cancelled
from deadletters.models import DeadLetter
from queues import outbox
from queues.conf import conf
from queues.core.dead_letters import (
    FailedMessage,
    LoadedRecovery,
    MessageIdentity,
    RecoveryAttempt,
    RejectedMessage,
)
from queues.core.hooks import StoredBody
from queues.core.outcomes import Cause, FailureReason, OutcomeKind
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.db import execute, fetch_all, fetch_value
from queues.masking.quoted import Secrets
from queues.models import Perspective
from queues.store.controls import database_now

COUNTS_TIMEOUT_SECONDS = 0.5
"""The drain loop, which also renews leases, waits while counts are stored."""

_UNRESOLVED_RANGE = (int(min(UNRESOLVED)), int(max(UNRESOLVED)))
"""These statuses are consecutive. With a list of them, the index of perspectives would not stop a scan early."""

# An unresolved letter accounts for at most one dead event, so twice the limit is enough to count up to the limit.
_GIVEN_UP_SQL = """
SELECT p.key, least(%(limit)s, (
           SELECT count(*) FROM (
               (SELECT d.event_id FROM queues_dead_events d WHERE d.perspective_name = p.key LIMIT 2 * %(limit)s)
               EXCEPT SELECT unnest(unresolved.event_ids)) lacking)) AS events
  FROM (SELECT key FROM queues_perspectives p
         WHERE (SELECT true FROM queues_dead_events d WHERE d.perspective_name = p.key LIMIT 1) OFFSET 0) p
 CROSS JOIN LATERAL (
       SELECT ARRAY(SELECT deadletters_get_event_id(l) FROM wh_dead_letters l
                     WHERE left(l.perspective_name, 200) = p.key AND l.perspective_name = p.key
                       AND l.source_table = 'wh_perspective_events'
                       AND l.recovery_status BETWEEN %(first)s AND %(last)s
                     ORDER BY l.recovery_status LIMIT %(limit)s + 1) AS event_ids
       OFFSET 0) unresolved
 WHERE cardinality(unresolved.event_ids) <= %(limit)s
"""

_BODY_SQL = """
SELECT coalesce((envelope -> 'event_data')::text, 'null'), metadata::text, envelope_raw
  FROM wh_dead_letters WHERE dead_letter_id = %s
"""


class Store:
    """Implements `queues.core.dead_letters.DeadLetterStore` on `wh_dead_letters`."""

    def lock(self, dead_letter_ids: Sequence[UUID]) -> None:
        """Lock the letters in id order."""
        if dead_letter_ids:
            list(DeadLetter.objects.filter(pk__in=dead_letter_ids).locked().values_list("pk"))

    def move(self, messages: Sequence[FailedMessage]) -> Mapping[UUID, UUID]:
        """Dead-letter messages that share a source and a lease.

        Returns:
            Letter ids by message id. Messages that are gone or no longer leased are omitted.

        Raises:
            ValueError: The source or generation is empty.
        """
        if not messages:
            return {}
        first = messages[0]
        if not first.source or not first.generation:
            raise ValueError("A failed message must have a source and a generation.")
        with_secrets = [message.source_id for message in messages if message.may_have_secrets]
        load_secrets = cache(lambda: load_message_secrets(first.source, with_secrets, math.inf))
        moves = [_serialize_failed(message, load_secrets) for message in messages]
        rows = fetch_all(
            "SELECT * FROM deadletters_move_batch(%s, %s, %s, %s, %s)",
            [first.source, json.dumps(moves), first.instance_id, first.generation, first.lease_token],
        )
        letter_ids = dict(rows)
        scan.apply_on_arrival(list(letter_ids.values()))
        # A message that returned to its existing letter is a failed recovery, which a run may be waiting for.
        proposed_ids = {move["dead_letter_id"] for move in moves}
        if any(str(letter_id) not in proposed_ids for letter_id in letter_ids.values()):
            wakeups.wake_dispatcher()
        return letter_ids

    def settle(self, attempts: Sequence[RecoveryAttempt]) -> None:
        """Record attempts. A letter whose message is back in its queue stays in recovery, unless that is cancelled."""
        may_have_left = (OutcomeKind.SUCCESS, OutcomeKind.UNCONFIRMED)
        if returned := [each.dead_letter_id for each in attempts if each.outcome not in may_have_left]:
            withdraw_cancelled(returned)
            recoveries_returned.send(type(self), letter_ids=returned)
            if attempts[0].source == OUTBOX:
                settle_awaited(returned)
        published = [each for each in attempts if each.source == OUTBOX and each.outcome in may_have_left]
        forwarded = _find_forwarded([attempt.dead_letter_id for attempt in published])
        redeliveries = [
            {
                "dead_letter_id": str(attempt.dead_letter_id),
                "cycle": attempt.cycle,
                "state": forwarded[attempt.dead_letter_id] if attempt.outcome is OutcomeKind.SUCCESS else "unconfirmed",
            }
            for attempt in published
            if attempt.dead_letter_id in forwarded
        ]
        succeeded = [attempt for attempt in attempts if attempt.outcome is OutcomeKind.SUCCESS]
        completed = [attempt for attempt in succeeded if attempt.dead_letter_id not in forwarded]
        skip_reasons = {
            str(attempt.dead_letter_id): attempt.skip_reason for attempt in completed if attempt.skip_reason
        }
        delayed = [
            each.dead_letter_id for each in attempts if each.outcome in (OutcomeKind.DELAYED, OutcomeKind.FAILURE)
        ]
        updated_items = 0
        if completed:
            letter_ids = [attempt.dead_letter_id for attempt in completed]
            updated_items += fetch_value(
                "SELECT deadletters_settle_recovered(%s, %s)", [letter_ids, json.dumps(skip_reasons)]
            )
        if redeliveries:
            updated_items += fetch_value("SELECT deadletters_settle_redelivered(%s)", [json.dumps(redeliveries)])
        if delayed:
            updated_items += fetch_value("SELECT deadletters_settle_delayed(%s)", [delayed])
        if updated_items:
            wakeups.wake_dispatcher()

    def add_counts(self, source: str, counts: Mapping[str, Mapping[str, int]], age: float) -> None:
        with statement_timeout(COUNTS_TIMEOUT_SECONDS):
            task_counts.add_counts(source, counts, age)

    def settle_late_publish(self, message: MessageIdentity) -> None:
        """Mark the letter of a published message as redelivered; see `deadletters_settle_late_publish`."""
        execute("SELECT deadletters_settle_late_publish(%s, %s, %s, %s)", list(message))

    def load_recoveries(
        self, cycles: Sequence[tuple[UUID, int]], max_bytes: int
    ) -> Mapping[tuple[UUID, int], LoadedRecovery]:
        """Return the token of each delivery cycle, with its letter if a connector is about to redeliver that."""
        secrets = find_token_secrets(cycles)
        letters = load_letters(list(secrets.values()), max_bytes)
        return {key: LoadedRecovery(format_token(secret), letters.get(secret)) for key, secret in secrets.items()}

    def get_max_attempts(self, dead_letter_id: UUID) -> int | None:
        """Return the `max_attempts` with which a letter's message was first sent."""
        limit = (
            DeadLetter.objects.filter(pk=dead_letter_id).values_list(KT("source_row__max_attempts"), flat=True).first()
        )
        return int(limit) if limit else None

    def find_perspectives_with_letters(self) -> set[str]:
        """Return the keys of the perspectives that have a letter which is neither recovered nor given up."""
        letters = DeadLetter.objects.alias(indexed_name=Left("perspective_name", 200)).filter(
            source_table=PERSPECTIVES,
            indexed_name=OuterRef("key"),
            perspective_name=OuterRef("key"),
            recovery_status__range=_UNRESOLVED_RANGE,
        )
        first = letters.order_by("recovery_status").values("recovery_status")[:1]  # Ordering selects the index.
        return set(Perspective.objects.alias(first=first).filter(first__isnull=False).values_list("key", flat=True))

    def count_given_up_events(self, limit: int) -> dict[str, int]:
        """Count up to `limit` of each perspective's dead events whose letters are closed or purged, by key."""
        first, last = _UNRESOLVED_RANGE
        rows = fetch_all(_GIVEN_UP_SQL, {"limit": limit, "first": first, "last": last})
        return {row.key: row.events for row in rows}

    def reorder_events(self, perspective: str, limit: int) -> bool:
        """See `deadletters_reorder_events`."""
        return bool(fetch_value("SELECT deadletters_reorder_events(%s, %s)", [perspective, limit]))

    def read(self, dead_letter_id: UUID) -> StoredBody | None:
        """Return the current body of a letter, or None if it has been purged."""
        rows = fetch_all(_BODY_SQL, [dead_letter_id])
        if not rows:
            return None
        event_data, metadata, raw = rows[0]
        # The rules may not have seen the letter yet. Storing their result here would lock it while a hook runs.
        findings = find_subjects([dead_letter_id], load_rules().rules)
        return StoredBody(
            event_data=event_data,
            metadata=metadata,
            envelope_raw=None if raw is None else bytes(raw),
            subjects=tuple(subject for finding in findings for subject in finding.subjects),
            hide_secrets=load_letter_secrets([dead_letter_id])[dead_letter_id].hide,
        )

    def is_recovery_scheduled(self, dead_letter_id: UUID) -> bool:
        """Return True if a policy is going to send a letter, or its recovery is under way."""
        decision = decide([dead_letter_id], now=database_now()).get(dead_letter_id)
        return decision is not None and decision.is_recovery_scheduled

    def hide_secrets(self, source: str, errors: Sequence[tuple[UUID, str]], *, for_page: bool = False) -> list[str]:
        """Given (message id, error) pairs, return the errors without the values that are masked in their messages."""
        if for_page:
            hidden = hide_in_message_errors(source, [(message_id, error) for message_id, error in errors if error])
            return [error and hidden[message_id, error] for message_id, error in errors]
        secrets = load_message_secrets(source, {message_id for message_id, error in errors if error})
        return [secrets[message_id].hide(error) for message_id, error in errors]

    def add_rejected(self, messages: Sequence[RejectedMessage]) -> None:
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

    def find_unrecovered(self, source: str, source_ids: Sequence[UUID]) -> set[UUID]:
        """Return the message ids that have an unrecovered letter, including ids replaced by a payload edit."""
        letters = DeadLetter.objects.unrecovered().filter(source_table=source)
        current_ids = letters.filter(source_id__in=source_ids).values_list("source_id", flat=True)
        original_ids = letters.filter(original_id__in=source_ids).values_list("original_id", flat=True)
        return {*current_ids, *filter(None, original_ids)}


class ManualMove(NamedTuple):
    """A message that an operator dead-letters.

    Attributes:
        reason: A `FailureReason` value, or None if it is unknown.
        blocks_stream: Whether the letter blocks its stream. None uses the source's default.
        is_outcome_unknown: A handler that must not be repeated was interrupted, so the letter needs a warning.
    """

    message_id: UUID
    reason: int | None = None
    blocks_stream: bool | None = None
    is_outcome_unknown: bool = False


def move_manually(
    source: str, messages: Sequence[ManualMove], *, error: str, is_held: bool = False
) -> dict[UUID, UUID]:
    """Dead-letter messages at an operator's request, even if a drainer has claimed them.

    Args:
        source: The queue table.
        messages: The messages.
        error: The operator's explanation. Each message's last stored error is appended.
        is_held: New letters start with a person's hold. It does not apply to a letter that exists already.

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
    return letter_ids


def _find_forwarded(letter_ids: Sequence[UUID]) -> dict[UUID, str]:
    """Map the id of each letter that went to another system to its state; see `deadletters_settle_redelivered`."""
    if not letter_ids:
        return {}
    connectors = load_all_connectors()
    letters = DeadLetter.objects.filter(pk__in=letter_ids).values_list("pk", "source_table", "destination")
    return {
        letter_id: "awaits_receipt" if source in connectors and connectors[source].sends_receipts else "redelivered"
        for letter_id, source, destination in letters
        if source != OUTBOX or not outbox.is_atomic(destination)
    }


def _serialize_failed(message: FailedMessage, load_secrets: Callable[[], Mapping[UUID, Secrets]]) -> dict[str, Any]:
    text = message.failure.text if message.failure else None
    summary = None
    if message.failure and message.source == OUTBOX:
        summary = message.failure.message.removeprefix("Terminal: ")
    custom_key = message.failure.detail.get(CUSTOM_KEY) if message.failure else None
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
        "failure_detail": message.failure.structure() if message.failure else None,
        "cause": str(message.cause),
        "last_reported_error": message.last_reported,
        "attempts": message.attempts,
        "blocks_stream": message.blocks_stream,
        "fingerprint": fingerprint.value,
        "fingerprint_version": fingerprint.version,
        "error_class": fingerprint.error_class,
        "error_code": fingerprint.error_code,
    }


def _get_source_reason(message: FailedMessage) -> str | None:
    """Return the reason that keeps the default policies from repeating a handler that must run at most once."""
    if message.runs_once and message.reason is FailureReason.LEASE_EXPIRED:
        return SourceReason.TASK_INTERRUPTED  # The outcome is unknown, so the letter also gets a warning.
    if message.runs_once and message.cause is Cause.ATTEMPTS_EXHAUSTED:
        return RUNS_ONCE
    if message.is_retry_forbidden:
        return RUNS_ONCE  # Alerts must not take this failure for a `Terminal` that the application has raised.
    return None


def _serialize_rejected(message: RejectedMessage) -> dict[str, Any]:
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
