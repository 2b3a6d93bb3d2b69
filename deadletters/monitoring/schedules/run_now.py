"""Send a beat entry once, at an operator's request."""

from datetime import datetime
from typing import NamedTuple
from uuid import uuid4

from django.contrib.auth.models import AbstractBaseUser, AnonymousUser
from django.db import DatabaseError, transaction
from django.utils.translation import gettext as _

from deadletters.audit import log as audit
from deadletters.base import permissions
from deadletters.base.digests import get_digest, get_sort_salt
from deadletters.base.filters import LetterFilter
from deadletters.base.labels import display_name
from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.common.scheduled_runs import RunEvent, Step
from deadletters.letters.queries.listing import get_querysets
from deadletters.lifecycle.schedules import build_headers, create_run, record_quickly
from deadletters.models import OperatorAction, RecoveryStatus, Schedule
from deadletters.models.schedules import RunProgress
from deadletters.monitoring.schedules import entries, sending
from deadletters.monitoring.schedules.status import State, Status, explain_missing_workers
from deadletters.monitoring.schedules.timing import MAX_POSTPONEMENT
from queues.db import execute
from queues.logs import get_logger
from queues.store.controls import database_now

log = get_logger(__name__)

REQUESTED = "beat_task_run"
FAILED = "beat_task_run_failed"


class Result(NamedTuple):
    """The outcome of a request, with a masked sentence. `is_sent` also covers a duplicate of a successful request."""

    is_sent: bool
    message: str


def get_key(schedule: Schedule) -> str:
    """Return a hash that identifies an entry and its job. A new row has no ID yet, and a name may contain a secret."""
    return get_digest(get_sort_salt(), schedule.app, schedule.name, schedule.task, schedule.message_type)


def get_sources(schedule: Schedule) -> list[str] | None:
    """Return the sources for which a user needs the permission. While the source is unknown, that is every source."""
    return [schedule.source] if schedule.source else None


def authorize(user: AbstractBaseUser | AnonymousUser, schedule: Schedule) -> audit.Actor:
    return audit.authorize(user, permissions.RECOVER, sources=get_sources(schedule))


def get_version(schedule: Schedule) -> int:
    """Return a number that each request changes. Beat's own sends leave it, or a frequent entry could never be sent."""
    latest = _find_latest_request(schedule)
    return latest.pk if latest else 0


def _find_latest_request(schedule: Schedule) -> OperatorAction | None:
    requests = audit.select_entries(REQUESTED, FAILED)
    return requests.filter(fixed_after__schedule_id=schedule.pk).order_by("-pk").first() if schedule.pk else None


def list_warnings(status: Status, now: datetime) -> list[str]:
    """Return masked sentences that say why another run may repeat work, or may not start."""
    warnings = []
    if _has_unresolved_letter(status.entry.schedule, now):
        warnings.append(_("A letter of this entry may still run, and then the job runs twice."))
    if status.sent_at:
        warnings.append(_("An earlier run has been sent, and is still waiting."))
    if status.running_since:
        warnings.append(_("An earlier run is still running."))
    if status.retrying_since:
        warnings.append(_("An earlier run is waiting for a retry."))
    if not (status.running_since or status.retrying_since) and _has_overlapped_run(status.entry.schedule, now):
        warnings.append(_("An earlier run may still be running, because its end has not been recorded."))
    if status.state is State.PAUSED:
        warnings.append(_("The message will wait, because its type is paused."))
    return [*warnings, *filter(None, explain_missing_workers([status]))]


def _has_overlapped_run(schedule: Schedule, now: datetime) -> bool:
    """Return True if a recent run is unfinished although a later run has ended. An end can go unrecorded."""
    since = schedule.earlier_state_since
    return since is not None and since > now - MAX_POSTPONEMENT and schedule.earlier_state != RunProgress.ENDED


def _has_unresolved_letter(schedule: Schedule, now: datetime) -> bool:
    if not schedule.pk:
        return False
    unresolved = (RecoveryStatus.PENDING, RecoveryStatus.RECOVERING, RecoveryStatus.HELD, RecoveryStatus.REDELIVERED)
    querysets = get_querysets(LetterFilter(schedule=str(schedule.pk)), now)
    return any(letters.filter(recovery_status__in=unresolved).exists() for letters in querysets)


@transaction.atomic
def send_entry(status: Status, *, version: int, user: AbstractBaseUser | AnonymousUser, reason: str = "") -> Result:
    """Send an entry once, unless it has been requested since `get_version` returned `version`.

    A failure to publish is returned instead of raised, so that its audit entries are committed.

    Raises:
        PermissionDenied: The user may not recover the letters of the entry's source.
        sending.NotSent: This process cannot send the entry as beat would.
    """
    entry, schedule = status.entry, status.entry.schedule
    actor = authorize(user, schedule)
    call = sending.load_call(entry)
    # A lock on the entry's row would make the workers that record its runs wait for the broker.
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.run_now'), hashtext(%s))", [get_key(schedule)])
    if not schedule.pk:
        entries.update()
        schedule = Schedule.objects.filter(app=schedule.app, name=schedule.name).first() or schedule
    name = display_name(schedule.name)
    if (latest := _find_latest_request(schedule)) and latest.pk != version:
        return _describe_duplicate(latest, name)

    details = {"name": name, "task": display_name(schedule.task), "schedule_id": schedule.pk}
    # Audit first, because a task that has been sent cannot be rolled back.
    audit.record(actor=actor, action=REQUESTED, after=details, reason=reason)
    run, task_id = create_run(schedule, database_now()), str(uuid4())
    headers = build_headers(run, task_id)
    if entry.timing.is_one_off:  # No later run makes up for its failure.
        headers[PERIODIC_HEADER] = ""
    try:
        sending.publish(call, task_id, headers)
    except sending.NotSent as error:
        message = _("“%(name)s” was not sent. %(error)s") % {"name": name, "error": error}
    except sending.NotConfirmed as error:
        message = _("The broker did not confirm “%(name)s”, so it may or may not run. %(error)s")
        message %= {"name": name, "error": error}
    else:
        try:
            record_quickly([RunEvent(run, Step.SENT_MANUALLY, run.sent_at, queue=schedule.queue or "")])
        except DatabaseError as error:  # Keep the audit entry. The run's start will also record its send.
            log.warning("manual_send_not_recorded", error=str(error))
        return Result(is_sent=True, message=_("Sent “%(name)s”.") % {"name": name})
    audit.record(actor=actor, action=FAILED, after=details | {"error": message})
    return Result(is_sent=False, message=message)


def _describe_duplicate(request: OperatorAction, name: str) -> Result:
    """Repeat the outcome of an earlier request, because after a double click the browser shows only the second."""
    if request.action == FAILED:
        return Result(is_sent=False, message=request.after["error"])
    message = _("%(user)s has already sent “%(name)s”. It was not sent again.")
    return Result(is_sent=True, message=message % {"user": display_name(request.actor), "name": name})
