"""Define the periodic work, and decide which work is due.

Due times are rows of `DueWork`, so it does not matter which process asks, how often or how late. `runner`
runs the work that `find_due` returns.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from django.db.models import Case, Q, When
from django.db.models.functions import Now

from queues.conf import conf
from queues.models import DueWork
from queues.workers import schedule

MAX_INTERRUPTIONS = 2
"""Work that was interrupted this often in a row may be killing its process, and no longer runs beside handlers."""


class NothingDone(Exception):
    """The work has done nothing this time, which is neither a success nor a failure."""


@dataclass(frozen=True, kw_only=True)
class PeriodicJob:
    """A piece of periodic work. It must be safe to repeat and to interrupt.

    Attributes:
        function: Works for about DRAIN_SECONDS at most. It returns True to be due again at once.
        seconds: The interval.
        entry: A beat entry whose schedule replaces the interval. The work does not run while that is disabled.
        role: A key of CELERY_QUEUES. Only workers that consume that queue run the work. None means any worker.
        is_needed: Returns a condition on the work's row. While it holds, every tick runs the work.
        only_if_needed: `is_needed` covers everything, so the function need not be called while it is false.
        is_urgent: Alerts depend on the work. If slow work occupies the connections for periodic work, it runs on the
            connection for short queries, so it must never wait for another service.
    """

    name: str
    function: Callable[[], object]
    seconds: float = 60
    entry: schedule.Entry | None = None
    role: str | None = None
    is_needed: Callable[[], Q] | None = None
    only_if_needed: bool = False
    is_urgent: bool = False


PROVIDERS: list[Callable[[], Iterable[PeriodicJob]]] = []
"""Functions that list the periodic work of an app. Apps extend this list while Django starts."""


@dataclass(frozen=True, kw_only=True)
class PeriodicJobState:
    """A piece of work and its row at the database time `now`. `timetable` is that of its beat entry, if it has one."""

    job: PeriodicJob
    row: DueWork
    now: datetime
    is_needed: bool
    timetable: schedule.Timetable | None

    @property
    def is_enabled(self) -> bool:
        return self.timetable is None or self.timetable.is_enabled

    @property
    def is_running(self) -> bool:
        return self.row.lease_expiry is not None and self.row.lease_expiry > self.now

    @property
    def interruptions(self) -> int:
        """The number of consecutive runs that lost their process or were given up as hanging."""
        has_expired_lease = self.row.lease_expiry is not None and not self.is_running
        if has_expired_lease:  # The row counts this interruption only when the next run starts.
            return self.row.interruptions + 1
        return self.row.interruptions

    @property
    def due_at(self) -> datetime | None:
        """When the work runs next, or None if it is disabled."""
        if not self.is_enabled:
            return None
        due_at = self.row.due_at or self._get_time_after(self.row.started_at)
        if due_at and self.is_needed:
            return min(due_at, self.now)
        return due_at

    @property
    def overdue(self) -> timedelta:
        """How long a successful run has been outstanding. Work that fails, hangs or is killed is overdue too."""
        expected_at = self._get_time_after(self.row.succeeded_at)
        return max(self.now - expected_at, timedelta(0)) if expected_at else timedelta(0)

    def _get_time_after(self, last_run_at: datetime | None) -> datetime | None:
        if self.timetable:
            return self.timetable.get_next_time(last_run_at, since=self.row.created_at, now=self.now)
        if last_run_at is None:
            return self.row.created_at
        return last_run_at + timedelta(seconds=self.job.seconds)


def get_periodic_jobs() -> list[PeriodicJob]:
    """Return the periodic work of all apps."""
    return [job for provider in PROVIDERS for job in provider()]


def create_rows() -> None:
    """Create the missing rows. New work is due at once, unless its beat entry has a crontab."""
    DueWork.objects.bulk_create([DueWork(name=job.name) for job in get_periodic_jobs()], ignore_conflicts=True)


def get_states(jobs: Sequence[PeriodicJob] | None = None) -> list[PeriodicJobState]:
    """Return the state of each piece of work that has a row. Makes one query, and one for each beat entry."""
    jobs = get_periodic_jobs() if jobs is None else jobs
    conditions = [When(Q(name=job.name) & job.is_needed(), then=True) for job in jobs if job.is_needed]
    queryset = DueWork.objects.annotate(now=Now(), is_needed=Case(*conditions, default=False))
    rows = {row.name: row for row in queryset}
    states = []
    for job in jobs:
        if row := rows.get(job.name):
            timetable = schedule.get_timetable(job.entry) if job.entry else None
            states.append(PeriodicJobState(job=job, row=row, now=row.now, is_needed=row.is_needed, timetable=timetable))
    return states


def make_due(name: str) -> None:
    """Make work due now. If it is running, it runs again afterwards."""
    DueWork.objects.filter(name=name).update(due_at=Now())


def find_due(
    celery_queues: Collection[str] | None = None, *, beside_handlers: bool = False, everything: bool = False
) -> list[PeriodicJobState]:
    """Return the work that is due and not running, starting with the work that has waited longest.

    Args:
        celery_queues: The queues that this worker consumes. None means all.
        beside_handlers: This process is running handlers, which would be blamed if the work killed it.
        everything: Also return enabled work that is not due, and keep the order in which the apps list it.
    """
    jobs = [
        job
        for job in get_periodic_jobs()
        if celery_queues is None or job.role is None or conf().get_celery_queue(job.role) in celery_queues
    ]
    states = get_states(jobs)
    if len(states) < len(jobs):
        create_rows()
        states = get_states(jobs)
    states = [state for state in states if state.is_enabled and not state.is_running]
    if beside_handlers:
        states = [state for state in states if state.interruptions < MAX_INTERRUPTIONS]
    if everything:  # Earlier work of this pass can make later work needed.
        return [replace(state, is_needed=True) for state in states]
    due = [state for state in states if state.due_at and state.due_at <= state.now]
    return sorted(due, key=_get_start_of_wait)


def _get_start_of_wait(state: PeriodicJobState) -> datetime:
    # Nothing records when work became needed. If that counted as now, work with a backlog would always come before it.
    if state.is_needed and state.row.started_at:
        return state.row.started_at
    return state.due_at or state.now
