"""Run periodic jobs on background threads, so that each job runs in only one process at a time.

A process takes a lease on a job before running it, and a second thread renews the lease during the run. If the process
crashes, the lease expires and another process takes over. The lease is stored in the job's `DueWork` row, because a
session lock would not work behind PgBouncer.

A worker process reserves two kinds of database connection (see `queues.workers.connections`):

- One or two *connections for periodic jobs*, on which the jobs normally run.
- One *connection for short queries*, such as lease renewals. When slow jobs occupy all connections of the first kind,
  *urgent* jobs borrow this one.

Start reading at `start_runs`, which starts the threads. `_run` runs one job.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import Enum, auto
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

from django.db import Error, connection, connections
from django.db.models import BooleanField, Case, QuerySet, Value, When
from django.db.models.expressions import RawSQL
from django.db.models.functions import Greatest, Now

from queues import schema
from queues.conf import conf
from queues.db import use_unpooled_connection
from queues.logs import get_logger
from queues.maintenance.periodic import NothingDone, PeriodicJobState, find_due
from queues.masking.text import mask_and_truncate
from queues.models import DueWork
from queues.workers import schedule, wakeups
from queues.workers.connections import (
    MAX_RUN_SECONDS,
    NoFreeConnection,
    connect_for_periodic_work,
    connect_for_short_queries,
)

log = get_logger(__name__)

LEASE = timedelta(seconds=15)
UNRENEWED_LEASE = timedelta(minutes=3)
"""The longer lease that a process's jobs get while an urgent job occupies the connection that renews leases."""
MAX_ERROR_LENGTH = 1_000


class Outcome(Enum):
    """How an attempt to run a periodic job has ended."""

    SUCCEEDED = auto()
    """The function returned, or was not called because the job had nothing to do."""
    FAILED = auto()
    """The function raised an exception, or the job's row could not be updated."""
    NOTHING_DONE = auto()
    """The function raised `NothingDone`."""
    ALREADY_STARTED = auto()
    """Another thread or process started the job first, or an upgrade has stopped the work."""
    NO_CONNECTION = auto()
    """This process had no free database connection, so the job stays due."""


@dataclass(frozen=True)
class RunResult:
    """The result of a run. `error` is the masked error if the outcome is FAILED, and otherwise None."""

    outcome: Outcome
    error: str | None = None


Runs = dict[str, Future[RunResult]]
"""The future result of each run, by the name of the job."""


def start_due_jobs(
    celery_queues: Collection[str] | None = None,
    *,
    beside_handlers: bool = False,
    everything: bool = False,
    patience: float = 1,
) -> Runs:
    """Start the periodic jobs that are due. See `periodic.find_due` and `start_runs` for the arguments."""
    states = find_due(celery_queues, beside_handlers=beside_handlers, everything=everything)
    return start_runs(states, ignore_connection_limit=everything, patience=patience)


def start_runs(
    states: Sequence[PeriodicJobState], *, ignore_connection_limit: bool = False, patience: float = 1
) -> Runs:
    """Run periodic jobs one after another on a background thread, and return a future for each job, by name.

    Inside a transaction, as in a test, the jobs run on the calling thread instead.

    Args:
        states: The jobs to run, in order.
        ignore_connection_limit: Run every job, even if that exceeds the process's connections for periodic jobs.
            Normally a job that gets no connection is left to the next poll, but a management command has no next poll.
        patience: How many seconds to wait for each job. A slower job continues in the background, and the remaining
            jobs move to a new thread.
    """
    runs: Runs = {state.job.name: Future() for state in states}
    waiting = deque(states)
    if connection.in_atomic_block:
        _run_each(waiting, runs)
        return runs
    run_waiting = _run_each if ignore_connection_limit else _run_within_connection_limit
    needs_new_thread = True
    for run in runs.values():
        if needs_new_thread:
            start_thread(partial(run_waiting, waiting, runs))
        # The thread takes the next job when this run ends. If this run is slow, the remaining jobs need another thread.
        needs_new_thread = not wait([run], timeout=patience).done
    return runs


def start_runs_in_background(states: Sequence[PeriodicJobState]) -> None:
    """Call `start_runs` without waiting for it. `get_unfinished` includes the jobs that have yet to start."""
    if connection.in_atomic_block or not states:
        start_runs(states)
        return
    starter = start_thread(partial(start_runs, states))
    _starters[starter] = states
    starter.add_done_callback(_starters.pop)


def wait_for_takeover() -> None:
    """Wait for the leases of crashed processes to expire, so that the caller can run their periodic jobs.

    The wait takes at most LEASE. It ends once each current lease has expired, or has been renewed or ended by a live
    process. Leases with more than LEASE left, such as an UNRENEWED_LEASE, are not waited for.
    """
    leased = DueWork.objects.filter(lease_expiry__gt=Now(), lease_expiry__lte=Now() + LEASE)
    # A renewal changes `lease_expiry`, so a lease that keeps one of these values has not been renewed.
    expiries = list(leased.values_list("lease_expiry", flat=True))
    while leased.filter(lease_expiry__in=expiries).exists():
        time.sleep(0.1)


def get_patience() -> float:
    """Return how many seconds to wait for a periodic job: DRAIN_SECONDS, which a job may use, plus a margin."""
    return conf().drain_seconds + 5


def start_thread(function: Callable[[], object]) -> Future[None]:
    """Call `function` on a new daemon thread, whose database connection is not from the handlers' pool.

    In a worker, the function must connect through `queues.workers.connections`, which enforces MAX_CONNECTIONS.

    Returns:
        A future that completes when the function ends. An exception is logged, and is not set on the future.
    """
    future: Future[None] = Future()

    def run() -> None:
        try:
            use_unpooled_connection()
            function()
        except Exception:
            log.exception("periodic_work_failed")
        finally:
            future.set_result(None)
            connections.close_all()

    threading.Thread(target=run, name="queues-periodic", daemon=True).start()
    return future


class _Running(NamedTuple):
    run: Future[RunResult]
    started_at: float
    """A `time.monotonic()` value."""
    state: PeriodicJobState


_running: dict[str, _Running] = {}
"""The unfinished runs of this process by job name."""
_starters: dict[Future[None], Sequence[PeriodicJobState]] = {}
"""The unfinished calls of `start_runs_in_background`, each with its jobs."""
os.register_at_fork(after_in_child=_running.clear)
os.register_at_fork(after_in_child=_starters.clear)


def get_unfinished(max_age_seconds: float) -> list[Future[Any]]:
    """Return futures for the unfinished runs of this process, except those older than `max_age_seconds`."""
    starters = list(_starters)  # Read these first, because a starter can hand over to a run at any moment.
    runs = [each.run for each in list(_running.values()) if time.monotonic() - each.started_at < max_age_seconds]
    return [*starters, *runs]


def may_crash_process() -> bool:
    """Return True if this process is running or starting a job that must not run beside handlers."""
    states = [*chain.from_iterable(list(_starters.values())), *(each.state for each in list(_running.values()))]
    return any(state.may_crash_process for state in states)


def _run_within_connection_limit(waiting: deque[PeriodicJobState], runs: Runs) -> None:
    """Run the waiting jobs on a connection for periodic jobs.

    If no such connection is free, run only the urgent jobs, on the connection for short queries. The other jobs get the
    outcome NO_CONNECTION.
    """
    with suppress(NoFreeConnection), connect_for_periodic_work():
        _run_each(waiting, runs)

    # Jobs are still waiting here only if the block above found no free connection.
    urgent: deque[PeriodicJobState] = deque()
    for state in _take_each(waiting):
        if state.job.is_urgent:
            urgent.append(state)
        else:
            runs[state.job.name].set_result(RunResult(Outcome.NO_CONNECTION))
    try:
        if urgent:
            with suppress(NoFreeConnection), connect_for_short_queries():
                _run_without_renewals(urgent, runs)
    finally:
        for state in urgent:  # Only the jobs that have not started are still in the deque.
            runs[state.job.name].set_result(RunResult(Outcome.NO_CONNECTION))


def _run_without_renewals(waiting: deque[PeriodicJobState], runs: Runs) -> None:
    """Run urgent jobs on the connection for short queries.

    While an urgent job occupies that connection, the leases of running jobs may not get renewed. So until the urgent
    jobs have ended, all of this process's jobs get the longer UNRENEWED_LEASE. That keeps other processes from taking
    them over.
    """
    running_jobs = DueWork.objects.filter(name__in=list(_running), lease_expiry__gt=Now())
    running_jobs.update(lease_expiry=Now() + UNRENEWED_LEASE)
    _run_each(waiting, runs, lease=UNRENEWED_LEASE)
    running_jobs.update(lease_expiry=Now() + LEASE)


def _take_each(waiting: deque[PeriodicJobState]) -> Iterator[PeriodicJobState]:
    """Remove and yield the waiting jobs one at a time. Other threads may be taking jobs from the same deque."""
    with suppress(IndexError):
        while True:
            yield waiting.popleft()


def _run_each(waiting: deque[PeriodicJobState], runs: Runs, *, lease: timedelta | None = None) -> None:
    """Run the waiting jobs in order, and set the result of each job's future in `runs`."""
    for state in _take_each(waiting):
        name = state.job.name
        result = RunResult(Outcome.ALREADY_STARTED)
        entry = _Running(runs[name], time.monotonic(), state)
        # `setdefault` atomically registers the run, unless this process is already running the job. Without this check,
        # a job that hangs would be started again after its lease had expired, and take one thread after another.
        is_registered = _running.setdefault(name, entry) is entry
        if is_registered:
            try:
                result = _run(state, lease or LEASE)
            except Exception as error:
                result = _report_failure(name, error)
            finally:
                del _running[name]
        runs[name].set_result(result)


def _run(state: PeriodicJobState, lease: timedelta) -> RunResult:
    """Take the lease on a periodic job, call its function, and record the result in its `DueWork` row.

    `state` is the snapshot of that row from the poll that found the job due. The job is normally due again at its next
    scheduled time. But if its function returns True, the job has more work, and is due again at once.
    """
    job = state.job
    started_at = state.now
    rows = DueWork.objects.filter(name=job.name)
    # Compare-and-swap: an update of `unchanged` matches no row if another process has started the job since the poll.
    may_start = RawSQL(schema.build_work_condition(), [], output_field=BooleanField())  # noqa: S611
    unchanged = rows.filter(may_start, started_at=state.row.started_at, lease_expiry=state.row.lease_expiry)
    # `job.entry` is an entry in Celery beat's schedule. A job that has one stores no due time, because
    # `PeriodicJobState.due_at` computes that time from the entry.
    next_at = None if job.entry else started_at + timedelta(seconds=job.seconds)
    # A success or a failure ends the lease, and resets `interruptions`: the consecutive runs that crashed or hung.
    end_fields = {"lease_expiry": None, "interruptions": 0}
    success_fields = {"error": "", "succeeded_at": Now()}

    # If the job has nothing to do, record a success without taking the lease or calling the function.
    if job.only_if_needed and not state.is_needed:
        if unchanged.update(started_at=started_at, due_at=next_at, **end_fields, **success_fields):
            return RunResult(Outcome.SUCCEEDED)
        return RunResult(Outcome.ALREADY_STARTED)

    # Take the lease. Setting `due_at` to now keeps the job due if this process crashes, but puts it behind the other
    # due jobs. A job that always crashes therefore cannot starve them.
    has_lease = unchanged.update(
        started_at=started_at, due_at=started_at, lease_expiry=Now() + lease, interruptions=state.interruptions
    )
    if not has_lease:
        return RunResult(Outcome.ALREADY_STARTED)

    # An update of `leased` matches no row once this run has ended, or another process has taken the job over.
    leased = rows.filter(started_at=started_at, lease_expiry__isnull=False)
    has_ended = threading.Event()
    start_thread(partial(_renew_lease, leased, has_ended))
    result = RunResult(Outcome.SUCCEEDED)
    has_more = False
    try:
        has_more = job.function() is True
    except NothingDone:
        # End the lease, but keep the recorded error and the time of the last success.
        leased.update(due_at=next_at, lease_expiry=None)
        return RunResult(Outcome.NOTHING_DONE)
    except BaseException as exception:  # Even SystemExit, which a connector to a broker may raise.
        result = _report_failure(job.name, exception)
    finally:
        has_ended.set()

    # If `periodic.make_due` has requested another run meanwhile, `due_at` is later than `started_at`. Keep that time.
    requested_or_next = Case(When(due_at__gt=started_at, then="due_at"), default=Value(next_at))
    due_at = Now() if has_more else requested_or_next
    if result.outcome is Outcome.FAILED:
        leased.update(due_at=due_at, error=result.error, **end_fields)
    else:
        leased.update(due_at=due_at, **end_fields, **success_fields)
    if has_more:
        # Request a poll from a worker that may run this job, so that the job need not wait for the next tick.
        wakeups.send(wakeups.Wakeup(task=wakeups.RUN_DUE_TASK, role=job.role or schedule.get_tick().role))
    return result


def _renew_lease(leased: QuerySet[DueWork], has_ended: threading.Event) -> None:
    """Renew the lease of a run until `has_ended` is set. Stop after MAX_RUN_SECONDS, when the run counts as hanging."""
    deadline = time.monotonic() + MAX_RUN_SECONDS
    # Wait a third of the lease between renewals. If a renewal fails quickly, the next one is still in time.
    while not has_ended.wait(LEASE.total_seconds() / 3) and time.monotonic() < deadline:
        with suppress(Error), connect_for_short_queries():
            leased.update(lease_expiry=Greatest("lease_expiry", Now() + LEASE))


def _report_failure(name: str, error: BaseException) -> RunResult:
    """Log the error of a run, and return a result with its masked text."""
    log.error("periodic_work_failed", work=name, exc_info=error)
    if not connection.in_atomic_block:
        connection.close()  # It may be broken.
    text = mask_and_truncate(f"{type(error).__name__}: {error}", MAX_ERROR_LENGTH).replace("\x00", "")
    return RunResult(Outcome.FAILED, error=text)
