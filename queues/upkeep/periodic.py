"""Run periodic work when it is due.

Due times are rows of `DueWork`, so it does not matter which process asks, how often or how late. Work runs under a
lease, which is a row and not a session lock, so that it works behind PgBouncer.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from django.db import Error, connection, connections
from django.db.models import Case, F, Q, QuerySet, Value, When
from django.db.models.functions import Greatest, Now

from queues.conf import conf
from queues.db import use_unpooled_connection
from queues.logs import get_logger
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

TICK = "tick"
"""The name of the row whose `succeeded_at` shows, to within TICK_PRECISION, when a worker last received a tick.

Its `due_at` is when a worker first stood in for beat, or None if a tick has arrived since.
"""
TICK_PRECISION = timedelta(seconds=15)
BEAT_PATIENCE = timedelta(minutes=2)
"""After this time without a tick, workers stand in for beat."""
STAND_IN_GRACE = timedelta(minutes=1)
"""Beat counts as stopped once they have done so for this long. After an outage, it may reconnect later than they do."""
LEASE = timedelta(seconds=15)
UNRENEWED_LEASE = timedelta(minutes=3)
"""The lease of all work in a process while urgent work occupies the connection on which leases are renewed."""
MAX_INTERRUPTIONS = 2
"""Work that was interrupted this often in a row may be killing its process, and no longer runs beside handlers."""
MAX_ERROR_LENGTH = 1_000


class NothingDone(Exception):
    """The work has done nothing this time, which is neither a success nor a failure."""


@dataclass(frozen=True, kw_only=True)
class Work:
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


PROVIDERS: list[Callable[[], Iterable[Work]]] = []
"""Functions that list the periodic work of an app. Apps extend this list while Django starts."""


@dataclass(frozen=True, kw_only=True)
class WorkState:
    """A piece of work and its row at the database time `now`. `timetable` is that of its beat entry, if it has one."""

    work: Work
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
        return self.row.interruptions + (self.row.lease_expiry is not None and not self.is_running)

    @property
    def due_at(self) -> datetime | None:
        """When the work runs next, or None if it is disabled."""
        if not self.is_enabled:
            return None
        due_at = self.row.due_at or self._get_time_after(self.row.started_at)
        return min(due_at, self.now) if due_at and self.is_needed else due_at

    @property
    def overdue(self) -> timedelta:
        """How long a successful run has been outstanding. Work that fails, hangs or is killed is overdue too."""
        expected_at = self._get_time_after(self.row.succeeded_at)
        return max(self.now - expected_at, timedelta(0)) if expected_at else timedelta(0)

    def _get_time_after(self, last_run_at: datetime | None) -> datetime | None:
        if self.timetable:
            return self.timetable.get_next_time(last_run_at, since=self.row.created_at, now=self.now)
        return last_run_at + timedelta(seconds=self.work.seconds) if last_run_at else self.row.created_at


def get_work() -> list[Work]:
    """Return the periodic work of all apps."""
    return [work for provider in PROVIDERS for work in provider()]


def create_rows() -> None:
    """Create the missing rows. New work is due at once, unless its beat entry has a crontab."""
    DueWork.objects.bulk_create([DueWork(name=work.name) for work in get_work()], ignore_conflicts=True)


def get_states(works: Sequence[Work] | None = None) -> list[WorkState]:
    """Return the state of each piece of work that has a row. Makes one query, and one for each beat entry."""
    works = get_work() if works is None else works
    conditions = [When(Q(name=work.name) & work.is_needed(), then=True) for work in works if work.is_needed]
    queryset = DueWork.objects.annotate(now=Now(), is_needed=Case(*conditions, default=False))
    rows = {row.name: row for row in queryset}
    return [
        WorkState(
            work=work,
            row=row,
            now=row.now,
            is_needed=row.is_needed,
            timetable=schedule.get_timetable(work.entry) if work.entry else None,
        )
        for work in works
        if (row := rows.get(work.name))
    ]


def make_due(name: str) -> None:
    """Make work due now. If it is running, it runs again afterwards."""
    DueWork.objects.filter(name=name).update(due_at=Now())


def record_tick() -> None:
    """Record that a tick has reached a worker."""
    if not DueWork.objects.filter(name=TICK).update(succeeded_at=Now(), due_at=None):
        DueWork.objects.bulk_create([DueWork(name=TICK, succeeded_at=Now())], ignore_conflicts=True)


def _select_late_tick() -> QuerySet[DueWork]:
    patience = max(BEAT_PATIENCE, timedelta(seconds=3 * conf().poll_interval_seconds))
    return DueWork.objects.filter(name=TICK, succeeded_at__lt=Now() - patience)


def is_tick_late() -> bool:
    """Return True if beat has sent ticks, but none has arrived lately. They may only be waiting for a busy worker."""
    return _select_late_tick().exists()


def record_stand_in() -> None:
    """Record that a worker's own tick has arrived. It waited in the same queue, so no tick from beat was before it."""
    _select_late_tick().filter(due_at=None).update(due_at=Now())


def is_beat_stopped() -> bool:
    """Return True if workers have stood in for beat, and no tick has arrived since."""
    return DueWork.objects.filter(name=TICK, due_at__lte=Now() - STAND_IN_GRACE).exists()


def get_last_tick() -> datetime | None:
    """Return when a worker last received a tick from beat, to within TICK_PRECISION."""
    return DueWork.objects.filter(name=TICK).values_list("succeeded_at", flat=True).first()


Runs = dict[str, Future[str | None]]
"""By the name of the work: its masked error, an empty string after a success, or None if it did not run here."""


def run_due(
    celery_queues: Collection[str] | None = None,
    *,
    beside_handlers: bool = False,
    everything: bool = False,
    patience: float = 1,
) -> Runs:
    """Find the work that is due, and start it. See `find_due` and `start_runs` for the arguments."""
    states = find_due(celery_queues, beside_handlers=beside_handlers, everything=everything)
    return start_runs(states, ignore_connection_limit=everything, patience=patience)


def find_due(
    celery_queues: Collection[str] | None = None, *, beside_handlers: bool = False, everything: bool = False
) -> list[WorkState]:
    """Return the work that is due and not running, starting with the work that has waited longest.

    Args:
        celery_queues: The queues that this worker consumes. None means all.
        beside_handlers: This process is running handlers, which would be blamed if the work killed it.
        everything: Also return enabled work that is not due, and keep the order in which the apps list it.
    """
    works = [
        work
        for work in get_work()
        if celery_queues is None or work.role is None or conf().get_celery_queue(work.role) in celery_queues
    ]
    states = get_states(works)
    if len(states) < len(works):
        create_rows()
        states = get_states(works)
    states = [state for state in states if state.is_enabled and not state.is_running]
    if beside_handlers:
        states = [state for state in states if state.interruptions < MAX_INTERRUPTIONS]
    if everything:  # Earlier work of this pass can make later work needed.
        return [replace(state, is_needed=True) for state in states]
    due = [state for state in states if state.due_at and state.due_at <= state.now]
    return sorted(due, key=_get_start_of_wait)


def _get_start_of_wait(state: WorkState) -> datetime:
    # Nothing records when work became needed. If that counted as now, work with a backlog would always come before it.
    if state.is_needed and state.row.started_at:
        return state.row.started_at
    return state.due_at or state.now


def start_runs(states: Sequence[WorkState], *, ignore_connection_limit: bool = False, patience: float = 1) -> Runs:
    """Run work in order, on another thread. Inside a transaction, it runs on this thread.

    Work that takes longer than `patience` seconds continues in the background, and the rest moves to a new thread. If
    the process has no connection for that thread, the rest stays due, for the next poll or for another process.

    Args:
        ignore_connection_limit: Leave no work for later. This is for a command, which has no next poll.
    """
    runs: Runs = {state.work.name: Future() for state in states}
    waiting = deque(states)
    if connection.in_atomic_block:
        _run_each(waiting, runs)
        return runs
    run_waiting = _run_each if ignore_connection_limit else _run_within_connection_limit
    has_thread = False
    for run in runs.values():
        if not has_thread:
            start_thread(partial(run_waiting, waiting, runs))
        has_thread = bool(wait([run], timeout=patience).done)
    return runs


def wait_for_takeover() -> None:
    """Wait until the leases that expire within LEASE have ended, expired or been renewed."""
    leased = DueWork.objects.filter(lease_expiry__gt=Now(), lease_expiry__lte=Now() + LEASE)
    expiries = list(leased.values_list("lease_expiry", flat=True))
    while leased.filter(lease_expiry__in=expiries).exists():
        time.sleep(0.1)


def get_patience() -> float:
    """Return the seconds after which work has overrun its time, so that its caller should stop waiting."""
    return conf().drain_seconds + 5


def start_thread(function: Callable[[], object]) -> Future[None]:
    """Call a function on a thread that neither uses the handlers' pool nor delays an exit.

    In a worker, the function must connect through `queues.workers.connections`, which enforces MAX_CONNECTIONS.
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


_running: dict[str, tuple[Future[str | None], float]] = {}
"""The runs of this process, with the `time.monotonic()` of their start."""
os.register_at_fork(after_in_child=_running.clear)


def get_unfinished(max_age_seconds: float) -> list[Future[str | None]]:
    """Return the runs of this process that have started within `max_age_seconds` and have not ended."""
    return [run for run, start in list(_running.values()) if time.monotonic() - start < max_age_seconds]


def _run_within_connection_limit(waiting: deque[WorkState], runs: Runs) -> None:
    """Run the waiting work. If slow work occupies the connections for that, run only the urgent work."""
    with suppress(NoFreeConnection), connect_for_periodic_work():
        _run_each(waiting, runs)

    urgent: deque[WorkState] = deque()
    for state in _take_each(waiting):
        if state.work.is_urgent:
            urgent.append(state)
        else:
            runs[state.work.name].set_result(None)
    try:
        if urgent:
            with suppress(NoFreeConnection), connect_for_short_queries():
                _run_without_renewals(urgent, runs)
    finally:
        for state in urgent:  # Only work that has not started remains.
            runs[state.work.name].set_result(None)


def _run_without_renewals(waiting: deque[WorkState], runs: Runs) -> None:
    """Run work on the connection that renews leases. Long leases keep other processes from taking over meanwhile."""
    slow_work = DueWork.objects.filter(name__in=list(_running), lease_expiry__gt=Now())
    slow_work.update(lease_expiry=Now() + UNRENEWED_LEASE)
    _run_each(waiting, runs, lease=UNRENEWED_LEASE)
    slow_work.update(lease_expiry=Now() + LEASE)


def _take_each(waiting: deque[WorkState]) -> Iterator[WorkState]:
    """Remove and yield the waiting work. Other threads may be taking from the same deque."""
    with suppress(IndexError):
        while True:
            yield waiting.popleft()


def _run_each(waiting: deque[WorkState], runs: Runs, *, lease: timedelta | None = None) -> None:
    for state in _take_each(waiting):
        name, result = state.work.name, None
        entry = (runs[name], time.monotonic())
        if _running.setdefault(name, entry) is entry:  # Work that hangs must not take one thread after another.
            try:
                result = _run(state, lease or LEASE)
            except Exception as error:
                result = _report(name, error)
            finally:
                del _running[name]
        runs[name].set_result(result)


def _run(state: WorkState, lease: timedelta) -> str | None:
    """Take the lease, run the work and record the result."""
    work, started_at = state.work, state.now
    rows = DueWork.objects.filter(name=work.name)
    unchanged = rows.filter(started_at=state.row.started_at, lease_expiry=state.row.lease_expiry)
    next_at = None if work.entry else started_at + timedelta(seconds=work.seconds)
    success = {"lease_expiry": None, "interruptions": 0, "error": "", "succeeded_at": Now()}
    if work.only_if_needed and not state.is_needed:
        return "" if unchanged.update(started_at=started_at, due_at=next_at, **success) else None
    # The work stays due, but goes to the back, so that it cannot starve other work by killing its process.
    if not unchanged.update(
        started_at=started_at, due_at=started_at, lease_expiry=Now() + lease, interruptions=state.interruptions
    ):
        return None
    leased = rows.filter(started_at=started_at, lease_expiry__isnull=False)
    has_ended = threading.Event()
    start_thread(partial(_renew_lease, leased, has_ended))
    error, has_more = "", False
    try:
        has_more = work.function() is True
    except NothingDone:
        leased.update(due_at=next_at, lease_expiry=None)
        return None
    except BaseException as exception:  # A connector may raise SystemExit.
        error = _report(work.name, exception)
    finally:
        has_ended.set()

    requested_or_next = Case(When(due_at__gt=started_at, then="due_at"), default=Value(next_at))
    result = {**success, "error": error, "succeeded_at": F("succeeded_at")} if error else success
    leased.update(due_at=Now() if has_more else requested_or_next, **result)
    if has_more:
        wakeups.send(wakeups.Wakeup(task=wakeups.RUN_DUE_TASK, role=work.role or schedule.get_tick().role))
    return error


def _renew_lease(leased: QuerySet[DueWork], has_ended: threading.Event) -> None:
    """Keep renewing the lease of a run until it ends or counts as hanging."""
    deadline = time.monotonic() + MAX_RUN_SECONDS
    while not has_ended.wait(LEASE.total_seconds() / 3) and time.monotonic() < deadline:
        with suppress(Error), connect_for_short_queries():
            leased.update(lease_expiry=Greatest("lease_expiry", Now() + LEASE))


def _report(name: str, error: BaseException) -> str:
    log.error("periodic_work_failed", work=name, exc_info=error)
    if not connection.in_atomic_block:
        connection.close()  # It may be broken.
    return mask_and_truncate(f"{type(error).__name__}: {error}", MAX_ERROR_LENGTH).replace("\x00", "")
