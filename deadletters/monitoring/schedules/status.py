"""Decide whether each beat entry is on time, from the facts that `Schedule` stores. Start with `list_statuses`.

No due time is stored. An outcome *covers* the due times up to its run's original send, however late it arrives. So an
entry is next due after the newest run that has succeeded or failed, and is missed once that time and its grace have
passed.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from celery.app import app_or_default
from django.db import models
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from deadletters.base.labels import display_name
from deadletters.client.messaging.routes import list_routes
from deadletters.connectors.celery import task_queues
from deadletters.connectors.celery.connector import CeleryConnector
from deadletters.connectors.celery.task_counts import get_task_name
from deadletters.live_queues.queries import pauses, workers
from deadletters.models.schedules import RunProgress
from deadletters.monitoring.schedules.entries import Entry, get_capturing_connectors, list_entries
from deadletters.monitoring.schedules.letters import load_errors
from queues.core.sources import INBOX
from queues.maintenance import beat_watch

CLOCK_SKEW = timedelta(minutes=1)
"""A run counts for a time even if it was sent this much earlier, because the clocks of machines differ."""


class State(models.TextChoices):
    """The states of an entry, most urgent first."""

    MISSED = "missed", _("Missed")
    FAILED = "failed", _("Failed")
    PAUSED = "paused", _("Paused")
    RETRYING = "retrying", _("Retrying")
    RUNNING = "running", _("Running")
    NOT_WATCHED = "not_watched", _("Not watched")
    DUE = "due", _("Due")
    NOT_DUE = "not_due", _("Not due yet")
    ON_TIME = "on_time", _("On time")
    DISABLED = "disabled", _("Disabled")


class Job(NamedTuple):
    """The `source_table` and the `message_type` of the letters of an entry's job."""

    source: str
    name: str


class Failure(NamedTuple):
    """The failure of a run, or of beat's attempt to send it. `error` is masked."""

    at: datetime
    error: str
    letter_id: UUID | None


@dataclass(kw_only=True)
class Status:
    """The state of an entry. The other fields do not depend on it: a missed entry can have `running_since`.

    Attributes:
        due_at: The first due time that has neither a success nor a failure, if there is one.
        cause: A masked sentence that says why the entry is late or not watched, if that is known.
        queue: The entry's Celery queue, not masked. Empty if it is unknown, or the newest run waits in the inbox.
        sent_at: When the newest run was sent, if it has not started.
        is_in_inbox: That run is a message, which has left Celery's queue and waits for its handler.
        running_since, retrying_since: At most one is set, while the newest run that has started is unfinished, or an
            earlier run that no outcome covers.
        failure: Set if the newest run that has an outcome has failed.
        is_failure_overdue: No letter reports the failure, as with an excluded error or a failed send. The grace has
            passed for the first due time that has no success.
    """

    entry: Entry
    job: Job
    state: State = State.NOT_DUE
    last_success_at: datetime | None = None
    due_at: datetime | None = None
    cause: str = ""
    queue: str = ""
    sent_at: datetime | None = None
    is_in_inbox: bool = False
    running_since: datetime | None = None
    retrying_since: datetime | None = None
    failure: Failure | None = None
    is_failure_overdue: bool = False

    @property
    def is_send_overdue(self) -> bool:
        """Whether the overdue failure is that of beat or of the task `queues.send`, so that the job has not run."""
        return self.is_failure_overdue and (self.entry.schedule.is_send_failure or self.job.source == INBOX)

    def get_next_run(self, now: datetime) -> datetime | None:
        """Return when beat will next send the entry. For an interval, that can be an estimate."""
        schedule, timing = self.entry.schedule, self.entry.timing
        if not schedule.is_enabled or (timing.is_one_off and not (self.due_at and self.due_at > now)):
            return None
        if not timing.seconds:
            return timing.get_due_time(now)
        last_sent_at = _get_last_send(self.entry)
        due_at = timing.get_next_send(last_sent_at or schedule.counts_from, last_sent_at)
        return due_at if due_at is None or due_at > now else now + (due_at - now) % timedelta(seconds=timing.seconds)


def list_statuses(now: datetime) -> list[Status]:
    """Return the status of every entry, faults first, in a fixed number of queries."""
    connectors = get_capturing_connectors()
    statuses = [_start_status(entry, connectors) for entry in list_entries(now)]
    if not statuses:
        return []
    _add_queues(statuses, connectors)
    watched = [status for status in statuses if status.state is State.NOT_DUE]
    _add_failures(watched)
    paused = pauses.get_for_lanes(INBOX, {status.job.name for status in watched if status.job.source == INBOX}, now)
    for status in watched:
        _add_progress(status)
        if status.job.source == INBOX and status.job.name in paused:
            status.state = State.PAUSED
        else:
            _judge(status, now)
    _explain([status for status in watched if status.state is State.MISSED])
    ranks = {state: rank for rank, state in enumerate(State)}
    return sorted(statuses, key=lambda status: (ranks[status.state], status.entry.schedule.name))


def _start_status(entry: Entry, connectors: Mapping[str, CeleryConnector]) -> Status:
    """Return a status that is disabled or not watched, or else still to be judged (`NOT_DUE`)."""
    schedule = entry.schedule
    name = schedule.message_type if schedule.source == INBOX else get_task_name(schedule.task)
    status = Status(entry=entry, job=Job(schedule.source, name), last_success_at=schedule.succeeded_at)
    if not schedule.is_enabled:
        status.state = State.DISABLED
    elif remedy := _explain_not_watched(entry, connectors):
        status.state, status.cause = State.NOT_WATCHED, remedy
    return status


def _explain_not_watched(entry: Entry, connectors: Mapping[str, CeleryConnector]) -> str:
    """Return why an entry cannot be watched, or "" if it can."""
    schedule = entry.schedule
    if not entry.timing.is_known:
        return gettext("Its times cannot be predicted. Use an interval, or a plain crontab that has a match.")
    is_stored = schedule.pk is not None  # The versions are checked when a new row is stored, within a minute.
    if is_stored and not schedule.has_current_beat:
        return gettext("Its runs are not recorded until Celery beat has started with this version of Deadletters.")
    if is_stored and not schedule.has_current_workers:
        return gettext("Its runs are not recorded until all workers have this version of Deadletters.")
    if schedule.source == INBOX:
        return ""
    if not connectors:
        return gettext("Its successes are not recorded. Turn on the capture of Celery tasks.")
    if schedule.source not in connectors:
        return gettext("No capturing worker has registered this task. Check its name, and start such a worker.")
    if connectors[schedule.source].capture.is_excluded(schedule.task):
        return gettext("Its successes are not recorded. Remove it from the connector's option “exclude”.")
    return ""


def _add_queues(statuses: Sequence[Status], connectors: Mapping[str, CeleryConnector]) -> None:
    """Set `queue`, from the entry's options or the route of its task, or else from its last send."""
    reported = task_queues.load_routes(connectors, {status.entry.schedule.task for status in statuses})
    routes = list_routes(app_or_default()) | {task: queue for (_source, task), queue in reported.items()}
    for status in statuses:
        schedule = status.entry.schedule
        route = "" if schedule.queue is None else routes.get(schedule.task, "")
        status.queue = schedule.queue or route or schedule.sent_queue


def _add_failures(statuses: Sequence[Status]) -> None:
    """Set `failure`. A run that has both failed and succeeded has been recovered."""
    failed = {}
    for status in statuses:
        schedule = status.entry.schedule
        success, failure = schedule.success_sent_at, schedule.failure_sent_at
        if failure and (success is None or failure > success):
            failed[schedule.pk] = status
    for pk, error in load_errors([status.entry.schedule for status in failed.values()]).items():
        if failed_at := failed[pk].entry.schedule.failed_at:
            failed[pk].failure = Failure(failed_at, error.text, error.letter_id)


def _add_progress(status: Status) -> None:
    """Set the fields that describe the entry's unfinished runs."""
    schedule = status.entry.schedule
    sent_at, state, since = schedule.run_sent_at, schedule.run_state, schedule.run_state_since
    if state == RunProgress.ENDED and schedule.earlier_sent_at:
        outcomes = filter(None, [schedule.success_sent_at, schedule.failure_sent_at])
        if all(outcome < schedule.earlier_sent_at for outcome in outcomes):
            sent_at, state, since = schedule.earlier_sent_at, schedule.earlier_state, schedule.earlier_state_since
    if _is_counted(status.entry, sent_at):
        if state == RunProgress.RUNNING:
            status.running_since = since
        elif state == RunProgress.RETRYING:
            status.retrying_since = since
    if _is_counted(status.entry, schedule.sent_at) and schedule.sent_at != schedule.run_sent_at:
        status.sent_at = schedule.sent_at
        status.is_in_inbox = schedule.sent_at == schedule.queued_sent_at
        status.queue = "" if status.is_in_inbox else schedule.sent_queue or status.queue


def _is_counted(entry: Entry, sent_at: datetime | None) -> bool:
    """Return True if a run was sent since the entry counts. The end of an earlier run may have gone unrecorded."""
    return sent_at is not None and sent_at + CLOCK_SKEW >= entry.schedule.counts_from


def _get_last_send(entry: Entry) -> datetime | None:
    """Return the time from which beat counts an interval. Beat may forget it when the entry is changed or enabled."""
    sent_at = entry.schedule.beat_sent_at
    times = [entry.last_sent_at, sent_at if _is_counted(entry, sent_at) else None]
    return max(filter(None, times), default=None)


def _get_due_time(entry: Entry, *sent_times: datetime | None) -> datetime | None:
    """Return the first due time that is not covered by the runs that were sent at `sent_times`."""
    counts_from = entry.schedule.counts_from
    covered_until = max(filter(None, [counts_from, *sent_times])) + CLOCK_SKEW
    if not entry.timing.is_one_off:
        return entry.timing.get_next_send(covered_until, _get_last_send(entry))
    due_at = entry.timing.get_next_send(counts_from, _get_last_send(entry))
    return due_at if due_at and due_at > covered_until else None


def _judge(status: Status, now: datetime) -> None:
    """Set `due_at` and the state.

    A failure outranks a later run that is unfinished. Otherwise a frequent entry that always fails after some retries
    would never be shown as failed.
    """
    entry, schedule, timing = status.entry, status.entry.schedule, status.entry.timing
    due_at = status.due_at = _get_due_time(entry, schedule.success_sent_at, schedule.failure_sent_at)
    is_active = status.running_since or status.retrying_since
    get_allowance = timing.get_postponement if is_active else timing.get_grace
    if due_at and due_at <= now and now - due_at >= get_allowance(due_at):
        status.state = State.MISSED
    elif status.failure:
        status.state = State.FAILED
        status.is_failure_overdue = _is_failure_overdue(entry, now, get_allowance)
    elif is_active:
        status.state = State.RETRYING if status.retrying_since else State.RUNNING
    elif due_at and due_at <= now - CLOCK_SKEW:
        status.state = State.DUE
    elif _is_counted(entry, schedule.success_sent_at):
        status.state = State.ON_TIME


def _is_failure_overdue(entry: Entry, now: datetime, get_allowance: Callable[[datetime], timedelta]) -> bool:
    schedule = entry.schedule
    if schedule.failure_letter_id or not _is_counted(entry, schedule.failure_sent_at):
        return False
    due_at = _get_due_time(entry, schedule.success_sent_at)
    return due_at is not None and now - due_at >= get_allowance(due_at)


def _explain(missed: Sequence[Status]) -> None:
    """Set the `cause` of missed entries, following their way from beat to the handler."""
    if not missed:
        return
    is_beat_stopped = beat_watch.is_beat_stopped()
    has_beat = beat_watch.get_last_tick() is not None
    for status, missing_worker in zip(missed, explain_missing_workers(missed), strict=True):
        if is_beat_stopped:
            status.cause = gettext("Celery beat has stopped.")
        else:
            status.cause = missing_worker or _explain_last_run(status, has_beat=has_beat)


def _explain_last_run(status: Status, *, has_beat: bool) -> str:
    schedule = status.entry.schedule
    if status.is_in_inbox:
        return gettext("Its message waits in the inbox.")
    if status.sent_at or status.running_since or status.retrying_since:
        return ""
    has_outcome = schedule.run_sent_at in (schedule.success_sent_at, schedule.failure_sent_at)
    if _is_counted(status.entry, schedule.run_sent_at) and not has_outcome:
        return gettext("Its last run was revoked or ignored, or has expired.")
    return gettext("No send was recorded.") if has_beat else gettext("Celery beat has never reached a worker.")


def explain_missing_workers(statuses: Sequence[Status]) -> list[str]:
    """Return a masked sentence for each status whose Celery queue or handler has no worker, and "" for the others."""
    all_workers = workers.get_workers()
    captured = task_queues.find_consumed(get_capturing_connectors(), {status.queue for status in statuses})
    consumed = workers.list_consumed_queues(all_workers) | {queue for _source, queue in captured}
    types = {status.job.name for status in statuses if status.job.source == INBOX}
    unserved = workers.find_unserved(all_workers, INBOX, types)
    sentences = []
    for status in statuses:
        handler_queue = unserved.get(status.job.name) if status.job.source == INBOX else None
        queue = status.queue if status.queue and status.queue not in consumed else handler_queue
        if queue:
            sentence = gettext("No running worker is known to consume the Celery queue “%(queue)s”.")
            sentences.append(sentence % {"queue": display_name(queue)})
        else:
            sentences.append("" if handler_queue is None else gettext("No running worker handles this type."))
    return sentences
