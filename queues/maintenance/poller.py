"""Run polls from Celery tasks. A poll requests drains for due messages, and starts the periodic jobs that are due.

Normally each tick causes a poll. But a tick waits in the broker while slow tasks occupy all of a worker's processes. So
a process also polls while it drains messages (`poll_in_background`) and while it waits for periodic jobs to finish
(`_wait_for_periodic_jobs`).
"""

import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager

from celery import Task
from django.db import OperationalError

from queues.conf import conf
from queues.core.sources import SOURCES
from queues.logs import get_logger
from queues.maintenance import merging, periodic, polling, runner
from queues.workers import schedule, shutdown, wakeups
from queues.workers.connections import connect_for_short_queries

log = get_logger(__name__)


def get_celery_queues(task: Task) -> set[str]:
    """Return the Celery queues that the task's worker consumes. Outside a worker, return all of CELERY_QUEUES."""
    if _is_outside_worker(task):
        return set(conf().get_celery_queues())
    return set(task.app.amqp.queues.consume_from)


def _is_outside_worker(task: Task) -> bool:
    return bool(task.request.called_directly or task.request.is_eager)


def get_sources(celery_queues: Collection[str]) -> list[str]:
    """Return the sources (inbox, outbox, perspectives) whose drain tasks are sent to one of `celery_queues`."""
    return [source for source, wakeup in wakeups.DRAIN_WAKEUPS.items() if wakeup.queue in celery_queues]


def poll_or_merge(task: Task, *, first: periodic.PeriodicJob | None = None) -> None:
    """Poll, and wait for the periodic jobs that the poll starts. If the job `first` is due, it starts first.

    If this worker process has only just polled, request a later poll instead (see `merging`).
    """
    if not _is_outside_worker(task) and merging.should_merge_poll():
        merging.poll_later()
    else:
        _poll_and_wait(task, first)


def poll_if_due(task: Task) -> None:
    """Poll if this process's last poll was at least POLL_INTERVAL_SECONDS ago, and then wait for its periodic jobs."""
    if _is_poll_due():
        _poll_and_wait(task)


@contextmanager
def poll_in_background(celery_queues: Collection[str], *, draining: Collection[str]) -> Iterator[Future[None]]:
    """Poll every second on a background thread for the duration of the `with` block.

    Args:
        celery_queues: The Celery queues that this worker consumes.
        draining: The sources that the block is draining. The polls send no wake-ups for these.

    Yields:
        The future of the thread, which may still be finishing a poll after the block has ended.
    """
    has_ended = threading.Event()

    def poll_while_busy() -> None:
        while not has_ended.wait(1) and not shutdown.is_requested():
            _poll(celery_queues, draining=draining)

    thread = runner.start_thread(poll_while_busy)
    try:
        yield thread
    finally:
        has_ended.set()


def finish_background_polls(thread: Future[None], celery_queues: Collection[str]) -> None:
    """Wait for the thread of `poll_in_background`, and for the periodic jobs that this process has started."""
    wait([thread], timeout=conf().drain_seconds)
    receives_ticks = schedule.get_tick().queue in celery_queues
    if not receives_ticks and _is_poll_due():
        _poll(celery_queues)  # Do not rely on another worker to receive the ticks and poll.
    _wait_for_periodic_jobs(celery_queues)


def _is_poll_due() -> bool:
    return merging.since_poll.seconds >= conf().poll_interval_seconds


def _poll_and_wait(task: Task, first: periodic.PeriodicJob | None = None) -> None:
    celery_queues = get_celery_queues(task)
    _poll(celery_queues, first=first)
    _wait_for_periodic_jobs(celery_queues)


def _poll(
    celery_queues: Collection[str], *, draining: Collection[str] = (), first: periodic.PeriodicJob | None = None
) -> None:
    """Wake the sources that have due messages, except those in `draining`, and start the due periodic jobs."""
    with log_failure():
        with connect_for_short_queries():
            with log_failure():  # The periodic jobs must still run, because one of them may report the stalled queues.
                polling.wake_due_sources(set(SOURCES).difference(draining))
            due_jobs = periodic.find_due(celery_queues, beside_handlers=bool(draining))
        preferred = [state for state in due_jobs if state.job is first]
        others = [state for state in due_jobs if state.job is not first]
        runner.start_runs([*preferred, *others])
    merging.since_poll.restart()


@contextmanager
def log_failure() -> Iterator[None]:
    """Log an exception from the `with` block instead of raising it. The next poll tries again."""
    try:
        yield
    except Exception as error:
        log.warning("poll_failed", error=str(error), exc_info=not isinstance(error, OperationalError))


def _wait_for_periodic_jobs(celery_queues: Collection[str]) -> None:
    """Wait for the periodic jobs that this process is running, and keep polling meanwhile.

    The process may exit once its Celery task returns, which would interrupt the jobs. The wait is limited to
    `runner.get_patience()` seconds, and a job that takes longer continues in the background.
    """
    seconds = runner.get_patience()
    deadline = time.monotonic() + seconds
    while (runs := runner.get_unfinished(seconds)) and time.monotonic() < deadline:
        still_running = wait(runs, timeout=1).not_done
        if not still_running:
            return
        if _is_poll_due() and not shutdown.is_requested():
            _poll(celery_queues)
