"""Celery tasks. A task may run twice or die half-way: all state is in the rows."""

from typing import Any

from celery import shared_task
from celery.signals import worker_ready
from django.db import connection

from queues import deduplication, heartbeat, shutdown, wakeups
from queues.conf import conf
from queues.drainer import drain
from queues.store import counters, partitions


@shared_task(name=wakeups.DRAIN_TASK, acks_late=True, ignore_result=True)
def drain_source(source: str) -> None:
    """Drain a source for a while, fold what it counted, and ask for another drain while messages are due."""
    heartbeat.tick()
    report = drain(source, seconds=conf().drain_seconds, at_most=conf().drains_per_source, stopping=shutdown.is_asked)
    if report.more:
        wakeups.send_wakeup(source)
    if report.messages:  # a worker that is busy draining has no time for the task of the beat
        counters.roll_up(limit=counters.ROLL_UP_BATCH_SIZE)


@worker_ready.connect
def create_partitions(**_: Any) -> None:
    """Make the delivery log's months before a worker needs them."""
    try:
        partitions.create_upcoming(conf().delivery_log_months_ahead)
    finally:
        connection.close()  # the pool's processes are forked from this one


@shared_task(name="queues.keep_house", ignore_result=True)
def cleanup() -> None:
    """Make the delivery log's months ahead and drop old ones; forget old ids, and processes that are long gone."""
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    if (days := conf().delivery_log_retention_days) is not None:
        partitions.drop_expired(days)
    heartbeat.delete_stale()
    deduplication.delete_expired()


@shared_task(name="queues.fold_counters", ignore_result=True)
def roll_up_counters() -> None:
    """Add the waiting changes of the sources' flows to their totals."""
    counters.roll_up()
