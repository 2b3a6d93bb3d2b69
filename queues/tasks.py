"""Celery tasks. All state is in the database, so a task may be lost, late, repeated or interrupted."""

import math
import threading
import time
from collections import Counter
from collections.abc import Collection, Iterator
from concurrent.futures import wait
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from celery import Task, shared_task
from celery.signals import worker_process_shutdown, worker_ready
from django.db import OperationalError
from django.db.models import Exists, Q

from queues import hooks, perspectives
from queues.conf import conf
from queues.core.sources import SOURCES
from queues.drainer import drain
from queues.drainer.crash_recovery import recover_crashed_drains
from queues.drainer.threads import get_threads
from queues.logs import get_logger
from queues.models import CounterDelta
from queues.perspectives import subscriptions
from queues.store import counters, partitions
from queues.upkeep import deduplication, periodic, polling, stranded
from queues.upkeep.periodic import Work
from queues.workers import capacity, heartbeat, schedule, shutdown, wakeups
from queues.workers.connections import MAIN_PROCESS_FALLBACK_SECONDS, connect_for_short_queries

log = get_logger(__name__)

TIME_LIMIT = 7 * 24 * 3600
"""Overrides the project's default task limits. Handlers and periodic work have their own."""

queues_task = partial(
    shared_task,
    is_queues_task=True,  # Celery capture leaves these tasks alone.
    bind=True,
    acks_late=False,
    ignore_result=True,
    time_limit=TIME_LIMIT,
    soft_time_limit=TIME_LIMIT,
)

MAX_EMPTY_DRAINS = 10
"""After this many drains in a row have found nothing, the process is working through a backlog of wake-ups."""
MERGE_SECONDS = 0.25
"""For this long after a poll, or a drain of such a backlog, further wake-ups are merged into a single later one."""
BEAT_CHECK_SECONDS = 30

_empty_drains: Counter[str] = Counter()
_last_times: dict[str, float] = {}
"""The `time.monotonic()` at which this process last drained each source, polled, and recorded a tick."""


def _get_age(event: str) -> float:
    return time.monotonic() - _last_times.get(event, -math.inf)


def _get_celery_queues(task: Task) -> set[str]:
    if task.request.called_directly or task.request.is_eager:
        return set(conf().get_celery_queues())
    return set(task.app.amqp.queues.consume_from)


def _get_sources(celery_queues: Collection[str]) -> list[str]:
    return [source for source, wakeup in wakeups.DRAIN_WAKEUPS.items() if wakeup.queue in celery_queues]


@worker_process_shutdown.connect
def flush_wakeups(**_: Any) -> None:
    """Publish the wake-ups of a pool process, which exits without calling the `atexit` functions."""
    wakeups.flush()


@queues_task(name=wakeups.DRAIN_TASK)
@shutdown.defer_sigterm()
def drain_source(task: Task, source: str, is_from_poll: bool = False) -> None:
    """Drain a source for DRAIN_SECONDS, and request another drain if messages remain.

    Slow handlers may occupy all of this worker's processes. So the other sources that it consumes are drained too, and
    a thread does the work of the ticks that cannot get through.
    """
    if is_from_poll:
        get_threads().call_on_drain_loop(partial(polling.acknowledge, source))
    elif _empty_drains[source] >= MAX_EMPTY_DRAINS and _get_age(source) < MERGE_SECONDS:
        wakeups.send(replace(wakeups.DRAIN_WAKEUPS[source], delay_seconds=MERGE_SECONDS))
        return
    celery_queues = _get_celery_queues(task)
    sources = list(dict.fromkeys([source, *_get_sources(celery_queues)]))
    has_ended = threading.Event()

    def poll_while_busy() -> None:
        while not has_ended.wait(1) and not shutdown.is_requested():
            _poll(celery_queues, draining=sources)

    worker = heartbeat.CeleryWorker.current
    poller = periodic.start_thread(poll_while_busy)
    try:
        report = drain(
            *sources,
            seconds=conf().drain_seconds,
            should_stop=shutdown.is_requested,
            on_backlog=polling.wake,
            max_memory_kb=worker.max_memory_kb if worker else None,
        )
    finally:
        has_ended.set()
    _empty_drains[source] = 0 if report.messages or report.more else _empty_drains[source] + 1
    _last_times[source] = time.monotonic()
    if report.more:
        get_threads().call_on_drain_loop(partial(polling.wake, source))
    wait([poller], timeout=conf().drain_seconds)
    if schedule.get_tick().queue not in celery_queues and _get_age("poll") >= conf().poll_interval_seconds:
        _poll(celery_queues)  # There may be no worker that receives the ticks.
    _wait_for_work(celery_queues)


@queues_task(name=schedule.TICK_TASK)
def tick(task: Task, is_from_worker: bool = False) -> None:
    """Wake the sources that have due messages, and run the periodic work that is due.

    Beat sends this task. If beat stops, workers do, so that messages are retried and an alert can report it.
    """
    if is_from_worker:
        with connect_for_short_queries():
            periodic.record_stand_in()
    elif task.request.called_directly or _get_age("tick") >= periodic.TICK_PRECISION.total_seconds():
        with connect_for_short_queries():
            periodic.record_tick()
        _last_times["tick"] = time.monotonic()
    poll_or_merge(task)


def poll_or_merge(task: Task) -> None:
    """Poll. A backlog of tasks that call this is merged, and takes a few queries a second."""
    if task.request.called_directly or task.request.is_eager or _get_age("poll") >= MERGE_SECONDS:
        poll_and_wait(task, 0)
    else:
        role = schedule.get_tick().role
        wakeups.send(wakeups.Wakeup(task=wakeups.RUN_DUE_TASK, role=role, delay_seconds=MERGE_SECONDS))


def poll_and_wait(task: Task, seconds: float) -> None:
    """Poll and wait for the periodic work, unless this process has polled within `seconds`."""
    if _get_age("poll") >= seconds:
        celery_queues = _get_celery_queues(task)
        _poll(celery_queues)
        _wait_for_work(celery_queues)


queues_task(name=wakeups.RUN_DUE_TASK)(poll_or_merge)


def _poll(celery_queues: Collection[str], *, draining: Collection[str] = ()) -> None:
    with _log_failure():
        with connect_for_short_queries():
            with _log_failure():  # The periodic work must still run, so that an alert can report the stalled queues.
                polling.wake_due_sources(set(SOURCES).difference(draining))
            due_work = periodic.find_due(celery_queues, beside_handlers=bool(draining))
        periodic.start_runs(due_work)
    _last_times["poll"] = time.monotonic()


@contextmanager
def _log_failure() -> Iterator[None]:
    """Log an error instead of raising it. The next poll tries again."""
    try:
        yield
    except Exception as error:
        log.warning("poll_failed", error=str(error), exc_info=not isinstance(error, OperationalError))


def _wait_for_work(celery_queues: Collection[str]) -> None:
    """Wait for the periodic work of this process, which may exit after its task, and keep polling meanwhile.

    Work that has overrun its time continues in the background.
    """
    seconds = periodic.get_patience()
    deadline = time.monotonic() + seconds
    while (runs := periodic.get_unfinished(seconds)) and time.monotonic() < deadline:
        if not wait(runs, timeout=1).not_done:
            return
        if _get_age("poll") >= conf().poll_interval_seconds and not shutdown.is_requested():
            _poll(celery_queues)


@worker_ready.connect
def create_partitions(**_: Any) -> None:
    """Create the delivery log's monthly partitions before the worker needs them."""
    with connect_for_short_queries():
        partitions.create_upcoming(conf().delivery_log_months_ahead)


@worker_ready.connect
def start_watching(sender: Any, **_: Any) -> None:
    """Start a thread in the worker's main process, for the duties that a tick on another worker cannot take over."""
    celery_queues = set(sender.app.amqp.queues.consume_from)
    sources, receives_ticks = _get_sources(celery_queues), schedule.get_tick().queue in celery_queues
    if sources or receives_ticks:
        periodic.start_thread(partial(_watch, sources, receives_ticks=receives_ticks))


def _watch(sources: Collection[str], *, receives_ticks: bool) -> None:
    is_starting, check_beat_at = True, time.monotonic() + BEAT_CHECK_SECONDS
    while not shutdown.is_requested():
        with _log_failure(), connect_for_short_queries(fallback_seconds=MAIN_PROCESS_FALLBACK_SECONDS):
            if is_starting:
                _prepare_worker(sources)
                is_starting = False
            recover_crashed_drains()  # The journals are on this host.
            if not receives_ticks:  # The worker that does may be stopped, or may not exist.
                polling.wake_due_sources(sources)
            elif time.monotonic() >= check_beat_at and not _stand_in_for_beat():
                check_beat_at = time.monotonic() + BEAT_CHECK_SECONDS
        time.sleep(conf().poll_interval_seconds)


def _prepare_worker(sources: Collection[str]) -> None:
    """Do the part of a worker's start-up that needs the database. It is safe to repeat."""
    if sources:
        perspectives.subscribe()
        hooks.subscribe()
    for source in sources:  # The broker may have lost the wake-ups that were waiting for a worker.
        polling.acknowledge(source)
    if worker := heartbeat.CeleryWorker.current:
        capacity.log_warnings(sources, child_processes=worker.child_processes)


def _stand_in_for_beat() -> bool:
    """Send a tick if beat's are late, and return whether they are."""
    if is_late := periodic.is_tick_late():
        wakeups.send(wakeups.Wakeup(task=schedule.TICK_TASK, role=schedule.get_tick().role, args=(True,)))
    return is_late


def cleanup() -> None:
    """Maintain the delivery log's partitions. Delete stale workers and circuits, expired IDs and retired queues."""
    subscriptions.delete_retired_events()
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    if (days := conf().delivery_log_retention_days) is not None:
        partitions.drop_expired(days)
    heartbeat.delete_stale()
    stranded.delete_unused_circuits()
    deduplication.delete_expired()


def list_work() -> list[Work]:
    """Return the periodic work of the queues, which any worker can do."""
    return [
        Work(
            name="roll up counters",
            function=counters.roll_up,
            only_if_needed=True,
            is_needed=lambda: Q(Exists(CounterDelta.objects.all())),
        ),
        Work(
            name="clean up queues",
            function=cleanup,
            seconds=3600,
            is_needed=lambda: Q(Exists(subscriptions.get_retired_events())),
        ),
    ]


periodic.PROVIDERS.append(list_work)
