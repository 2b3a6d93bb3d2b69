"""Define periodic jobs, and decide which of them are due.

Each `PeriodicJob` has a `DueWork` row, which stores its due time and its latest run. So it does not matter which
process checks for due jobs, how often or how late. `job_runner` runs the jobs that `find_due` returns.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from django.db.models import Case, Q, When
from django.db.models.functions import Now
from django.utils.module_loading import import_string

from queues.conf import conf
from queues.models import DueWork
from queues.routers import list_app_labels
from queues.workers import schedule

MAX_INTERRUPTIONS = 2
"""A job that is interrupted this often in a row may be crashing its process.

A process then no longer starts that job while it is running message handlers.
"""


class NothingDone(Exception):
    """Raised by a periodic job to end its run as neither a success nor a failure."""


@dataclass(frozen=True, kw_only=True)
class PeriodicJob:
    """A function that workers call on a schedule. It must be safe to repeat and to interrupt.

    Attributes:
        name: Identifies the job, and is the primary key of its `DueWork` row.
        function: Should return within about DRAIN_SECONDS. If it returns True, the job is due again at once.
        seconds: The interval between the starts of two runs.
        entry: A Celery beat entry whose schedule replaces `seconds`. The job does not run while the entry is disabled.
        role: A key of the CELERY_QUEUES setting. Only workers that consume that queue run the job. None means any
            worker.
        is_needed: Returns a query condition, such as `Q(Exists(...))`, that is evaluated on the job's row. While the
            condition is true, the job is due at every poll, without waiting for its interval.
        only_if_needed: The job has nothing to do while `is_needed` is false. A scheduled run is then recorded as a
            success without calling `function`.
        is_urgent: The job must run promptly, for example to report failures. If slow jobs occupy all the database
            connections for periodic jobs, an urgent job borrows the connection that renews leases. So its `function`
            should not wait for another service.
    """

    name: str
    function: Callable[[], object]
    seconds: float = 60
    entry: schedule.Entry | None = None
    role: str | None = None
    is_needed: Callable[[], Q] | None = None
    only_if_needed: bool = False
    is_urgent: bool = False


_job_lists: dict[str, str] = {}


def register(app_label: str, list_jobs: str) -> None:
    """Have workers run an app's periodic jobs. Call this in `AppConfig.ready()`.

    `list_jobs` is the dotted path of a function that returns the jobs, which is imported only when they are needed.
    """
    _job_lists[app_label] = list_jobs


@dataclass(frozen=True, kw_only=True)
class PeriodicJobState:
    """A snapshot of a periodic job and its `DueWork` row.

    Attributes:
        now: The time of the snapshot, on the database clock.
        is_needed: The value of the job's `is_needed` condition, or False if the job has none.
        timetable: The schedule of the job's Celery beat entry, or None if the job has a fixed interval.
    """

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
        """The number of consecutive runs whose lease expired, because their process crashed or they hung."""
        has_expired_lease = self.row.lease_expiry is not None and not self.is_running
        if has_expired_lease:  # The row counts this interruption only when the next run starts.
            return self.row.interruptions + 1
        return self.row.interruptions

    @property
    def may_crash_process(self) -> bool:
        return self.interruptions >= MAX_INTERRUPTIONS

    @property
    def due_at(self) -> datetime | None:
        """When the job runs next, or None if it is disabled or its schedule has no further time."""
        if not self.is_enabled:
            return None
        # The row has no due time if the job follows a beat entry or has never run. The schedule then decides.
        due_at = self.row.due_at or self._get_time_after(self.row.started_at)
        if due_at and self.is_needed:
            return min(due_at, self.now)
        return due_at

    @property
    def overdue(self) -> timedelta:
        """The time by which the job's next successful run is late, or zero if it is not late.

        This is measured from the schedule and the last success, so it keeps growing while runs fail or hang.
        """
        expected_at = self._get_time_after(self.row.succeeded_at)
        return max(self.now - expected_at, timedelta(0)) if expected_at else timedelta(0)

    def _get_time_after(self, last_run_at: datetime | None) -> datetime | None:
        """Return the job's next scheduled time after `last_run_at`. For None, return the job's first scheduled time."""
        if self.timetable:
            return self.timetable.get_next_time(last_run_at, since=self.row.created_at, now=self.now)
        if last_run_at is None:
            return self.row.created_at
        return last_run_at + timedelta(seconds=self.job.seconds)


def get_periodic_jobs() -> list[PeriodicJob]:
    """Return the periodic jobs of all apps, ending with the maintenance of the queues."""
    labels = [label for label in list_app_labels() if label != "queues"]
    paths = [_job_lists[label] for label in [*labels, "queues"] if label in _job_lists]
    return [job for path in paths for job in import_string(path)()]


def create_rows() -> None:
    """Create a `DueWork` row for each periodic job that has none.

    A new job is normally due at once. A job with a crontab schedule waits for its first scheduled time.
    """
    DueWork.objects.bulk_create([DueWork(name=job.name) for job in get_periodic_jobs()], ignore_conflicts=True)


def get_states(jobs: Sequence[PeriodicJob] | None = None) -> list[PeriodicJobState]:
    """Return the states of `jobs` (by default, all periodic jobs), leaving out jobs that have no `DueWork` row.

    Makes one query, and usually one more for each job that has a Celery beat entry.
    """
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
    """Make the periodic job called `name` due now. If the job is running, it runs again afterwards."""
    DueWork.objects.filter(name=name).update(due_at=Now())


def find_due(
    celery_queues: Collection[str] | None = None, *, beside_handlers: bool = False, everything: bool = False
) -> list[PeriodicJobState]:
    """Return the periodic jobs that are due and not running, starting with the job that has waited longest.

    Args:
        celery_queues: The Celery queues that this worker consumes, which select jobs by `role`. None means all.
        beside_handlers: This process is running message handlers. Jobs that have reached MAX_INTERRUPTIONS are then
            left out, because a crash would be blamed on the handlers' messages.
        everything: Also return the enabled jobs that are not due, and keep the order in which the apps list them.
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
        states = [state for state in states if not state.may_crash_process]
    if everything:  # Treat every job as needed, because an earlier job in the list can create work for a later one.
        return [replace(state, is_needed=True) for state in states]
    due = [state for state in states if state.due_at and state.due_at <= state.now]
    return sorted(due, key=_get_start_of_wait)


def _get_start_of_wait(state: PeriodicJobState) -> datetime:
    """Return the time since which a due job counts as waiting."""
    # Nothing records when `is_needed` became true, so use the job's last start. Using the current time would always put
    # the job behind other jobs that have a backlog.
    if state.is_needed and state.row.started_at:
        return state.row.started_at
    return state.due_at or state.now
