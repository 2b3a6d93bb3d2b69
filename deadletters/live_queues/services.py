"""Operator actions on queued messages and blocked streams. Each is authorized and audited in one transaction.

`source` is the table of a message's queue. A message that has a `dead_letter_id` is the recovery of that letter. Locks
are taken in this order: letters, streams, messages.
"""

from collections.abc import Collection, Iterable
from typing import Any
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import transaction
from django.db.models import F, Q
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize, authorize_ignoring_limits
from deadletters.base import permissions
from deadletters.letters.actions import ACTIONS, TRIAGE_COLUMNS
from deadletters.letters.services.changes import require_reason
from deadletters.letters.services.triage import save_values
from deadletters.lifecycle.creation import ManualMove, move_manually
from deadletters.lifecycle.transitions import ignore_etas
from deadletters.live_queues.pauses import get_affected_sources
from deadletters.live_queues.queries.effects import blocks_stream, is_redelivery, select_facts
from deadletters.live_queues.queries.messages import get_handler
from deadletters.models import DeadLetter, Disposition
from deadletters.store import Store
from queues import hooks
from queues.core.dead_letters import RecoveryAttempt
from queues.core.outcomes import FailureReason, OutcomeKind
from queues.core.sources import Queue
from queues.db import Row
from queues.models import Source, Stream
from queues.models.messages import MODELS
from queues.store import controls
from queues.store.controls import RunNowResult, StopResult
from queues.workers import wakeups


@transaction.atomic
def run_now(*, source: str, message_id: UUID, user: Any, reason: str = "") -> RunNowResult:
    """Make a delayed or stopped message due immediately.

    Raises:
        PermissionDenied: The user lacks the recover permission.
        ObjectDoesNotExist: The message is no longer queued.
    """
    actor, before = _authorize_message(user, permissions.RECOVER, source, message_id)
    letter_ids = [before.dead_letter_id] if before.dead_letter_id else []
    Store().lock(letter_ids)
    result = controls.run_now(source, message_id)
    if result is None:
        raise ObjectDoesNotExist(str(message_id))
    if result is not RunNowResult.IN_FLIGHT:  # IN_FLIGHT means that a worker has already claimed the message.
        ignore_etas(letter_ids)  # If the message is a recovery that waits for its task's ETA, end that wait too.
        _audit(actor, "run_now", source, before, result, reason)
        wakeups.wake(source)
    return result


@transaction.atomic
def stop(*, source: str, message_id: UUID, user: Any, reason: str = "") -> StopResult:
    """Suspend a message until `run_now` is called.

    If a worker is handling the message, the worker's lease is revoked and the attempt is not counted. If the handler is
    atomic (it runs in a transaction), its writes are rolled back.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: The message is a connector's recovery that a worker has claimed.
        ObjectDoesNotExist: The message is no longer queued.
    """
    actor, before = _authorize_message(user, permissions.TRIAGE, source, message_id)
    result = controls.stop(source, message_id)
    if result is None:
        raise ObjectDoesNotExist(str(message_id))
    if result is StopResult.REVOKED and is_redelivery(source, getattr(before, "destination", None)):
        # The stop has revoked a worker's lease on a connector's recovery. That worker may already have published the
        # recovery, which would now look unsent. Raise an error, which rolls back the stop.
        raise ValidationError(_("Not stopped: a worker has claimed this recovery, and may have published it."))
    if result is not StopResult.ALREADY:  # ALREADY means that the message was stopped before this call.
        _audit(actor, "stop", source, before, result, reason)
        wakeups.wake(source)  # If the stop revoked a stream's lease, the stream's other messages are free again.
    return result


@transaction.atomic
def dead_letter(*, source: str, message_id: UUID, user: Any, reason: str) -> UUID:
    """Turn a waiting or running message into a held dead letter, and return the letter's ID.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: The reason is blank.
        ObjectDoesNotExist: The message is no longer queued.
    """
    authorize_ignoring_limits(user, permissions.TRIAGE)
    reason = clean_required_reason(reason)
    actor, before = _authorize_message(user, permissions.TRIAGE, source, message_id)
    Store().lock([before.dead_letter_id] if before.dead_letter_id else [])
    controls.lock_message_stream(source, message_id)
    MODELS[source].objects.select_for_update().only("position").get(pk=message_id)
    return move_locked(source, [message_id], actor, reason)[message_id]


def move_locked(source: str, message_ids: Collection[UUID], actor: Actor, reason: str) -> dict[UUID, UUID]:
    """Turn locked messages into held dead letters, write the audit entries, and return the letter IDs by message ID.

    A letter's error text is `reason`, followed by the message's last error. The letter gets a warning if the message
    may already have had an effect. There are two such cases: a non-atomic handler has started, or a worker has claimed
    the recovery of a connector's letter and may have published it.

    The caller must check the permission, and lock any existing letters, then the streams, and then the messages.
    """
    if not message_ids:
        return {}
    columns = ("cycle", "lease_token", "suspect", "started_at", "failure_reason", "attempts", "scheduled_for")
    rows = list(select_facts(source, MODELS[source].objects.filter(pk__in=message_ids), *columns))
    # Record the outcome of these claimed recoveries as unconfirmed, because it is unknown whether they were published.
    unconfirmed = [
        RecoveryAttempt(
            dead_letter_id=row.dead_letter_id, source=source, cycle=row.cycle, outcome=OutcomeKind.UNCONFIRMED
        )
        for row in rows
        if row.dead_letter_id and is_redelivery(source, row.lane) and _was_claimed(source, row)
    ]
    moves = [
        ManualMove(row.pk, row.failure_reason, blocks_stream(source, row), _may_have_run(source, row)) for row in rows
    ]
    letter_ids = move_manually(source, moves, error=reason, is_held=True)
    if unconfirmed:
        Store().settle(unconfirmed)
    # `is_held` holds only newly created letters. A recovery already had a letter, which must be held separately.
    hold_letters(letter_ids.values(), actor, reason)
    entries = [
        {**describe_message(source, row), "dead_letter_id": letter_ids[row.pk], "after": {"source": source}}
        for row in rows
    ]
    log.record_many(entries, actor=actor, action="dead_letter", reason=reason)
    wakeups.wake(source)
    hooks.wake()  # The new letters may have queued calls of dead-letter hooks.
    return letter_ids


def _has_started(row: Row) -> bool:
    """Return True if the start of an attempt is recorded, or if the last attempt ended with an expired lease."""
    return row.started_at is not None or row.failure_reason == FailureReason.LEASE_EXPIRED


def _may_have_run(source: str, row: Row) -> bool:
    """Return True if the message's handler has started, and its effects may remain.

    An atomic handler leaves no effects, because its transaction is rolled back. A handler that this process does not
    have is assumed not to be atomic. Outbox messages have no handler, so the result for them is False.
    """
    if not _has_started(row) or source == Source.OUTBOX:
        return False
    handler = get_handler(source, row.lane)
    return not (handler and handler.atomic)


def _was_claimed(source: str, row: Row) -> bool:
    """Return True if a worker has claimed the message or its stream, even if the worker has since crashed."""
    leased = Stream.objects.filter(queue=source, stream_id=row.stream_id).exclude(lease_token=None)
    # `suspect` marks a message whose worker crashed while it held the claim.
    if _has_started(row) or row.suspect or row.lease_token:
        return True
    return bool(row.stream_id) and leased.exists()


def hold_letters(letter_ids: Iterable[UUID], actor: Actor, reason: str) -> int:
    """Hold letters on an operator's behalf, and return the number of letters that were changed.

    Letters that cannot be held, or already have a hold of their own, are skipped. A letter that is held only through
    its group gets its own hold. The caller must check the permission and lock the letters.
    """
    hold = ACTIONS["hold"]
    # Adding 0 keeps the planner from using an index on the disposition instead of the primary key.
    letters = DeadLetter.objects.filter(pk__in=letter_ids).alias(disposition=F("operator_disposition") + 0)
    # Keep the letters that have no operator's hold, or whose hold comes from their group.
    letters = letters.filter(~Q(disposition=Disposition.HOLD_INDEFINITELY) | Q(held_by_group__isnull=False))
    # `get_obstacle` returns the reason why a letter cannot be held, for example because it is finished.
    unheld = [letter for letter in letters.only(*TRIAGE_COLUMNS) if not hold.get_obstacle(letter)]
    if unheld:
        save_values(unheld, hold.get_values(), actor, reason)
    return len(unheld)


@transaction.atomic
def unblock_stream(*, queue: str, stream_id: UUID, held_by: UUID, user: Any, reason: str = "") -> bool:
    """Let a stream continue past the dead letter `held_by`. Return False if that letter no longer blocks it.

    Raises:
        PermissionDenied: The user lacks the triage permission.
    """
    # Check the permission for the letter's source, or for the queue's source if the letter has been deleted.
    source = DeadLetter.objects.filter(pk=held_by).values_list("source_table", flat=True).first()
    actor = authorize(user, permissions.TRIAGE, sources=[source or Queue.named(queue).source])
    blocked = Stream.objects.filter(queue=queue, stream_id=stream_id, held_by=held_by)
    if not blocked.select_for_update().values_list("held_by", flat=True).exists():
        return False
    controls.unblock_stream(queue, stream_id)
    before = {"queue": queue, "stream_id": str(stream_id), "held_by": str(held_by)}
    log.record(
        actor=actor,
        action="unblock_stream",
        dead_letter_id=held_by,
        before=before,
        after={},
        reason=reason,
    )
    wakeups.wake(Queue.named(queue).source)
    return True


def _authorize_message(user: Any, permission: str, source: str, message_id: UUID) -> tuple[Actor, Any]:
    """Check the user's permission for a queued message. Return the actor, and the message's row before the action."""
    authorize_ignoring_limits(user, permission)
    columns = ["attempts", "scheduled_for", "dead_letter_id"]
    if source == Source.OUTBOX:
        columns.append("destination")
    queued = MODELS[source].objects.filter(pk=message_id, processed_at=None)
    message: Any = queued.only(*columns).get()
    sources = get_affected_sources(source, getattr(message, "destination", None) or None)
    return authorize(user, permission, sources=sources), message


def describe_message(source: str, message: Any) -> dict[str, Any]:
    """Return the part of an audit entry that names a message and its state before the action."""
    before = {"source": source, "attempts": message.attempts, "scheduled_for": message.scheduled_for.isoformat()}
    return {"message_id": message.pk, "before": before}


def _audit(actor: Actor, action: str, source: str, message: Any, outcome: str, reason: str) -> None:
    after = {"source": source, "outcome": str(outcome)}
    log.record(actor=actor, action=action, **describe_message(source, message), after=after, reason=reason)


def clean_required_reason(reason: str) -> str:
    """Return the reason for dead-lettering messages. Raises ValidationError if it is blank."""
    return require_reason(reason, _("to dead-letter a message"))
