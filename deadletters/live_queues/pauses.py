"""Pause and resume processing, and retry unreachable destinations. Each action is authorized and audited.

The *scope* of a pause is either a whole source or one of its lanes. `value` names the lane, and is "" for a whole
source. Several users can each have a pause of the same scope, and processing resumes only when all of these pauses have
ended.
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Any, NamedTuple

from django.core.exceptions import ValidationError
from django.db import IntegrityError, transaction
from django.db.models.functions import Now
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from deadletters.audit import log
from deadletters.audit.log import Actor, authorize, authorize_ignoring_limits
from deadletters.base import permissions
from deadletters.base.exceptions import AlreadyPaused, field_error
from deadletters.base.fields import clean_reason
from deadletters.common.text import make_storable
from deadletters.live_queues.queries.names import is_known_lane
from deadletters.live_queues.queries.pauses import LANE_KINDS, get_active
from queues.core.dead_letters import CONNECTOR_PREFIX, REMOTE_PREFIX
from queues.core.sources import SOURCES
from queues.masking.text import mask_text
from queues.models import CircuitState, Destination, PauseKind, Source, SourcePause
from queues.perspectives.subscriptions import find_perspective
from queues.store import controls
from queues.transports.routes import RESERVED_PREFIXES
from queues.workers import wakeups

MAX_LANE_LENGTH = 500
UNKNOWN_NAME = "unknown_name"
UNKNOWN_MESSAGES = {
    Source.INBOX: gettext_lazy("No such message type is known, so nothing was paused."),
    Source.OUTBOX: gettext_lazy("No such destination is known, so nothing was paused."),
    Source.PERSPECTIVE: gettext_lazy("No such perspective is known, so nothing was paused."),
}


class ResumeResult(NamedTuple):
    """The result of an attempt to resume processing.

    Attributes:
        is_changed: At least one pause has ended. Other pauses may remain.
        message: A translated description of the result, for the user.
    """

    is_changed: bool
    message: str


def get_affected_sources(source: str, destination: str | None) -> list[str] | None:
    """Return the sources that a user's permission must cover to act on queued messages, or None for every source.

    A permission can be limited to some sources of letters. Usually it must cover just `source`, but the outbox has two
    exceptions:

    - The recovery of a connector's letter needs the permission for that connector's source.
    - Any other reserved destination, and the outbox as a whole, need the permission for every source.

    Args:
        source: The queue's table.
        destination: For the outbox, the destination of the messages, "" for the whole outbox, or None for messages that
            have no destination. Ignored for other sources.
    """
    if source != Source.OUTBOX or destination is None:
        return [source]
    # A recovery's destination is "connector:NAME" or "connector:remote:NAME", where NAME is the letter's source.
    if destination.startswith(CONNECTOR_PREFIX):
        return [destination.removeprefix(REMOTE_PREFIX).removeprefix(CONNECTOR_PREFIX)]
    if not destination or destination.startswith(tuple(RESERVED_PREFIXES)):
        return None
    return [source]


@transaction.atomic
def pause(
    *,
    source: str,
    kind: str,
    value: str = "",
    user: Any,
    reason: str = "",
    until: datetime | None = None,
    allow_unknown: bool = False,
    paused_at: datetime | None = None,
) -> SourcePause:
    """Stop drainers from claiming the messages of a source, or of one message type, destination or perspective.

    Messages that are already claimed still finish. An expired pause with the same scope is replaced.

    Args:
        source: The queue's table.
        kind: `PauseKind.SOURCE` for the whole source, or else the source's entry in `LANE_KINDS`.
        value: The message type, destination or perspective, or "" for the whole source.
        user: Needs the triage permission.
        reason: A comment that is stored with the pause and in the audit log.
        until: When the pause expires, or None if it lasts until it is removed.
        allow_unknown: Accept a `value` that is not known, and may therefore be misspelt.
        paused_at: The start time to store, by default now.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: The scope is invalid, `until` is not in the future, or `value` is unknown (see
            `allow_unknown`).
        AlreadyPaused: This user already has an active pause of the same scope. Another user's pause is no conflict.
    """
    actor = authorize(user, permissions.TRIAGE, sources=get_affected_sources(source, value.strip()))
    check_pause(source=source, kind=kind, value=value, until=until, allow_unknown=allow_unknown)
    scope = {"source": source, "kind": kind, "value": _get_lane(source, value)}
    reason = clean_pause_reason(reason)
    SourcePause.objects.filter(**scope, until__lte=Now()).delete()
    try:
        with transaction.atomic():
            source_pause = SourcePause.objects.create(
                **scope,
                until=until,
                paused_by=actor.name,
                paused_at=paused_at or Now(),
                reason=reason,
            )
    except IntegrityError as exc:  # A unique constraint allows one pause for each scope and user.
        raise AlreadyPaused from exc
    source_pause.refresh_from_db()
    log.record(actor=actor, action="pause", after=describe(source_pause), reason=source_pause.reason)
    return source_pause


@transaction.atomic
def change_pause(*, pause_id: int, user: Any, reason: str, until: datetime | None) -> SourcePause:
    """Change the reason and expiry time of a pause.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        ValidationError: The new expiry time is not in the future.
        SourcePause.DoesNotExist: The pause has already been removed.
    """
    actor, source_pause = _authorize_and_lock(user, pause_id)
    before = describe(source_pause)
    if until != source_pause.until:
        _check_until(until)
    source_pause.reason, source_pause.until = clean_pause_reason(reason), until
    if describe(source_pause) != before:
        source_pause.save(update_fields=["reason", "until"])
        log.record(
            actor=actor, action="change_pause", before=before, after=describe(source_pause), reason=source_pause.reason
        )
    return source_pause


@transaction.atomic
def resume(*, pause_id: int, user: Any, reason: str = "") -> SourcePause:
    """Remove one user's pause, wake the drainers, and return the removed pause.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        SourcePause.DoesNotExist: The pause has already been removed.
    """
    actor, source_pause = _authorize_and_lock(user, pause_id)
    SourcePause.objects.filter(pk=pause_id).delete()
    log.record(actor=actor, action="resume", before=describe(source_pause), reason=clean_pause_reason(reason))
    wakeups.wake(source_pause.source)
    return source_pause


@transaction.atomic
def resume_scope(*, source: str, value: str = "", user: Any, reason: str = "", force: bool = False) -> ResumeResult:
    """Remove the user's pause of a whole source, or of the type, destination or perspective named by `value`.

    By default, the pauses of other users remain, so that a deploy script cannot end a pause that an operator made in an
    emergency. With `force`, their pauses are removed too.

    Raises:
        PermissionDenied: The user lacks the triage permission.
    """
    actor = authorize(user, permissions.TRIAGE, sources=get_affected_sources(source, value.strip()))
    # A perspective's pause is stored under its key, which may differ from the name that the user gave.
    names = [value.strip(), _get_lane(source, value)]
    in_scope = get_active(controls.database_now()).filter(source=source, value__in=names)
    is_changed = False
    kept = []
    for source_pause in in_scope.order_by("pk").select_for_update():
        if force or source_pause.paused_by == actor.name:
            resume(pause_id=source_pause.pk, user=user, reason=reason)
            is_changed = True
        else:
            kept.append(source_pause)

    if not kept:
        return ResumeResult(is_changed, _describe_resume(source, is_changed=is_changed))
    outcome = _("Ended your pause.") if is_changed else _("Nothing was changed.")
    warning = _("This is still paused by %(users)s. Use force to resume anyway.") % {"users": name_authors(kept)}
    return ResumeResult(is_changed, f"{outcome} {warning}")


@transaction.atomic
def resume_shown(*, newest_id: int, user: Any, reason: str = "") -> str:
    """Remove the pauses of one source or lane that the user saw on a page, including those of other users.

    `newest_id` is the ID of the newest pause that the page showed. A pause that was added later remains, because the
    user has not read its reason.

    Returns:
        A translated description of the result, for the user.

    Raises:
        PermissionDenied: The user lacks the triage permission.
        SourcePause.DoesNotExist: The pause `newest_id` has already been removed.
    """
    authorize_ignoring_limits(user, permissions.TRIAGE)
    newest = SourcePause.objects.get(pk=newest_id)
    scope = {"source": newest.source, "value": newest.value}
    shown = list(SourcePause.objects.filter(**scope, pk__lte=newest_id).order_by("pk").select_for_update())
    if not shown:
        raise SourcePause.DoesNotExist
    for source_pause in shown:
        resume(pause_id=source_pause.pk, user=user, reason=reason)

    if later := get_active(controls.database_now()).filter(**scope):
        message = _("Ended the pause, but this has since been paused again by %(users)s.")
        return message % {"users": name_authors(later)}
    return _describe_resume(newest.source, is_changed=True)


def name_authors(source_pauses: Iterable[SourcePause]) -> str:
    """Return the masked names of the users who made the pauses, separated by commas."""
    return ", ".join(sorted({mask_text(source_pause.paused_by) for source_pause in source_pauses}))


def _describe_resume(source: str, *, is_changed: bool) -> str:
    """Return the translated result of a resume, with the number of pauses that remain in the queue."""
    message = _("Resumed.") if is_changed else _("There is no such pause. Nothing was changed.")
    remaining = get_active(controls.database_now()).filter(source=source)
    if remaining.filter(value="").exists():
        return f"{message} {_('The whole queue is still paused.')}"
    if count := remaining.count():
        return f"{message} {_('Other pauses in this queue: %(count)s.') % {'count': count}}"
    return message


@transaction.atomic
def retry_destination(*, name: str, user: Any) -> bool:
    """Retry an unreachable destination now. Return False if it is already reachable (its circuit breaker is closed).

    Raises:
        PermissionDenied: The user lacks the recover permission.
        Destination.DoesNotExist: There is no such destination.
    """
    actor = authorize(user, permissions.RECOVER, sources=get_affected_sources(Source.OUTBOX, name))
    destination = Destination.objects.select_for_update().get(name=name)
    if destination.state == CircuitState.CLOSED:
        return False
    Destination.objects.filter(pk=destination.pk).update(retry_at=Now(), changed_at=Now())
    before = {"destination": name, "retry_at": destination.retry_at and destination.retry_at.isoformat()}
    log.record(actor=actor, action="retry_destination", before=before, after={"destination": name})
    wakeups.wake(Source.OUTBOX)
    return True


def describe(source_pause: SourcePause) -> dict[str, Any]:
    """Serialize a pause for the audit log."""
    return {
        "source": source_pause.source,
        "kind": source_pause.kind,
        "value": source_pause.value,
        "until": source_pause.until and source_pause.until.isoformat(),
        "paused_by": source_pause.paused_by,
        "reason": source_pause.reason,
    }


def check_pause(
    *, source: str | None, kind: str | None, value: str | None, until: datetime | None, allow_unknown: bool
) -> None:
    """Raise ValidationError if a pause's scope or expiry time is invalid, or if its name is probably misspelt."""
    if source not in SOURCES:
        raise field_error("source", _("must be one of %(choices)s") % {"choices": ", ".join(SOURCES)})
    kinds = (PauseKind.SOURCE, LANE_KINDS[Source(source)])
    if kind not in kinds:
        raise field_error("kind", _("must be one of %(choices)s") % {"choices": ", ".join(kinds)})
    lane = (value or "").strip()
    if kind == PauseKind.SOURCE and lane:
        raise field_error("value", _("must be empty for a whole source"))
    if kind != PauseKind.SOURCE and not lane:
        raise field_error("value", _("must name a message type, destination or perspective"))
    if lane != make_storable(lane) or len(lane) > MAX_LANE_LENGTH:
        raise field_error(
            "value", _("must be text of at most %(limit)s characters") % {"limit": f"{MAX_LANE_LENGTH:,}"}
        )
    _check_until(until)
    if lane and not allow_unknown and not is_known_lane(source, lane, controls.database_now()):
        raise ValidationError({"value": ValidationError(UNKNOWN_MESSAGES[Source(source)], code=UNKNOWN_NAME)})


def has_paused(username: str, *, source: str, value: str) -> bool:
    """Return True if a user has an active pause with exactly this scope.

    `value` names a message type, destination or perspective, or is "" for the whole source.
    """
    active = get_active(controls.database_now())
    return active.filter(source=source, value=_get_lane(source, value), paused_by=username).exists()


def _get_lane(source: str, name: str) -> str:
    """Return the `SourcePause.value` for the name of a message type, destination or perspective.

    A perspective is stored under its key, which stays the same when the perspective is renamed.
    """
    perspective = find_perspective(name.strip()) if source == Source.PERSPECTIVE else None
    return perspective.key if perspective else name.strip()


def _authorize_and_lock(user: Any, pause_id: int) -> tuple[Actor, SourcePause]:
    authorize_ignoring_limits(user, permissions.TRIAGE)
    source_pause = SourcePause.objects.select_for_update().get(pk=pause_id)
    sources = get_affected_sources(source_pause.source, source_pause.value)
    return authorize(user, permissions.TRIAGE, sources=sources), source_pause


def _check_until(until: datetime | None) -> None:
    if until is not None and until.tzinfo is None:
        raise field_error("until", _("must be a date and time with a time zone"))
    if until is not None and until <= controls.database_now():
        raise field_error("until", _("must be in the future"))


def clean_pause_reason(reason: str) -> str:
    """Return a pause's reason as one line that can be stored."""
    return clean_reason(" ".join(clean_reason(reason).split()))  # Some secrets are recognised only with their lines.
