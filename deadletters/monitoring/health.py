"""Find the periodic jobs that are overdue, and diagnose the likely cause. Start with `Health`.

A periodic job (see `queues.maintenance.periodic`) is overdue if it has not succeeded when it should have. Normally,
Celery beat sends the tick, and the worker that receives it starts the jobs that are due. Without Celery, cron can run
`dead_letters run-scheduled` instead. `OverdueCause` lists the ways in which this can fail.

Each job has a `DueWork` row, which records its last start, success and error. While a worker runs the job, it holds a
lease on that row. If the lease expires, the run counts as *interrupted*.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any

from django.db import models
from django.utils import timezone
from django.utils.functional import cached_property
from django.utils.translation import gettext_lazy as _

from deadletters.base.display.sections import load_section
from deadletters.models import Reception
from deadletters.monitoring import stalls
from deadletters.recovery import joint_pauses
from deadletters.schedule import RECOVERY_SCHEDULE
from queues.conf import conf
from queues.maintenance import beat_watch, periodic
from queues.models import DueWork, ServiceInstance, SourcePause
from queues.workers import schedule

IMPORT_PREFIX = "import "
SLACK = timedelta(minutes=2)
"""Extra time before a job is reported. It allows for a cron job that runs once a minute, and for worker restarts."""


class Activity(models.TextChoices):
    """A category of periodic jobs, shown to users instead of the job names. The members are in order of importance."""

    GROUPING = "grouping", _("grouping")
    ALERTS = "alerts", _("alert checks")
    IMPORTS = "imports", _("imports")
    RECOVERY = "recovery", _("recovery")
    DELIVERY = "delivery", _("message delivery")
    MAINTENANCE = "maintenance", _("maintenance")


ACTIVITIES = {
    "group letters": Activity.GROUPING,
    "check alerts": Activity.ALERTS,
    "send summaries": Activity.ALERTS,
    "recover due letters": Activity.RECOVERY,
    "apply changes": Activity.RECOVERY,
    "dispatch runs": Activity.RECOVERY,
    "check builds": Activity.RECOVERY,
    "sweep recoveries": Activity.RECOVERY,
    "watch runs": Activity.RECOVERY,
    "watch queues": Activity.DELIVERY,
}
"""The activity of each periodic job, by job name. `get_activity` handles the jobs that are not listed."""


class OverdueCause(StrEnum):
    """The likely reason why a periodic job is overdue. `components/health_problems.html` has the text for each."""

    FAILING = "failing"  # The last run raised an exception.
    STALLED = "stalled"  # A check in `progress` has found that a run or a queue is stuck.
    INTERRUPTED = "interrupted"  # The last run hung, or its process was killed.
    HANGING = "hanging"  # The current run has taken too long.
    NO_WORKER = "no_worker"  # No live worker consumes the job's Celery queue.
    NO_CRON = "no_cron"  # The installation seems to rely on cron, which has stopped running the jobs.
    NO_BROKER = "no_broker"  # The workers have lost their connection to the broker.
    TICK_DISABLED = "tick_disabled"  # Beat's entry for the tick is disabled or missing.
    BUSY = "busy"  # Every connected worker for the job's Celery queue is busy.
    NO_BEAT = "no_beat"  # A worker is free, but no tick has arrived recently.
    BEAT_STOPPED = "beat_stopped"  # Workers stand in for beat, so beat's tick is overdue although the jobs may not be.
    NOT_STARTED = "not_started"  # A worker is free and ticks arrive, but the job does not start.


@dataclass(frozen=True, kw_only=True)
class Problem:
    """The overdue periodic jobs that have the same cause.

    Attributes:
        detail: Depends on `cause`:
            - FAILING: The masked error.
            - STALLED: A sentence that says what is stuck.
            - TICK_DISABLED: The name of the Celery beat entry.
            - HANGING, INTERRUPTED, NO_BROKER and BEAT_STOPPED: An empty string.
            - Any other cause: The name of the job's Celery queue.
        connectors: The names of the connectors whose imports are overdue.
        succeeded_at: The earliest of the jobs' last successes, or None if one of the jobs has never succeeded.
    """

    cause: OverdueCause
    detail: str
    activities: Sequence[Activity]
    connectors: Sequence[str]
    succeeded_at: datetime | None


def get_grace() -> timedelta:
    """Return how late a periodic job may be before it is reported as overdue."""
    return SLACK + timedelta(seconds=conf().poll_interval_seconds)


def get_activity(job: periodic.PeriodicJob) -> Activity:
    if job.name.startswith(IMPORT_PREFIX):
        return Activity.IMPORTS
    return ACTIVITIES.get(job.name, Activity.MAINTENANCE)


def _get_oldest_success(states: Sequence[periodic.PeriodicJobState]) -> datetime | None:
    times = [state.row.succeeded_at for state in states if state.row.succeeded_at]
    return min(times) if len(times) == len(states) else None


def _confirm_stall(state: periodic.PeriodicJobState) -> str | None:
    """Repeat a check whose last run found something stuck. Return what is stuck now, or None if nothing is.

    The check's row keeps its error until the next run, although the problem may have ended. If the check cannot be
    repeated, its last result stands.
    """
    result = load_section(state.job.name, partial(stalls.recheck, state.job))
    if result.error:
        return state.row.error.removeprefix(stalls.STALL_PREFIX)
    return result.value


class Health:
    """A snapshot of whether the periodic jobs run on time, and of what is paused or disabled.

    Creating an instance reads the jobs' due times and the recovery schedule. Further queries are made only if there may
    be something to report.

    Attributes:
        now: The time of the snapshot, normally from the database clock.
        is_recovery_enabled: False if the beat schedule of automatic recovery is disabled.
        has_ever_run: At least one job has started since the installation.
        overdue: The states of the jobs that are late by more than the grace period.
    """

    def __init__(self) -> None:
        # `get_states` reads the jobs' `DueWork` rows. It also evaluates each job's `is_needed`, an SQL condition that
        # says whether the job has work. Remove those conditions, because they would read other tables.
        jobs = [replace(job, is_needed=None) for job in periodic.get_periodic_jobs()]
        # To save queries on every page, let `get_states` also answer four questions that are not about jobs. Each
        # question is passed as the `is_needed` of an arbitrary job:
        # - `behind_job`: Are any source's failure reports delayed? Such a source is *behind*.
        # - `paused_job`: Is recovery or a whole queue paused?
        # - `beat_job`: Has Celery beat stopped? The alert uses the same condition, so that the two always agree.
        # - `outdated_job`: Has a worker of an earlier release not been replaced?
        behind_job = replace(jobs[0], is_needed=lambda: models.Q(models.Exists(Reception.objects.behind())))
        paused_job = replace(jobs[1], is_needed=lambda: models.Q(models.Exists(joint_pauses.get_active())))
        beat_job = replace(jobs[2], is_needed=lambda: models.Q(beat_watch.get_stopped_condition()))
        outdated_job = replace(jobs[3], is_needed=lambda: models.Q(models.Exists(ServiceInstance.objects.outdated())))
        jobs[:4] = [behind_job, paused_job, beat_job, outdated_job]
        states = periodic.get_states(jobs)
        is_needed_by_name = {state.job.name: state.is_needed for state in states}
        # A job without a row gives no answer. Then assume that no source is behind, and let `pauses` query.
        self._is_behind = is_needed_by_name.get(behind_job.name, False)
        self._may_be_paused = is_needed_by_name.get(paused_job.name, True)
        self._is_beat_stopped = is_needed_by_name.get(beat_job.name, False)
        self._has_outdated_workers = is_needed_by_name.get(outdated_job.name, False)

        self.now = states[0].now if states else timezone.now()
        names_with_rows = {state.job.name for state in states}
        for job in jobs:
            if job.name not in names_with_rows:
                # Neither `migrate` nor a worker has created the job's row. A backdated row makes it overdue at once.
                row = DueWork(name=job.name, created_at=self.now - 2 * get_grace(), interruptions=0, error="")
                states.append(
                    periodic.PeriodicJobState(job=job, row=row, now=self.now, is_needed=False, timetable=None)
                )
        # A job's `entry` is the Celery beat entry that schedules it, if it has one.
        self.is_recovery_enabled = all(state.is_enabled for state in states if state.job.entry == RECOVERY_SCHEDULE)
        self.has_ever_run = any(state.row.started_at or state.row.succeeded_at for state in states)
        # If no job has ever run, there is no sign that the installation works, so it gets no grace period.
        grace = get_grace() if self.has_ever_run else timedelta(0)
        self.overdue: list[periodic.PeriodicJobState] = []
        self._stalls: dict[str, str] = {}  # What each check has found to be stuck, by the name of its job.
        for state in states:
            if state.overdue <= grace:
                continue
            if self._has_found_stall(state):
                stall = _confirm_stall(state)
                if stall is None:
                    continue
                self._stalls[state.job.name] = stall
            self.overdue.append(state)

    def get_delay(self, activity: Activity) -> timedelta:
        """Return how late the activity's most overdue job is. Return zero if none of its jobs is in `overdue`.

        The tick of a stopped beat counts as overdue maintenance.
        """
        delays = [state.overdue for state in self.overdue if get_activity(state.job) == activity]
        if activity == Activity.MAINTENANCE and self._is_beat_stopped and self._last_tick:
            delays.append(self.now - self._last_tick)
        return max(delays, default=timedelta(0))

    @cached_property
    def behind_sources(self) -> Sequence[str]:
        """The remote sources whose failure reports are delayed because the dashboard is overloaded or was down."""
        return sorted(Reception.objects.behind().values_list("source", flat=True)) if self._is_behind else []

    @cached_property
    def outdated_worker_count(self) -> int:
        """How many workers of an earlier release are still running, and take no work."""
        return ServiceInstance.objects.outdated().count() if self._has_outdated_workers else 0

    @cached_property
    def pauses(self) -> Sequence[Sequence[SourcePause]]:
        """The active joint pauses of recovery and whole queues, oldest first. Each is a list of its rows."""
        rows = joint_pauses.get_active() if self._may_be_paused else ()
        return [list(pause) for _at, pause in groupby(rows, attrgetter("paused_at"))]

    @cached_property
    def problems(self) -> Sequence[Problem]:
        """The overdue jobs, grouped by cause, with the most important activities first, after a stopped beat."""
        by_cause = defaultdict(list)
        for state in sorted(self.overdue, key=lambda state: list(Activity).index(get_activity(state.job))):
            by_cause[self._find_cause(state)].append(state)
        problems = [
            Problem(
                cause=cause,
                detail=detail,
                activities=list(dict.fromkeys(get_activity(state.job) for state in states)),
                connectors=[
                    state.job.name.removeprefix(IMPORT_PREFIX)
                    for state in states
                    if get_activity(state.job) == Activity.IMPORTS
                ],
                succeeded_at=_get_oldest_success(states),
            )
            for (cause, detail), states in by_cause.items()
        ]
        if self._is_beat_stopped:
            cause = OverdueCause.BEAT_STOPPED
            problems.insert(
                0, Problem(cause=cause, detail="", activities=[], connectors=[], succeeded_at=self._last_tick)
            )
        return problems

    def _find_cause(self, state: periodic.PeriodicJobState) -> tuple[OverdueCause, str]:
        """Return why a job is overdue, and the text for `Problem.detail`."""
        if self._is_hanging(state):
            return OverdueCause.HANGING, ""
        if state.job.name in self._stalls:
            return OverdueCause.STALLED, self._stalls[state.job.name]
        if self._is_next_start_on_time(state):
            if state.interruptions:
                return OverdueCause.INTERRUPTED, ""
            if state.row.error:
                return OverdueCause.FAILING, state.row.error
        return self._explain_not_started(state)

    def _is_hanging(self, state: periodic.PeriodicJobState) -> bool:
        started_at = state.row.started_at
        return state.is_running and started_at is not None and started_at < self.now - get_grace()

    def _is_next_start_on_time(self, state: periodic.PeriodicJobState) -> bool:
        """Return True if the workers are not late with starting a job, so that any problem lies in its last run."""
        cutoff = self.now - get_grace()  # The start of the grace period.
        # A job can start again once its lease has expired and it is due.
        can_start_at = max(state.row.lease_expiry or cutoff, state.due_at or cutoff)
        return state.row.started_at is not None and can_start_at > cutoff

    def _has_found_stall(self, state: periodic.PeriodicJobState) -> bool:
        """Return True if a job is a check that runs normally, and whose last run found that something was stuck."""
        if state.job not in stalls.JOBS or self._is_hanging(state) or state.interruptions:
            return False
        return state.row.error.startswith(stalls.STALL_PREFIX) and self._is_next_start_on_time(state)

    def _explain_not_started(self, state: periodic.PeriodicJobState) -> tuple[OverdueCause, str]:
        """Return why no worker has started a job, and the text for `Problem.detail`."""
        # A job's `role` names the Celery queue whose workers run it. For a job without a role, check the tick's queue.
        queue = conf().get_celery_queue(state.job.role or schedule.get_tick().role)
        consumers = [worker for worker in self._workers if queue in worker["celery_queues"]]
        if not consumers:
            # Jobs that have run without any tick or live Celery worker were probably started by cron.
            uses_cron = self.has_ever_run and not self._last_tick and not self._workers
            cause = OverdueCause.NO_CRON if uses_cron else OverdueCause.NO_WORKER
            return cause, queue
        if not any(worker["has_broker"] for worker in consumers):
            return OverdueCause.NO_BROKER, ""
        if self._is_tick_disabled:
            return OverdueCause.TICK_DISABLED, schedule.get_tick().name
        if all(worker["is_busy"] or not worker["has_broker"] for worker in consumers):
            return OverdueCause.BUSY, queue
        # A tick is recent if it arrived within half the grace period. Not every tick is recorded, so `_last_tick` can
        # be out of date by up to `TICK_PRECISION`.
        has_recent_tick = self._last_tick and self._last_tick > self.now - get_grace() / 2 - beat_watch.TICK_PRECISION
        cause = OverdueCause.NOT_STARTED if has_recent_tick else OverdueCause.NO_BEAT
        return cause, queue

    @cached_property
    def _workers(self) -> Sequence[Any]:
        """The distinct states of the live Celery workers, as dicts of `celery_queues`, `is_busy` and `has_broker`."""
        workers = ServiceInstance.objects.live().filter(metadata__has_key="celery_queues")
        keys = ("celery_queues", "is_busy", "has_broker")
        return list(workers.values(**{key: models.F(f"metadata__{key}") for key in keys}).distinct())

    @cached_property
    def _last_tick(self) -> datetime | None:
        return beat_watch.get_last_tick()

    @cached_property
    def _is_tick_disabled(self) -> bool:
        return not schedule.get_timetable(schedule.get_tick()).is_enabled
