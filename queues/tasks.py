"""The Celery tasks, worker signal receivers and periodic work of the queues.

All state is in the database, so a task may be lost, late, repeated or interrupted.
"""

from functools import partial
from typing import Any

from celery import Task, shared_task
from celery.signals import worker_process_shutdown, worker_ready
from django.db.models import Exists, Q

from queues import drainer
from queues.conf import conf
from queues.drainer.threads import get_threads
from queues.maintenance import deduplication, main_process, merging, periodic, poller, polling, stranded, ticks
from queues.maintenance.periodic import PeriodicJob
from queues.models import CounterDelta
from queues.perspectives import subscriptions
from queues.store import counters, partitions
from queues.workers import heartbeat, schedule, shutdown, wakeups
from queues.workers.connections import connect_for_short_queries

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


@queues_task(name=wakeups.DRAIN_TASK)
@shutdown.defer_sigterm()
def drain(task: Task, source: str, is_from_poll: bool = False) -> None:
    """Drain a source for DRAIN_SECONDS, and request another drain if messages remain.

    Slow handlers may occupy all of this worker's processes, so that other Celery tasks wait in the broker. This task
    therefore also drains the worker's other sources, and polls on a thread in place of `tick`.

    Args:
        source: The table of the inbox, the outbox or the perspectives.
        is_from_poll: `polling.wake` sent this task. It limits further requests until it learns that this one arrived.
    """
    if is_from_poll:
        get_threads().call_on_drain_loop(partial(polling.acknowledge, source))
    elif merging.should_merge_drain(source):
        merging.drain_later(source)
        return

    celery_queues = poller.get_celery_queues(task)
    sources = list(dict.fromkeys([source, *poller.get_sources(celery_queues)]))
    worker = heartbeat.CeleryWorker.current
    with poller.poll_in_background(celery_queues, draining=sources) as polling_thread:
        report = drainer.drain(
            *sources,
            seconds=conf().drain_seconds,
            should_stop=shutdown.is_requested,
            on_backlog=polling.wake,
            max_memory_kb=worker.max_memory_kb if worker else None,
        )
    merging.record_drain(source, was_empty=not report.messages and not report.more)
    if report.more:
        get_threads().call_on_drain_loop(partial(polling.wake, source))
    poller.finish_background_polls(polling_thread, celery_queues)


@queues_task(name=schedule.TICK_TASK)
def tick(task: Task, is_from_worker: bool = False) -> None:
    """Wake the sources that have due messages, and run the periodic work that is due.

    Beat sends this task. If beat stops, workers send it instead, so that messages are still retried and an alert can
    report the stopped beat.
    """
    if is_from_worker:
        with connect_for_short_queries():
            ticks.record_stand_in()
    elif task.request.called_directly or merging.should_record_tick():
        with connect_for_short_queries():
            ticks.record_tick()
        merging.since_recorded_tick.restart()
    poller.poll_or_merge(task)


@queues_task(name=wakeups.RUN_DUE_TASK)
def run_due(task: Task) -> None:
    """Poll without waiting for the next tick, because periodic work has a backlog or a poll was postponed.

    This task only polls, because the database says which work is due.
    The poll calls the `function` of each due `PeriodicJob`.
    Unlike `tick`, this task is no evidence that beat is running.
    """
    poller.poll_or_merge(task)


@worker_ready.connect
def create_partitions(**_: Any) -> None:
    """Create the delivery log's monthly partitions before the worker needs them."""
    with connect_for_short_queries():
        partitions.create_upcoming(conf().delivery_log_months_ahead)


@worker_ready.connect
def start_watching(sender: Any, **_: Any) -> None:
    """Start a thread in the worker's main process, for the duties that a tick on another worker cannot take over."""
    main_process.start_watching(set(sender.app.amqp.queues.consume_from))


@worker_process_shutdown.connect
def flush_wakeups(**_: Any) -> None:
    """Publish the wake-ups of a pool process, which exits without calling the `atexit` functions."""
    wakeups.flush()


def cleanup() -> None:
    """Maintain the delivery log's partitions. Delete stale workers and circuits, expired IDs and retired queues."""
    subscriptions.delete_retired_events()
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    retention_days = conf().delivery_log_retention_days
    if retention_days is not None:
        partitions.drop_expired(retention_days)
    heartbeat.delete_stale()
    stranded.delete_unused_circuits()
    deduplication.delete_expired()


def list_work() -> list[PeriodicJob]:
    """Return the periodic work of the queues, which any worker can do."""
    return [
        PeriodicJob(
            name="roll up counters",
            function=counters.roll_up,
            only_if_needed=True,
            is_needed=lambda: Q(Exists(CounterDelta.objects.all())),
        ),
        PeriodicJob(
            name="clean up queues",
            function=cleanup,
            seconds=3600,
            is_needed=lambda: Q(Exists(subscriptions.get_retired_events())),
        ),
    ]


periodic.PROVIDERS.append(list_work)
