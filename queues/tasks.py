"""Celery tasks. All state is in the database, so a task may be lost, repeated or interrupted."""

import mmap
from functools import partial
from typing import Any

from celery import Task, shared_task
from celery.signals import worker_ready, worker_shutting_down
from django.db import connection
from django.dispatch import Signal

from queues import deduplication, heartbeat, wakeups
from queues.conf import conf
from queues.drainer import drain
from queues.store import counters, partitions

queues_task = partial(shared_task, is_queues_task=True)
"""Marks the tasks that Celery capture leaves alone."""

worker_busy = Signal()
"""Sent about once a second, on a separate thread, while a drain occupies a Celery process.

Receivers can do work that must not wait for a free process. `celery_queues` holds the queues that the worker consumes.
"""

DRAIN_TIME_LIMIT = 7 * 24 * 3600
"""Overrides the project's default task limits. The drainer enforces each handler's own time limit."""

_shutdown_flag = mmap.mmap(-1, 1)
"""Shared memory, allocated before the pool is forked. Only Celery's main process is told about a shutdown."""


@worker_shutting_down.connect
def request_shutdown(**_: Any) -> None:
    """Make the drains in all of this worker's processes finish their running handlers and release the rest."""
    _shutdown_flag[0] = 1


@queues_task(
    name=wakeups.DRAIN_TASK,
    bind=True,
    acks_late=False,
    ignore_result=True,
    time_limit=DRAIN_TIME_LIMIT,
    soft_time_limit=DRAIN_TIME_LIMIT,
)
def drain_source(task: Task, source: str) -> None:
    """Drain a source for DRAIN_SECONDS, and request another drain if messages remain.

    The other sources that this worker consumes are drained too, because slow handlers may occupy all its processes.
    """
    celery_queues = set(task.app.amqp.queues.consume_from)
    consumed = [name for name, wakeup in wakeups.DRAIN_WAKEUPS.items() if wakeup.queue in celery_queues]
    others = [other for other in consumed if other != source]
    report = drain(
        source,
        *others,
        seconds=conf().drain_seconds,
        should_stop=lambda: _shutdown_flag[0] == 1,
        on_backlog=wakeups.wake,
        while_busy=lambda: worker_busy.send(sender=None, celery_queues=celery_queues),
    )
    if report.more:
        wakeups.send_wakeup(source)


@worker_ready.connect
def create_partitions(**_: Any) -> None:
    """Create the delivery log's monthly partitions before the worker needs them."""
    try:
        partitions.create_upcoming(conf().delivery_log_months_ahead)
    finally:
        connection.close()  # Pool processes are forked from this one and must not inherit the connection.


@queues_task(name="queues.cleanup", ignore_result=True)
def cleanup() -> None:
    """Maintain the delivery log's partitions, and delete stale worker rows and expired deduplication IDs."""
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    if (days := conf().delivery_log_retention_days) is not None:
        partitions.drop_expired(days)
    heartbeat.delete_stale()
    deduplication.delete_expired()


@queues_task(name="queues.roll_up_counters", ignore_result=True)
def roll_up_counters() -> None:
    """Add pending counter deltas to the totals of each source."""
    counters.roll_up()
