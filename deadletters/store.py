"""The dead-letter store, which is the only way in which `queues` reaches the dashboard.

`queues` may be installed alone, so it loads this module by the dotted path in its setting DEAD_LETTER_STORE.
`queues.core.dead_letters.DeadLetterStore` describes the methods. Each runs in the caller's transaction.
"""

import json
from collections.abc import Mapping, Sequence
from uuid import UUID

from django.db.models import OuterRef
from django.db.models.fields.json import KT
from django.db.models.functions import Left

from deadletters.base import wakeups
from deadletters.base.timeouts import statement_timeout
from deadletters.common.tokens import format_token
from deadletters.connectors.celery import task_counts
from deadletters.connectors.importing.evidence import settle_awaited
from deadletters.connectors.registry import load_all_connectors
from deadletters.connectors.transport import find_token_secrets, load_letters
from deadletters.contents.payloads.page_errors import hide_in_message_errors
from deadletters.contents.payloads.secrets import load_letter_secrets, load_message_secrets
from deadletters.contents.subjects.finding import find_subjects
from deadletters.contents.subjects.rules import load_rules
from deadletters.lifecycle import creation
from deadletters.lifecycle.pauses import recoveries_returned
from deadletters.lifecycle.policies.decisions import decide
from deadletters.lifecycle.transitions import withdraw_cancelled
from deadletters.models import UNRESOLVED, DeadLetter
from queues import outbox
from queues.core.dead_letters import (
    FailedMessage,
    LoadedRecovery,
    MessageIdentity,
    RecoveryAttempt,
    RejectedMessage,
)
from queues.core.hooks import StoredBody
from queues.core.outcomes import OutcomeKind
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.db import execute, fetch_all, fetch_value
from queues.models import Perspective
from queues.store.controls import database_now

COUNTS_TIMEOUT_SECONDS = 0.5
"""The drain loop, which also renews leases, waits while counts are stored."""

_MAY_BE_DELIVERED = (OutcomeKind.SUCCESS, OutcomeKind.UNCONFIRMED)
_RESCHEDULED = (OutcomeKind.DELAYED, OutcomeKind.FAILURE)

_UNRESOLVED_RANGE = (int(min(UNRESOLVED)), int(max(UNRESOLVED)))
"""These statuses are consecutive. Unlike a list, a range lets a scan of the index of perspectives stop early."""

# Counts each perspective's dead events that have no unresolved letter. An unresolved letter accounts for at most one
# dead event, so reading twice the limit is enough to count up to the limit.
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
        return creation.move_failed(messages)

    def settle(self, attempts: Sequence[RecoveryAttempt]) -> None:
        """Update letters with the attempts of their recoveries, which all come from one source.

        A message that is back in its queue leaves its letter in recovery, unless that recovery has been cancelled.
        A message that has succeeded recovers its letter, unless the outbox has only forwarded it to another system.
        """
        returned_ids = [attempt.dead_letter_id for attempt in attempts if attempt.outcome not in _MAY_BE_DELIVERED]
        if returned_ids:
            withdraw_cancelled(returned_ids)
            recoveries_returned.send(type(self), letter_ids=returned_ids)
            if attempts[0].source == OUTBOX:
                settle_awaited(returned_ids)

        forwarded = _find_forwarded(attempts)
        not_forwarded = [attempt for attempt in attempts if attempt not in forwarded]
        succeeded = [attempt for attempt in not_forwarded if attempt.outcome is OutcomeKind.SUCCESS]
        delayed_ids = [attempt.dead_letter_id for attempt in attempts if attempt.outcome in _RESCHEDULED]
        updated_run_items = 0
        if succeeded:
            updated_run_items += _mark_recovered(succeeded)
        if forwarded:
            updated_run_items += _mark_redelivered(forwarded)
        if delayed_ids:
            updated_run_items += fetch_value("SELECT deadletters_settle_delayed(%s)", [delayed_ids])
        if updated_run_items:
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
        letters = DeadLetter.objects.filter(pk=dead_letter_id)
        max_attempts = letters.values_list(KT("source_row__max_attempts"), flat=True).first()
        return int(max_attempts) if max_attempts else None

    def find_perspectives_with_letters(self) -> set[str]:
        """Return the keys of the perspectives that have a letter which is neither recovered nor given up."""
        letters = DeadLetter.objects.alias(indexed_name=Left("perspective_name", 200)).filter(
            source_table=PERSPECTIVES,
            indexed_name=OuterRef("key"),
            perspective_name=OuterRef("key"),
            recovery_status__range=_UNRESOLVED_RANGE,
        )
        # Ordering selects the index.
        first_status = letters.order_by("recovery_status").values("recovery_status")[:1]
        perspectives = Perspective.objects.alias(first_status=first_status).filter(first_status__isnull=False)
        return set(perspectives.values_list("key", flat=True))

    def count_given_up_events(self, limit: int) -> dict[str, int]:
        """Count up to `limit` of each perspective's dead events whose letters are closed or purged, by key."""
        first_status, last_status = _UNRESOLVED_RANGE
        rows = fetch_all(_GIVEN_UP_SQL, {"limit": limit, "first": first_status, "last": last_status})
        return {row.key: row.events for row in rows}

    def reorder_events(self, perspective: str, limit: int) -> bool:
        return bool(fetch_value("SELECT deadletters_reorder_events(%s, %s)", [perspective, limit]))

    def read(self, dead_letter_id: UUID) -> StoredBody | None:
        """Return the current body of a letter, or None if it has been purged."""
        rows = fetch_all(_BODY_SQL, [dead_letter_id])
        if not rows:
            return None
        event_data, metadata, raw = rows[0]
        # The subject rules may not have seen the letter yet. Storing their result would lock it while a hook runs.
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
            return [hidden[message_id, error] if error else error for message_id, error in errors]
        secrets = load_message_secrets(source, {message_id for message_id, error in errors if error})
        return [secrets[message_id].hide(error) for message_id, error in errors]

    def add_rejected(self, messages: Sequence[RejectedMessage]) -> None:
        creation.add_rejected(messages)

    def find_unrecovered(self, source: str, source_ids: Sequence[UUID]) -> set[UUID]:
        """Return the message ids that have an unrecovered letter, including ids replaced by a payload edit."""
        letters = DeadLetter.objects.unrecovered().filter(source_table=source)
        current_ids = letters.filter(source_id__in=source_ids).values_list("source_id", flat=True)
        original_ids = letters.filter(original_id__in=source_ids).values_list("original_id", flat=True)
        return {*current_ids, *filter(None, original_ids)}


def _mark_recovered(attempts: Sequence[RecoveryAttempt]) -> int:
    """Close the letters of successful attempts. Return the number of run items that have ended."""
    letter_ids = [attempt.dead_letter_id for attempt in attempts]
    skip_reasons = {str(attempt.dead_letter_id): attempt.skip_reason for attempt in attempts if attempt.skip_reason}
    return int(fetch_value("SELECT deadletters_settle_recovered(%s, %s)", [letter_ids, json.dumps(skip_reasons)]))


def _mark_redelivered(forwarded: Mapping[RecoveryAttempt, str]) -> int:
    """Store the result of `_find_forwarded`. Return the number of run items that have ended."""
    messages = [
        {"dead_letter_id": str(attempt.dead_letter_id), "cycle": attempt.cycle, "state": state}
        for attempt, state in forwarded.items()
    ]
    return int(fetch_value("SELECT deadletters_settle_redelivered(%s)", [json.dumps(messages)]))


def _find_forwarded(attempts: Sequence[RecoveryAttempt]) -> dict[RecoveryAttempt, str]:
    """Return the attempts in which the outbox has, or may have, handed a message to another system.

    Each attempt maps to a `state` of `deadletters_settle_redelivered`.
    """
    published = [attempt for attempt in attempts if attempt.source == OUTBOX and attempt.outcome in _MAY_BE_DELIVERED]
    if not published:
        return {}
    connectors = load_all_connectors()
    letters = DeadLetter.objects.filter(pk__in=[attempt.dead_letter_id for attempt in published])
    rows = letters.values_list("pk", "source_table", "destination")
    routes = {letter_id: (source, destination) for letter_id, source, destination in rows}
    states = {}
    for attempt in published:
        if attempt.dead_letter_id not in routes:
            continue
        source, destination = routes[attempt.dead_letter_id]
        if source == OUTBOX and outbox.is_atomic(destination):
            continue  # An atomic transport delivers in this transaction, so its success needs no confirmation.
        if attempt.outcome is OutcomeKind.UNCONFIRMED:
            states[attempt] = "unconfirmed"
        elif source in connectors and connectors[source].sends_receipts:
            states[attempt] = "awaits_receipt"
        else:
            states[attempt] = "redelivered"
    return states
