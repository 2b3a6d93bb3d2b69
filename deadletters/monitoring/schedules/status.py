"""Decide whether each beat entry's job is on time. Start with `list_statuses`.

No due time is stored. An entry is next due after its latest outcome, so it is missed once that time and its grace have
passed. A failure therefore accounts only for the due times before it.
"""

from collections.abc import Mapping, Sequence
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
from deadletters.connectors.celery.task_counts import get_task_name, read_latest
from deadletters.live_queues.queries import handlers, pauses, workers
from deadletters.models import TaskDelivery
from deadletters.models.letters import TYPE_PREFIX
from deadletters.monitoring.schedules.entries import Entry, get_capturing_connectors, list_entries
from queues.core.sources import INBOX
from queues.db import fetch_all
from queues.maintenance import beat_watch

CLOCK_SKEW = timedelta(minutes=1)
"""An outcome counts for a due time even if it is this much earlier, because beat's clock may run ahead."""

# For each job, reads the newest letters that have failed since a time. `first_failed_at` leaves out old letters that
# have only failed again, and is NULL if there are no others.
_LETTERS_SQL = f"""
SELECT job.source, job.name, max(l.first_failed_at) FILTER (WHERE l.first_failed_at > job.since) AS first_failed_at
  FROM unnest(%s::text[], %s::text[], %s::timestamptz[]) AS job(source, name, since), LATERAL (
       SELECT coalesce(first_dead_lettered_at, dead_lettered_at) AS first_failed_at FROM wh_dead_letters
        WHERE left(message_type, {TYPE_PREFIX}) = left(job.name, {TYPE_PREFIX}) AND message_type = job.name
          AND source_table = job.source AND dead_lettered_at > job.since
        ORDER BY left(message_type, {TYPE_PREFIX}), dead_lettered_at DESC LIMIT 50) l
 GROUP BY 1, 2
"""  # noqa: S608 - built from constants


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


class OpenLetters(NamedTuple):
    """How many of an entry's letters are open or held, up to `MAX_COUNTED_LETTERS`, and which is the newest."""

    total: int
    newest_id: UUID


@dataclass(kw_only=True)
class Status:
    """The state of an entry.

    Attributes:
        due_at: The first due time that has neither a success nor a failure, if there is one.
        cause: A masked sentence that says why the entry is missed or not watched, if that is known.
        queue: The Celery queue to which beat sends the entry, not masked, or "" if it is unknown.
        sent_at: When a run that has not started was sent.
        running_since, retrying_since: At most one is set, while the newest run that has started has no outcome.
        failure: Set if the newest run that has an outcome has failed.
        is_send_overdue: Beat could not send the entry, and the grace has passed. No letter reports such a failure.
    """

    entry: Entry
    job: Job
    state: State = State.NOT_DUE
    last_success_at: datetime | None = None
    due_at: datetime | None = None
    cause: str = ""
    queue: str = ""
    sent_at: datetime | None = None
    running_since: datetime | None = None
    retrying_since: datetime | None = None
    failure: Failure | None = None
    open_letters: OpenLetters | None = None
    is_send_overdue: bool = False

    def get_next_run(self, now: datetime) -> datetime | None:
        """Return when beat will next send the entry. For an interval, that can be an estimate."""
        schedule, timing = self.entry.schedule, self.entry.timing
        if not schedule.is_enabled or (timing.is_one_off and not (self.due_at and self.due_at > now)):
            return None
        if not timing.seconds:
            return timing.get_due_time(now)
        last_run_at = self.entry.last_sent_at or self.last_success_at or schedule.counts_from
        due_at = timing.get_next_send(last_run_at, self.entry.last_sent_at)
        return due_at if due_at is None or due_at > now else now + (due_at - now) % timedelta(seconds=timing.seconds)


def list_statuses(now: datetime) -> list[Status]:
    """Return the status of every entry, faults first, in a fixed number of queries."""
    connectors = get_capturing_connectors()
    statuses = [_start_status(entry, connectors) for entry in list_entries(now)]
    if not statuses:
        return []
    latest = read_latest({status.job for status in statuses})
    for status in statuses:
        status.last_success_at = latest[status.job].success_at
    watched = [status for status in statuses if status.state is State.NOT_DUE]
    letter_times = _find_letters(watched)
    for status in watched:
        # A failure may have no letter, or its letter may have been deleted.
        _judge(status, letter_times.get(status.job, latest[status.job].failure_at), now)
    _apply_activity(watched, now)
    _explain([status for status in watched if status.state is State.MISSED])
    ranks = {state: rank for rank, state in enumerate(State)}
    return sorted(statuses, key=lambda status: (ranks[status.state], status.entry.schedule.name))


def _start_status(entry: Entry, connectors: Mapping[str, CeleryConnector]) -> Status:
    """Return a status that is disabled or not watched, or else still to be judged (`NOT_DUE`)."""
    schedule = entry.schedule
    name = schedule.message_type if schedule.source == INBOX else get_task_name(schedule.task)
    status = Status(entry=entry, job=Job(schedule.source, name))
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
    if schedule.source == INBOX:
        return ""
    if not connectors:
        return gettext("Its successes are not recorded. Turn on the capture of Celery tasks.")
    if schedule.source not in connectors:
        return gettext("No capturing worker has registered this task. Check its name, and start such a worker.")
    if connectors[schedule.source].capture.is_excluded(schedule.task):
        return gettext("Its successes are not recorded. Remove it from the connector's option “exclude”.")
    return ""


def _find_letters(statuses: Sequence[Status]) -> dict[Job, datetime | None]:
    """Return, for the jobs whose letters have failed since their last success, when the newest one first failed."""
    since: dict[Job, datetime] = {}
    for status in statuses:
        start = status.last_success_at or status.entry.schedule.counts_from
        since[status.job] = min(start, since.get(status.job, start))
    rows = fetch_all(_LETTERS_SQL, [[job.source for job in since], [job.name for job in since], [*since.values()]])
    return {Job(row.source, row.name): row.first_failed_at for row in rows}


def _judge(status: Status, failed_at: datetime | None, now: datetime) -> None:
    """Set `due_at`, and the state that follows from the job's latest outcome."""
    timing, counts_from = status.entry.timing, status.entry.schedule.counts_from
    outcome_at = max(filter(None, [status.last_success_at, failed_at, counts_from]))
    has_outcome = outcome_at > counts_from
    status.due_at = timing.get_next_send(outcome_at + CLOCK_SKEW, status.entry.last_sent_at)
    if timing.is_one_off and status.due_at:
        first_due_at = timing.get_next_send(counts_from, None) or status.due_at
        status.due_at = None if has_outcome and outcome_at + CLOCK_SKEW >= first_due_at else first_due_at

    if status.due_at and status.due_at <= now and status.due_at + timing.get_grace(status.due_at) <= now:
        status.state = State.MISSED
    elif has_outcome and outcome_at != status.last_success_at:
        status.state = State.FAILED
    elif status.due_at and status.due_at <= now - CLOCK_SKEW:
        status.state = State.DUE
    elif has_outcome:
        status.state = State.ON_TIME


def _apply_activity(statuses: Sequence[Status], now: datetime) -> None:
    """Replace the state of the entries whose type is paused, or that are late and have an unfinished attempt."""
    types = {status.job.name for status in statuses if status.job.source == INBOX}
    paused = {Job(INBOX, name) for name in pauses.get_for_lanes(INBOX, types, now)}
    late = {status.job for status in statuses if status.state in (State.DUE, State.MISSED)}
    active: dict[Job, State] = {}
    if late:
        for name, is_retrying in handlers.find_attempts({job.name for job in late if job.source == INBOX}, now).items():
            active[Job(INBOX, name)] = State.RETRYING if is_retrying else State.RUNNING
        running = TaskDelivery.objects.running().filter(source__in={job.source for job in late}, missed_checks=0)
        active |= {Job(*job): State.RUNNING for job in running.values_list("source", "task").distinct()}
    for status in statuses:
        if status.job in paused:
            status.state = State.PAUSED
        elif status.state in (State.DUE, State.MISSED):
            status.state = active.get(status.job, status.state)


def _explain(missed: Sequence[Status]) -> None:
    """Set the `cause` of missed entries, following their way from beat to the handler."""
    if not missed:
        return
    if beat_watch.is_beat_stopped():
        for status in missed:
            status.cause = gettext("Celery beat has stopped.")
        return
    all_workers = workers.get_workers()
    queued = handlers.find_queued({status.job.name for status in missed if status.job.source == INBOX})
    unserved = workers.find_unserved(all_workers, INBOX, queued)
    queues = _find_queues(missed)
    captured = task_queues.find_consumed(get_capturing_connectors(), set(queues.values()))
    consumed = workers.list_consumed_queues(all_workers) | {queue for _source, queue in captured}
    has_beat = beat_watch.get_last_tick() is not None

    for status in missed:
        queue = status.queue = queues.get(status.entry.schedule.name, "")
        if not status.job.name:
            status.cause = gettext("The entry passes no message_type.")
        elif status.job.source == INBOX and status.job.name in queued:
            status.cause = _explain_queued(unserved.get(status.job.name))
        elif queue and queue not in consumed:
            status.cause = _name_queue(queue)
        elif not has_beat:
            status.cause = gettext("Celery beat has never reached a worker.")


def _explain_queued(unserved_queue: str | None) -> str:
    """Say why a message that has reached the inbox has not run. `workers.find_unserved` explains the argument."""
    if unserved_queue is None:
        return gettext("Its message waits in the inbox.")
    return _name_queue(unserved_queue) if unserved_queue else gettext("No running worker handles this type.")


def _name_queue(queue: str) -> str:
    return gettext("No running worker is known to consume the Celery queue “%(queue)s”.") % {
        "queue": display_name(queue)
    }


def _find_queues(statuses: Sequence[Status]) -> dict[str, str]:
    """Return the Celery queue to which beat sends each entry, by name, where it is known."""
    schedules = [status.entry.schedule for status in statuses]
    reported = task_queues.load_routes(get_capturing_connectors(), {schedule.task for schedule in schedules})
    routes = list_routes(app_or_default()) | {task: queue for (_source, task), queue in reported.items()}
    return {each.name: each.queue or routes.get(each.task, "") for each in schedules if each.queue is not None}
