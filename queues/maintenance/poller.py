"""Run polls and drains from Celery tasks. A poll requests drains for due messages, and starts the due periodic jobs.

Normally each tick causes a poll. But a tick waits in the broker while slow tasks occupy all of a worker's processes. So
a process also polls while it drains messages (`drain_and_poll`) and while it waits for periodic jobs to finish
(`_wait_for_periodic_jobs`). Wake-ups wait in the same way, so the process also drains during that wait.
"""

import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import wait
from contextlib import contextmanager
from functools import partial

from billiard.compat import mem_rss
from celery import Task
from django.db import OperationalError

from queues import drainer
from queues.conf import conf
from queues.drainer.threads import get_threads
from queues.logs import get_logger
from queues.maintenance import due_messages, job_runner, periodic, redundant_wakeups
from queues.workers import outdated, schedule, shared_state, shutdown
from queues.workers.connections import connect_for_short_queries
from queues.workers.targets import get_source, list_celery_queues, list_targets

log = get_logger(__name__)

CHECK_SECONDS = 0.2
"""How often a process that is waiting for periodic jobs looks for due messages."""
BRIEF_DRAIN_SECONDS = 0.8
"""The length of a drain during that wait. It is short, so that the task ends soon after its jobs."""


def get_celery_queues(task: Task) -> set[str]:
    """Return those of our Celery queues that the task's worker consumes. Outside a worker, return them all."""
    if _is_outside_worker(task):
        return set(list_celery_queues())
    return shared_state.current.get_celery_queues()


def _is_outside_worker(task: Task) -> bool:
    return bool(task.request.called_directly or task.request.is_eager)


def poll_or_merge(task: Task, *, first: periodic.PeriodicJob | None = None) -> None:
    """Poll, and run the due work that this worker can run. If the periodic job `first` is due, it starts first.

    If this worker process has only just polled, request a later poll instead (see `redundant_wakeups`).
    """
    if not _is_outside_worker(task) and redundant_wakeups.should_merge_poll():
        redundant_wakeups.poll_later()
    else:
        _poll_and_run(task, first)


def poll_if_due(task: Task) -> None:
    """Poll and run the due work, if this process's last poll was at least POLL_INTERVAL_SECONDS ago."""
    if _is_poll_due():
        _poll_and_run(task)


def has_task_looked_since(monotonic_time: float) -> bool:
    """Return True if a task of this worker has begun a poll or a drain since then. Both run the work they find."""
    return shared_state.current.looked_at.value > monotonic_time


@shutdown.defer_sigterm()
def drain_and_poll(target: str, celery_queues: Collection[str], *, may_be_quick: bool = False) -> None:
    """Drain `target`, and then wait for the periodic jobs that have started meanwhile."""
    _drain(target, celery_queues, seconds=conf().drain_seconds, may_be_quick=may_be_quick)
    receives_ticks = schedule.get_tick().queue in celery_queues
    if not receives_ticks and _is_poll_due():
        _poll(celery_queues)  # Do not rely on another worker to receive the ticks and poll.
    _wait_for_periodic_jobs(celery_queues, may_drain=True)


def _drain(target: str, celery_queues: Collection[str], *, seconds: float, may_be_quick: bool = False) -> None:
    """Run the due messages of `target` for up to `seconds`, and request another drain if messages remain.

    While slow handlers occupy all of this worker's processes, the worker cannot start other `drain` or `tick` tasks.
    This function therefore does their work too. It drains the other targets of the worker's `celery_queues`, and a
    background thread polls for due messages and periodic jobs every second.
    """
    started_at = shared_state.current.looked_at.value = time.monotonic()
    targets = list(dict.fromkeys([target, *list_targets(celery_queues)]))
    has_ended = threading.Event()

    def poll_while_busy() -> None:
        while not has_ended.wait(1) and not shutdown.is_requested():
            _poll(celery_queues, draining=targets)

    polling_thread = job_runner.start_thread(poll_while_busy)
    try:
        report = drainer.drain(
            *dict.fromkeys(map(get_source, targets)),
            targets=targets,
            seconds=seconds,
            should_stop=shutdown.is_requested,
            on_backlog=due_messages.wake,  # Asks for another drain if more is due than this process can start.
            max_memory_kb=shared_state.current.max_memory_kb,
            may_be_quick=may_be_quick,
        )
    finally:
        has_ended.set()
    redundant_wakeups.record_drain(target, started_at=started_at, was_empty=not report.messages and not report.more)
    if report.more:  # The drain was stopped early, so more messages may be due.
        get_threads().call_on_drain_loop(partial(due_messages.wake, target))

    wait([polling_thread], timeout=conf().drain_seconds)


def _is_poll_due() -> bool:
    return redundant_wakeups.since_poll.seconds >= conf().poll_interval_seconds


def _poll_and_run(task: Task, first: periodic.PeriodicJob | None = None) -> None:
    """Poll, wait for the periodic jobs, and then drain if messages are still due that this worker can run.

    The poll's wake-ups are not enough, because the broker may give them to a worker that lacks the handler.
    """
    shared_state.current.looked_at.value = time.monotonic()
    celery_queues = get_celery_queues(task)
    due_targets = _poll(celery_queues, first=first).intersection(list_targets(celery_queues))
    _wait_for_periodic_jobs(celery_queues, may_drain=not _is_outside_worker(task))
    if _is_outside_worker(task) or shutdown.is_requested():
        return
    runnable: list[str] = []
    with log_failure(), connect_for_short_queries():
        runnable = due_messages.find_runnable_targets(due_targets)
    if runnable:
        drain_and_poll(runnable[0], celery_queues)


def _poll(
    celery_queues: Collection[str], *, draining: Collection[str] = (), first: periodic.PeriodicJob | None = None
) -> set[str]:
    """Start the due periodic jobs. Wake and return the targets that have due messages, except those in `draining`."""
    due_targets: set[str] = set()
    with log_failure():
        with connect_for_short_queries():
            if outdated.stand_down_if_changed():
                return due_targets
            with log_failure():  # The periodic jobs must still run, because one of them may report the stalled queues.
                due_targets = due_messages.wake_due_targets(set(list_targets()).difference(draining))
            due_jobs = periodic.find_due(celery_queues, beside_handlers=bool(draining))
        preferred = [state for state in due_jobs if state.job is first]
        others = [state for state in due_jobs if state.job is not first]
        job_runner.start_runs_in_background([*preferred, *others])
    redundant_wakeups.since_poll.restart()
    return due_targets


@contextmanager
def log_failure() -> Iterator[None]:
    """Log an exception from the `with` block instead of raising it. The next poll tries again."""
    try:
        yield
    except Exception as error:
        log.warning("poll_failed", error=str(error), exc_info=not isinstance(error, OperationalError))


def _wait_for_periodic_jobs(celery_queues: Collection[str], *, may_drain: bool) -> None:
    """Wait for the periodic jobs that this process is running, and keep polling and draining meanwhile.

    The process may exit once its Celery task returns, which would interrupt the jobs. Each job is awaited for
    `job_runner.get_patience()` seconds, and then continues in the background. Polls and drains can start further jobs,
    so they stop after that time too.
    """
    seconds = job_runner.get_patience()
    deadline = time.monotonic() + seconds
    while runs := job_runner.get_unfinished(seconds):
        still_running = wait(runs, timeout=CHECK_SECONDS).not_done
        if not still_running or shutdown.is_requested() or time.monotonic() >= deadline:
            continue
        if _is_poll_due():
            _poll(celery_queues)
        if may_drain and _can_run_handlers():
            may_drain = False  # After an error, leave the messages to a later task.
            with log_failure():
                _drain_briefly(celery_queues)
                may_drain = True


def _can_run_handlers() -> bool:
    """Return False if a crash would be blamed on their messages, or if Celery is waiting to replace this process."""
    max_memory_kb = shared_state.current.max_memory_kb
    return not job_runner.may_crash_process() and not (max_memory_kb and mem_rss() > max_memory_kb)


def _drain_briefly(celery_queues: Collection[str]) -> None:
    # Use the drain loop's connection, because an urgent job may have borrowed the one for short queries.
    find_targets = partial(due_messages.find_runnable_targets, list_targets(celery_queues))
    if runnable := get_threads().call_on_drain_loop(find_targets):
        with shutdown.defer_sigterm():
            _drain(runnable[0], celery_queues, seconds=min(BRIEF_DRAIN_SECONDS, conf().drain_seconds))
