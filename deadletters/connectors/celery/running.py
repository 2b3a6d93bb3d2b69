"""Detect the tasks that were lost in a worker crash, and import them as failures.

A killed worker cannot report its own failure. Every worker therefore sends a running record for each task that takes a
while, and an `ended` record afterwards. `save_running` stores the running record in a `TaskDelivery`.

`find_lost_tasks` periodically checks the running tasks of silent workers, whose heartbeats have stopped. After
`MISSED_CHECKS` checks in a row, the worker counts as crashed, and its running records become letters. The count starts
again if an outage of the dashboard can explain the silence. See `reception.py` and `docs/reference/protocol.md`.
"""

import json
import time
from collections.abc import Sequence
from datetime import timedelta
from typing import NamedTuple

from django.db import transaction
from django.db.models import Count, Exists, F, OuterRef, Q, Sum
from django.db.models.functions import Length, Now

from deadletters.base.timeouts import statement_timeout
from deadletters.connectors.base import SourceKind
from deadletters.connectors.celery import reception
from deadletters.connectors.celery.reception import CHECK_INTERVAL, MAX_DELAY, MAX_OUTAGE
from deadletters.connectors.celery.task_counts import get_task_name
from deadletters.connectors.importing.crashes import get_key
from deadletters.connectors.importing.importer import store_records
from deadletters.connectors.importing.records import RunningTask, build_batch, parse_record
from deadletters.connectors.registry import load_all_connectors
from deadletters.lifecycle.transitions import hold_restored
from deadletters.models import DeadLetter, SourceToken, SourceWorker, TaskDelivery
from deadletters.models.connectors import SUCCESS_LIFETIME
from deadletters.models.reception import HEARD_UNTIL
from deadletters.models.sources import WORKER_TIMEOUT
from queues.db import execute, uuid_array
from queues.logs import get_logger

log = get_logger(__name__)

MAX_RECORDS = 10_000
MAX_BYTES = 256 * 2**20
"""`MAX_RECORDS` and `MAX_BYTES` limit the total of each source's running records."""
USAGE_SECONDS = 1
"""How long a process reuses its `_Usage` estimate. Meanwhile, other processes can take the source beyond the limits."""
MISSED_CHECKS = 4
MAX_MISSED_CHECKS = MAX_DELAY // CHECK_INTERVAL
"""Replaces `MISSED_CHECKS` if the task's `ended` record may still be waiting in the worker's spool."""
ENDED_LIFETIME = timedelta(hours=1)
"""How long an ended delivery is kept, in case its running record or a report of its crash arrives late."""
TIMEOUT_SECONDS = 30
LOST_TASKS_SECONDS = 5
"""How long one call of `find_lost_tasks` may spend on creating letters."""

# The worker of a `TaskDelivery`, as a subquery.
_WORKER = SourceWorker.objects.filter(source=OuterRef("source"), worker_id=OuterRef("worker_id"))
# `spooled` counts the unsent records in a worker's spool. Workers with the same `spool_id` share one spool.
_WORKERS_WITH_BACKLOG = SourceWorker.objects.live().filter(spooled__gt=0).exclude(spool_id="")
_SPOOL_HAS_BACKLOG = Exists(_WORKERS_WITH_BACKLOG.filter(source=OuterRef("source"), spool_id=OuterRef("spool_id")))
# A task's `ended` record may be unsent if its worker shut down with a backlog, or its spool is still being sent.
_MAY_HAVE_ENDED = Exists(_WORKER.filter(Q(is_stopped=True, spooled__gt=0) | _SPOOL_HAS_BACKLOG))

_SAVE_SQL = """
INSERT INTO deadletters_task_deliveries (source, url, key, worker_id, record, task)
SELECT %s, %s, * FROM unnest(%s::uuid[], %s::uuid[], %s::bytea[], %s::text[]) AS task (key) ORDER BY key
    ON CONFLICT DO NOTHING
"""


class _Usage(NamedTuple):
    """This process's estimate of the number and total size of a source's running records.

    It is the total in the database at `measured_at` (a `time.monotonic()` value), plus the records that this process
    has stored since.
    """

    records: int
    size: int
    measured_at: float

    def add(self, *tasks: RunningTask) -> _Usage:
        return _Usage(self.records + len(tasks), self.size + sum(len(task.record) for task in tasks), self.measured_at)

    def is_within_limits(self) -> bool:
        return self.records <= MAX_RECORDS and self.size <= MAX_BYTES


_usages: dict[str, _Usage] = {}


def save_running(source: str, tasks: Sequence[RunningTask], url: str = "") -> set[str]:
    """Store the reports that tasks are running. Return the record IDs of the reports that were refused.

    A report is refused if it would take the source beyond `MAX_RECORDS` or `MAX_BYTES`.
    A report is ignored if its delivery is already stored, for example because the task has ended.

    Args:
        source: The name of the remote source or the connector.
        tasks: The reports.
        url: The dashboard URL that the worker reports to, or "" if it writes to the database directly. If the worker
            falls silent, this URL is tested to rule out an outage.
    """
    usage = _usages.get(source)
    now = time.monotonic()
    # Measuring reads every running record, so prefer the estimate. But the estimate still includes tasks that have
    # ended, so measure again before refusing a record.
    if usage is None or now - usage.measured_at > USAGE_SECONDS or not usage.add(*tasks).is_within_limits():
        stored = TaskDelivery.objects.running().filter(source=source)
        usage = _Usage(**stored.aggregate(records=Count("*"), size=Sum(Length("record"), default=0)), measured_at=now)
    accepted: list[RunningTask] = []
    refused: set[str] = set()
    for task in tasks:
        if usage.add(task).is_within_limits():
            usage = usage.add(task)
            accepted.append(task)
        else:
            refused.add(task.record_id)
    _usages[source] = usage
    keys = uuid_array(get_key(source, task.record_id) for task in accepted)
    worker_ids = uuid_array(task.worker_id for task in accepted)
    names = [get_task_name(task.name) for task in accepted]
    execute(_SAVE_SQL, [source, url, keys, worker_ids, [task.record for task in accepted], names])
    if refused:
        log.warning("running_records_refused", source=source, count=len(refused))
    return refused


def find_lost_tasks() -> bool:
    """Check the running tasks of silent workers, and create letters for the tasks whose worker has crashed.

    The tasks are narrowed down in steps. A task is `silent` if its worker has stopped sending heartbeats. A silent task
    is `due` once per check interval, and its `missed_checks` then goes up. It is `lost` once that count is high enough.

    Returns:
        True if the time ran out, so that more lost tasks may remain.
    """
    reachable = reception.check()
    running = TaskDelivery.objects.running()
    if not running.exists():
        return False
    connectors = load_all_connectors()
    # Start counting again for the workers that have sent a heartbeat since their last check.
    has_reported = Exists(_WORKER.filter(last_seen_at__gt=OuterRef("checked_at")))
    running.filter(has_reported, missed_checks__gt=0).set_missed_checks(0)

    # Find the tasks of silent workers.
    cutoff = Now() - WORKER_TIMEOUT
    # `heartbeat_delay` is extra time between heartbeats that the dashboard has asked for.
    is_reporting = Exists(_WORKER.filter(is_stopped=False, last_seen_at__gt=cutoff - F("heartbeat_delay")))
    # `reported_at` is when the running record arrived. A recent record is itself a sign of life.
    silent = running.filter(~is_reporting, reported_at__lt=cutoff, source__in=list(connectors))
    # The factor 0.75 lets this check count even if the previous check started late.
    due = silent.filter(missed_checks__lt=MAX_MISSED_CHECKS, checked_at__lt=Now() - CHECK_INTERVAL * 0.75)

    # Count a missed check for each due task, except where an outage of the dashboard can explain the silence.
    # An outage explains only a recent silence, which has lasted less than `MAX_OUTAGE`.
    is_recent = Q(reported_at__gt=Now() - MAX_OUTAGE) | Exists(_WORKER.filter(last_seen_at__gt=Now() - MAX_OUTAGE))
    # `reachable` has the sources whose workers can reach the dashboard. An expired or revoked API token prevents that.
    reachable -= set(SourceToken.objects.refused().values_list("source", flat=True))
    # A `WORKER` connector needs only the database, and this check proves that the database works.
    reachable |= {name for name, connector in connectors.items() if connector.kind is SourceKind.WORKER}
    recent = due.filter(is_recent)
    # A source can be reachable although the web server that this task's worker uses is down, so test each task's URL.
    down_urls = reception.find_down_urls(recent.values_list("url", flat=True).distinct())
    # Restart the count for the tasks whose worker cannot reach the dashboard. This also updates their `checked_at`, so
    # they are no longer in `due` when the next statement increments the count.
    recent.filter(~Q(source__in=reachable) | Q(url__in=down_urls)).set_missed_checks(0)
    due.set_missed_checks(F("missed_checks") + 1)

    # Import the running records of the workers that have missed enough checks.
    deadline = time.monotonic() + LOST_TASKS_SECONDS
    lost = silent.filter(
        # During an outage of the dashboard, `live()` and `HEARD_UNTIL` use the start of the outage instead of `Now()`.
        ~Exists(_WORKER.live()),
        # Wait longer for a task whose `ended` record may still arrive.
        ~_MAY_HAVE_ENDED | Q(missed_checks__gte=MAX_MISSED_CHECKS),
        missed_checks__gte=MISSED_CHECKS,
        reported_at__lt=HEARD_UNTIL - WORKER_TIMEOUT,
    ).order_by("reported_at")
    for key, source, is_restored in lost.values_list("key", "source", "is_restored")[:MAX_RECORDS]:
        try:
            with statement_timeout(TIMEOUT_SECONDS):
                # Query again, because the task may have ended since the list was read. `records` is then empty.
                records = [parse_record(json.loads(bytes(row.record or b""))) for row in lost.filter(key=key)]
                store_records(connectors[source], build_batch(records, is_inferred=True))
                if is_restored:  # The record comes from a backup, so the task may have ended since.
                    letter_id = TaskDelivery.objects.filter(key=key).values("dead_letter_id")
                    letters = DeadLetter.objects.filter(pk__in=letter_id)
                    hold_restored(list(letters.locked().values_list("pk", flat=True)))
        except Exception as error:  # Log only the type, because the text could quote the task's arguments.
            log.error("lost_task_not_stored", source=source, error=type(error).__name__)
            running.filter(key=key).set_missed_checks(0)  # Try again later, so that it does not block other tasks.
        if time.monotonic() > deadline:
            return True
    return False


@transaction.atomic
def delete_old_deliveries() -> None:
    """Delete the `TaskDelivery` rows that are so old that no further report about them is expected.

    A row is kept for as long as its letter exists.
    """
    # The task is no longer running (`record` is None), and never became a letter.
    is_old_ending = Q(record=None, dead_letter_id=None, reported_at__lt=Now() - ENDED_LIFETIME)
    has_letter = Exists(DeadLetter.objects.filter(pk=OuterRef("dead_letter_id")))
    # Any other row without a letter is kept for the longer `SUCCESS_LIFETIME`.
    is_expired = Q(~has_letter, reported_at__lt=Now() - SUCCESS_LIFETIME)
    TaskDelivery.objects.filter(is_old_ending | is_expired).unlocked().delete()
