"""Operator actions on queued messages and blocked streams. Each is authorized and audited in one transaction."""

from typing import Any
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist, ValidationError
from django.db import transaction
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize, authorize_ignoring_limits
from deadletters.base import permissions
from deadletters.base.exceptions import reason_required
from deadletters.common.text import make_storable
from deadletters.lifecycle.transitions import ignore_etas
from deadletters.models import DeadLetter
from deadletters.triage.letters.store import Store, move_manually
from deadletters.triage.queues.pauses import get_affected_sources
from deadletters.triage.queues.queries.messages import MODELS, get_handler
from queues import hooks
from queues.core.dead_letters import CONNECTOR_PREFIX, RecoveryAttempt
from queues.core.outcomes import FailureReason, OutcomeKind
from queues.core.registry import AfterDeath, Handler
from queues.core.sources import Queue
from queues.models import Source, Stream
from queues.store import controls
from queues.store.controls import RunNowResult, StopResult
from queues.workers import wakeups

MAX_REASON_LENGTH = 2_000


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
    if result is not RunNowResult.IN_FLIGHT:
        ignore_etas(letter_ids)  # The deadlines of a recovery move with its message.
        _audit(actor, "run_now", source, message_id, before, {"outcome": str(result)}, reason)
        wakeups.wake(source)
    return result


@transaction.atomic
def stop(*, source: str, message_id: UUID, user: Any, reason: str = "") -> StopResult:
    """Suspend a message until `run_now` is called.

    If the message is being handled, its lease is revoked. An atomic handler's writes are then rolled back, and the
    attempt is not counted.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: The message is a connector's recovery that a worker has claimed.
        ObjectDoesNotExist: The message is no longer queued.
    """
    actor, before = _authorize_message(user, permissions.TRIAGE, source, message_id)
    result = controls.stop(source, message_id)
    if result is None:
        raise ObjectDoesNotExist(str(message_id))
    if result is StopResult.REVOKED and _is_redelivery(source, before):
        # This rolls back. Without its lease, the message would look unsent.
        raise ValidationError(_("Not stopped: a worker has claimed this recovery, and may have published it."))
    if result is not StopResult.ALREADY:
        _audit(actor, "stop", source, message_id, before, {"outcome": str(result)}, reason)
        wakeups.wake(source)  # Revoking a stream lease also released its other messages.
    return result


@transaction.atomic
def dead_letter(*, source: str, message_id: UUID, user: Any, reason: str) -> UUID:
    """Dead-letter a waiting or in-flight message and return the letter's id.

    The letter's error text is `reason`, followed by the message's last error. The letter gets a warning if a non-atomic
    handler may have started, or a connector's recovery may have been published.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: The reason is blank.
        ObjectDoesNotExist: The message is no longer queued.
    """
    authorize_ignoring_limits(user, permissions.TRIAGE)
    reason = _clean_reason(reason)
    if not reason:
        raise reason_required(_("to dead-letter a message"))
    actor, before = _authorize_message(user, permissions.TRIAGE, source, message_id)
    Store().lock([before.dead_letter_id] if before.dead_letter_id else [])
    controls.lock_message_stream(source, message_id)
    columns = ("stream_id", "cycle", "lease_token", "suspect", "started_at", "failure_reason")
    row = MODELS[source]._default_manager.select_for_update().values_list(*columns, named=True).get(pk=message_id)
    handler = _get_handler(source, message_id)
    has_started = row.started_at is not None or row.failure_reason == FailureReason.LEASE_EXPIRED
    stream = Stream.objects.filter(queue=source, stream_id=row.stream_id)
    is_claimed = has_started or row.suspect or row.lease_token or stream.exclude(lease_token=None).exists()
    letter_id = move_manually(
        source,
        message_id,
        reason=before.failure_reason,
        error=reason,
        blocks_stream=handler.after_death is AfterDeath.HOLD if handler else None,
        is_outcome_unknown=has_started and source != Source.OUTBOX and not (handler and handler.atomic),
    )
    if letter_id is None:
        raise ObjectDoesNotExist(str(message_id))
    if is_claimed and _is_redelivery(source, before):
        outcome = OutcomeKind.UNCONFIRMED
        Store().settle([RecoveryAttempt(dead_letter_id=letter_id, source=source, cycle=row.cycle, outcome=outcome)])
    wakeups.wake(source)
    hooks.wake()
    _audit(actor, "dead_letter", source, message_id, before, {}, reason, dead_letter_id=letter_id)
    return letter_id


@transaction.atomic
def unblock_stream(*, queue: str, stream_id: UUID, held_by: UUID, user: Any, reason: str = "") -> bool:
    """Let a stream continue past the dead letter `held_by`. Return False if that letter no longer blocks it.

    Raises:
        PermissionDenied: The user lacks the triage permission.
    """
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
        reason=_clean_reason(reason),
    )
    wakeups.wake(Queue.named(queue).source)
    return True


def _authorize_message(user: Any, permission: str, source: str, message_id: UUID) -> tuple[Actor, Any]:
    """Return the actor, and the message as it is before the action."""
    authorize_ignoring_limits(user, permission)
    columns = ("attempts", "delays", "releases", "scheduled_for", "dead_letter_id", "failure_reason")
    queued = MODELS[source]._default_manager.filter(pk=message_id, processed_at=None)
    message: Any = queued.only(*columns, *(["destination"] if source == Source.OUTBOX else [])).get()
    sources = get_affected_sources(source, getattr(message, "destination", None) or None)
    return authorize(user, permission, sources=sources), message


def _is_redelivery(source: str, message: Any) -> bool:
    return source == Source.OUTBOX and (message.destination or "").startswith(CONNECTOR_PREFIX)


def _get_handler(source: str, message_id: UUID) -> Handler | None:
    if source == Source.OUTBOX:
        return None
    column = "message_type" if source == Source.INBOX else "perspective_name"
    name = MODELS[source]._default_manager.filter(pk=message_id).values_list(column, flat=True).first()
    return get_handler(source, str(name))


def _audit(
    actor: Actor,
    action: str,
    source: str,
    message_id: UUID,
    before: Any,
    after: dict[str, Any],
    reason: str,
    *,
    dead_letter_id: UUID | None = None,
) -> None:
    due_at = before.scheduled_for.isoformat()
    log.record(
        actor=actor,
        action=action,
        message_id=message_id,
        dead_letter_id=dead_letter_id,
        before={"source": source, "attempts": before.attempts, "scheduled_for": due_at},
        after={"source": source, **after},
        reason=_clean_reason(reason),
    )


def _clean_reason(reason: str) -> str:
    return make_storable(reason.replace("\r\n", "\n").strip())[:MAX_REASON_LENGTH]
