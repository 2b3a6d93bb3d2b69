"""Decide whether periodic work is overdue, and why. The pages, the admin and the metrics all ask this module."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from functools import cached_property
from itertools import groupby
from operator import attrgetter
from typing import Any

from django.db import models
from django.utils import timezone
from django.utils.translation import gettext_lazy as _

from deadletters.lifecycle.pauses import get_recovery_pauses
from deadletters.lifecycle.schedule import RECOVERY_SCHEDULE
from deadletters.models import Reception
from deadletters.reports import progress
from queues.conf import conf
from queues.maintenance import periodic, ticks
from queues.models import DueWork, ServiceInstance, SourcePause
from queues.workers import schedule

IMPORT_PREFIX = "import "
SLACK = timedelta(minutes=2)
"""Allows for a `run-scheduled` that cron starts once a minute, and for a restart of the workers."""


class Activity(models.TextChoices):
    GROUPING = "grouping", _("grouping")
    ALERTS = "alerts", _("alert checks")
    IMPORTS = "imports", _("imports")
    RECOVERY = "recovery", _("recovery")
    DELIVERY = "delivery", _("message delivery")
    MAINTENANCE = "maintenance", _("maintenance")


ACTIVITIES = {
    "group letters": Activity.GROUPING,
    "check alerts": Activity.ALERTS,
    "recover due letters": Activity.RECOVERY,
    "apply changes": Activity.RECOVERY,
    "dispatch runs": Activity.RECOVERY,
    "check builds": Activity.RECOVERY,
    "sweep recoveries": Activity.RECOVERY,
    "watch runs": Activity.RECOVERY,
    "watch queues": Activity.DELIVERY,
}
"""By the name of the work. Apart from imports, any other work is maintenance."""


class OverdueCause(StrEnum):
    """The likely reason why work is overdue. `components/health.html` explains each."""

    FAILING = "failing"
    STALLED = "stalled"
    INTERRUPTED = "interrupted"
    HANGING = "hanging"
    NO_WORKER = "no_worker"
    NO_CRON = "no_cron"
    NO_BROKER = "no_broker"
    TICK_DISABLED = "tick_disabled"
    BUSY = "busy"
    NO_BEAT = "no_beat"
    NOT_STARTED = "not_started"


@dataclass(frozen=True, kw_only=True)
class Problem:
    """Overdue work that has one cause.

    Attributes:
        detail: The masked error for FAILING and STALLED, or the Celery queue for a cause that lies with the workers.
        connectors: Those whose imports are affected.
        succeeded_at: The oldest of the last successes, or None if some of the work has never succeeded.
    """

    cause: OverdueCause
    detail: str
    activities: Sequence[Activity]
    connectors: Sequence[str]
    succeeded_at: datetime | None


def get_grace() -> timedelta:
    """Return how late periodic work may be before it is reported."""
    return SLACK + timedelta(seconds=conf().poll_interval_seconds)


def get_activity(job: periodic.PeriodicJob) -> Activity:
    if job.name.startswith(IMPORT_PREFIX):
        return Activity.IMPORTS
    return ACTIVITIES.get(job.name, Activity.MAINTENANCE)


def _get_oldest_success(states: Sequence[periodic.PeriodicJobState]) -> datetime | None:
    times = [state.row.succeeded_at for state in states if state.row.succeeded_at]
    return min(times) if len(times) == len(states) else None


class Health:
    """The state of the periodic work. It reads the due times and the recovery schedule. Its properties read more."""

    def __init__(self) -> None:
        # Drop the jobs' own `is_needed` conditions, so that `get_states` reads only the small `DueWork` table.
        jobs = [replace(job, is_needed=None) for job in periodic.get_periodic_jobs()]
        # Every page also needs to know whether a source is behind and whether recovery is paused. To save two queries,
        # these conditions are passed as the `is_needed` of two arbitrary jobs, which `get_states` evaluates.
        behind_job = replace(jobs[0], is_needed=lambda: models.Q(models.Exists(Reception.objects.behind())))
        paused_job = replace(jobs[1], is_needed=lambda: models.Q(models.Exists(get_recovery_pauses())))
        jobs[:2] = [behind_job, paused_job]
        states = periodic.get_states(jobs)
        is_needed_by_name = {state.job.name: state.is_needed for state in states}
        self._is_behind = is_needed_by_name.get(behind_job.name, False)
        self._may_be_paused = is_needed_by_name.get(paused_job.name, True)

        self.now = states[0].now if states else timezone.now()
        names_with_rows = {state.job.name for state in states}
        for job in jobs:
            if job.name not in names_with_rows:
                # Neither `migrate` nor a worker has created the job's row. A backdated row makes it overdue at once.
                row = DueWork(name=job.name, created_at=self.now - 2 * get_grace(), interruptions=0, error="")
                states.append(
                    periodic.PeriodicJobState(job=job, row=row, now=self.now, is_needed=False, timetable=None)
                )
        self.is_recovery_enabled = all(state.is_enabled for state in states if state.job.entry == RECOVERY_SCHEDULE)
        self.has_ever_run = any(state.row.started_at or state.row.succeeded_at for state in states)
        # A new installation gets no grace, because nothing shows that it works.
        grace = get_grace() if self.has_ever_run else timedelta(0)
        self.overdue = [state for state in states if state.overdue > grace]

    def get_delay(self, activity: Activity) -> timedelta:
        """Return for how long an activity has been overdue, or zero if it is not reported."""
        delays = (state.overdue for state in self.overdue if get_activity(state.job) == activity)
        return max(delays, default=timedelta(0))

    @cached_property
    def behind_sources(self) -> Sequence[str]:
        """The remote sources whose reports are delayed by the dashboard."""
        return sorted(Reception.objects.behind().values_list("source", flat=True)) if self._is_behind else []

    @cached_property
    def recovery_pauses(self) -> Sequence[Sequence[SourcePause]]:
        """The pauses of recovery, oldest first. Each has a row for every source that was paused with it."""
        rows = get_recovery_pauses() if self._may_be_paused else ()
        return [list(pause) for _at, pause in groupby(rows, attrgetter("paused_at"))]

    @cached_property
    def problems(self) -> Sequence[Problem]:
        """The overdue work by cause, with the most important activities first."""
        by_cause = defaultdict(list)
        for state in sorted(self.overdue, key=lambda state: list(Activity).index(get_activity(state.job))):
            by_cause[self._find_cause(state)].append(state)
        return [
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

    def _find_cause(self, state: periodic.PeriodicJobState) -> tuple[OverdueCause, str]:
        row = state.row
        cutoff = self.now - get_grace()
        if state.is_running and row.started_at and row.started_at < cutoff:
            return OverdueCause.HANGING, ""
        # The result of the last run explains nothing if no worker has come back for the next one.
        if row.started_at and max(row.lease_expiry or cutoff, state.due_at or cutoff) > cutoff:
            if state.interruptions:
                return OverdueCause.INTERRUPTED, ""
            if row.error:
                cause = OverdueCause.STALLED if state.job in progress.JOBS else OverdueCause.FAILING
                return cause, row.error
        return self._explain_not_started(state)

    def _explain_not_started(self, state: periodic.PeriodicJobState) -> tuple[OverdueCause, str]:
        """Return why no worker has started the work, and the detail of that cause."""
        queue = conf().get_celery_queue(state.job.role or schedule.get_tick().role)
        consumers = [worker for worker in self._workers if queue in worker["celery_queues"]]
        if not consumers:
            uses_cron = self.has_ever_run and not self._last_tick and not self._workers
            cause = OverdueCause.NO_CRON if uses_cron else OverdueCause.NO_WORKER
            return cause, queue
        if not any(worker["has_broker"] for worker in consumers):
            return OverdueCause.NO_BROKER, ""
        if self._is_tick_disabled:
            return OverdueCause.TICK_DISABLED, schedule.get_tick().name
        if all(worker["is_busy"] or not worker["has_broker"] for worker in consumers):
            return OverdueCause.BUSY, queue
        has_recent_tick = self._last_tick and self._last_tick > self.now - get_grace() / 2 - ticks.TICK_PRECISION
        cause = OverdueCause.NOT_STARTED if has_recent_tick else OverdueCause.NO_BEAT
        return cause, queue

    @cached_property
    def _workers(self) -> Sequence[Any]:
        workers = ServiceInstance.objects.live().filter(metadata__has_key="celery_queues")
        keys = ("celery_queues", "is_busy", "has_broker")
        return list(workers.values(**{key: models.F(f"metadata__{key}") for key in keys}).distinct())

    @cached_property
    def _last_tick(self) -> datetime | None:
        return ticks.get_last_tick()

    @cached_property
    def _is_tick_disabled(self) -> bool:
        return not schedule.get_timetable(schedule.get_tick()).is_enabled
