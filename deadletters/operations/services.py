"""What people do to messages that are alive, and to streams that a dead letter holds."""

from dataclasses import dataclass
from typing import Any
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist
from django.db import transaction
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize
from deadletters.core import permissions
from deadletters.core.exceptions import reason_required
from deadletters.letters.store import Store, move_manually
from deadletters.operations.queries.messages import WORK, handler_of
from queues import hooks, wakeups
from queues.core.registry import AfterDeath
from queues.core.sources import Queue
from queues.core.text import make_storable
from queues.models import Source, Stream
from queues.store import controls
from queues.store.controls import RunNowResult, StopResult

MAX_REASON = 2_000
"""Characters of a reason."""


@dataclass(frozen=True, kw_only=True)
class Moved:
    """A live message that became a dead letter."""

    dead_letter_id: UUID


@transaction.atomic
def run_now(*, source: str, message_id: UUID, user: Any, reason: str = "") -> RunNowResult:
    """Make a waiting message due now, a stopped one too. Raises PermissionDenied, ObjectDoesNotExist."""
    by = authorize(user, permissions.RECOVER)
    before = _found(source, message_id)
    started = controls.run_now(source, message_id)
    if started is None:
        raise ObjectDoesNotExist(str(message_id))
    if started is not RunNowResult.IN_FLIGHT:
        _record(by, "run_now", source, message_id, before, {"outcome": str(started)}, reason)
        wakeups.wake(source)
    return started


@transaction.atomic
def stop(*, source: str, message_id: UUID, user: Any, reason: str = "") -> StopResult:
    """Park a message until somebody runs it; a claim of it is revoked. Raises PermissionDenied, ObjectDoesNotExist.

    What runs of it ends without effect on the database and without being counted.
    """
    by = authorize(user, permissions.TRIAGE)
    before = _found(source, message_id)
    stopped = controls.stop(source, message_id)
    if stopped is None:
        raise ObjectDoesNotExist(str(message_id))
    if stopped is not StopResult.ALREADY:
        _record(by, "stop", source, message_id, before, {"outcome": str(stopped)}, reason)
        wakeups.wake(source)  # its stream was given up with it: what others of the stream ran runs again
    return stopped


@transaction.atomic
def dead_letter(*, source: str, message_id: UUID, user: Any, reason: str) -> Moved:
    """Dead-letter a message, waiting or in flight; the reason stands before the failure that it had.

    Raises PermissionDenied, ValidationError without a reason, ObjectDoesNotExist when it is not in the queue (any more).
    """
    by = authorize(user, permissions.TRIAGE)
    said = _reason(reason)
    if not said:
        raise reason_required(_("for those who find the letter"))
    before = _found(source, message_id)
    Store().lock([before.dead_letter_id] if before.dead_letter_id else [])
    controls.lock_message_stream(source, message_id)
    holds = _holds(source, message_id)
    letter_id = move_manually(source, message_id, reason=before.failure_reason, error=said, holds=holds)
    if letter_id is None:
        raise ObjectDoesNotExist(str(message_id))
    wakeups.wake(source)
    hooks.wake()
    _record(by, "dead_letter", source, message_id, before, {}, said, dead_letter_id=letter_id)
    return Moved(dead_letter_id=letter_id)


@transaction.atomic
def let_stream_go(*, queue: str, stream_id: UUID, held_by: UUID, user: Any, reason: str = "") -> bool:
    """Let a stream go on past the dead letter that holds it; False = that letter does not hold it (any more).

    Raises PermissionDenied.
    """
    by = authorize(user, permissions.TRIAGE)
    held = Stream.objects.filter(queue=queue, stream_id=stream_id, held_by=held_by)
    if not held.select_for_update().values_list("held_by", flat=True).exists():
        return False
    controls.let_stream_go(queue, stream_id)
    before = {"queue": queue, "stream_id": str(stream_id), "held_by": str(held_by)}
    log.record(
        actor=by, action="let_stream_go", dead_letter_id=held_by, before=before, after={}, reason=_reason(reason)
    )
    named = Queue.named(queue)
    if named.is_known:
        wakeups.wake(named.source)
    return True


def _found(source: str, message_id: UUID) -> Any:
    """Return the row without its bodies, as it is before the action."""
    columns = ("attempts", "delays", "releases", "scheduled_for", "dead_letter_id", "failure_reason")
    found = WORK[source]._default_manager.filter(pk=message_id, processed_at=None).only(*columns).first()
    if found is None:
        raise ObjectDoesNotExist(str(message_id))
    return found


def _holds(source: str, message_id: UUID) -> bool | None:
    """Say whether the message's stream waits behind it once it is dead; None = no code here says so."""
    if source == Source.OUTBOX:
        return None
    column = "message_type" if source == Source.INBOX else "perspective_name"
    name = WORK[source]._default_manager.filter(pk=message_id).values_list(column, flat=True).first()
    handler = handler_of(source, str(name))
    return None if handler is None else handler.after_death is AfterDeath.HOLD


def _record(
    by: Actor,
    action: str,
    source: str,
    message_id: UUID,
    before: Any,
    after: dict[str, Any],
    reason: str,
    *,
    dead_letter_id: UUID | None = None,
) -> None:
    due = before.scheduled_for.isoformat()
    log.record(
        actor=by,
        action=action,
        message_id=message_id,
        dead_letter_id=dead_letter_id,
        before={"source": source, "attempts": before.attempts, "scheduled_for": due},
        after={"source": source, **after},
        reason=_reason(reason),
    )


def _reason(reason: str) -> str:
    return make_storable(reason.replace("\r\n", "\n").strip())[:MAX_REASON]
