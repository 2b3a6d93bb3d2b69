"""Keep the records of running tasks, and import them as failures when their worker has died.

A worker is dead once it has missed `MISSED_CHECKS` checks in a row at which it could have reached the dashboard, and no
outage or overload explains its silence. See `reception.py` and `docs/reference/protocol.md`.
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
"""Both limits apply to the running records of each source together."""
USAGE_SECONDS = 1
"""How long a process relies on its own count. The limits can be exceeded by what other processes add meanwhile."""
MISSED_CHECKS = 4
MAX_MISSED_CHECKS = MAX_DELAY // CHECK_INTERVAL
"""Applies instead while the task's `ended` record may be waiting in a spool."""
ENDED_LIFETIME = timedelta(hours=1)
"""How long an ending waits for a record that it has overtaken."""
TIMEOUT_SECONDS = 30
LOST_TASKS_SECONDS = 5
"""How long one call of `find_lost_tasks` goes on making letters."""

_WORKER = SourceWorker.objects.filter(source=OuterRef("source"), worker_id=OuterRef("worker_id"))
_WORKERS_WITH_BACKLOG = SourceWorker.objects.live().filter(spooled__gt=0).exclude(spool_id="")
_SPOOL_HAS_BACKLOG = Exists(_WORKERS_WITH_BACKLOG.filter(source=OuterRef("source"), spool_id=OuterRef("spool_id")))
_MAY_HAVE_ENDED = Exists(_WORKER.filter(Q(is_stopped=True, spooled__gt=0) | _SPOOL_HAS_BACKLOG))

_SAVE_SQL = """
INSERT INTO deadletters_task_deliveries (source, url, key, worker_id, record)
SELECT %s, %s, * FROM unnest(%s::uuid[], %s::uuid[], %s::bytea[]) AS task (key, worker_id, record) ORDER BY key
    ON CONFLICT DO NOTHING
"""


class _Usage(NamedTuple):
    """A source's running records at the monotonic time `measured_at`, plus those that this process has added since."""

    records: int
    size: int
    measured_at: float

    def add(self, *tasks: RunningTask) -> "_Usage":
        return _Usage(self.records + len(tasks), self.size + sum(len(task.record) for task in tasks), self.measured_at)

    def is_within_limits(self) -> bool:
        return self.records <= MAX_RECORDS and self.size <= MAX_BYTES


_usages: dict[str, _Usage] = {}


def save_running(source: str, tasks: Sequence[RunningTask], url: str = "") -> set[str]:
    """Store running records, unless their deliveries are known. Return the record IDs for which there is no room.

    `url` is where to probe the worker's web server, if the worker reports over HTTP.
    """
    usage = _usages.get(source)
    now = time.monotonic()
    # Measuring reads every running record. The estimate misses the tasks that have ended, so it never refuses one.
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
    execute(_SAVE_SQL, [source, url, keys, worker_ids, [task.record for task in accepted]])
    if refused:
        log.warning("running_records_refused", source=source, count=len(refused))
    return refused


def find_lost_tasks() -> bool:
    """Check the silent workers, and make letters for the dead ones. Return True if more remain."""
    reachable = reception.check()
    running = TaskDelivery.objects.running()
    if not running.exists():
        return False
    connectors = load_all_connectors()
    has_reported = Exists(_WORKER.filter(last_seen_at__gt=OuterRef("checked_at")))
    running.filter(has_reported, missed_checks__gt=0).set_missed_checks(0)

    cutoff = Now() - WORKER_TIMEOUT
    is_reporting = Exists(_WORKER.filter(is_stopped=False, last_seen_at__gt=cutoff - F("heartbeat_delay")))
    silent = running.filter(~is_reporting, reported_at__lt=cutoff, source__in=list(connectors))
    # The margin allows for a check that starts late.
    due = silent.filter(missed_checks__lt=MAX_MISSED_CHECKS, checked_at__lt=Now() - CHECK_INTERVAL * 0.75)
    is_recent = Q(reported_at__gt=Now() - MAX_OUTAGE) | Exists(_WORKER.filter(last_seen_at__gt=Now() - MAX_OUTAGE))
    reachable -= set(SourceToken.objects.refused().values_list("source", flat=True))
    # These workers need only the database, to which the check itself writes.
    reachable |= {name for name, connector in connectors.items() if connector.kind is SourceKind.WORKER}
    recent = due.filter(is_recent)
    # One web server can be down for longer than MAX_DELAY, while the source's other workers use another.
    down_urls = reception.find_down_urls(recent.values_list("url", flat=True).distinct())
    recent.filter(~Q(source__in=reachable) | Q(url__in=down_urls)).set_missed_checks(0)
    due.set_missed_checks(F("missed_checks") + 1)

    deadline = time.monotonic() + LOST_TASKS_SECONDS
    lost = silent.filter(
        ~Exists(_WORKER.live()),
        ~_MAY_HAVE_ENDED | Q(missed_checks__gte=MAX_MISSED_CHECKS),
        missed_checks__gte=MISSED_CHECKS,
        reported_at__lt=HEARD_UNTIL - WORKER_TIMEOUT,
    ).order_by("reported_at")
    for key, source, is_restored in lost.values_list("key", "source", "is_restored")[:MAX_RECORDS]:
        try:
            with statement_timeout(TIMEOUT_SECONDS):
                records = [parse_record(json.loads(bytes(row.record or b""))) for row in lost.filter(key=key)]
                store_records(connectors[source], build_batch(records, is_inferred=True))
                if is_restored:
                    letter_id = TaskDelivery.objects.filter(key=key).values("dead_letter_id")
                    letters = DeadLetter.objects.filter(pk__in=letter_id)
                    hold_restored(list(letters.locked().values_list("pk", flat=True)))
        except Exception as error:  # Its text could quote the arguments.
            log.error("lost_task_not_stored", source=source, error=type(error).__name__)
            running.filter(key=key).set_missed_checks(0)  # The others go first.
        if time.monotonic() > deadline:
            return True
    return False


@transaction.atomic
def delete_old_deliveries() -> None:
    """Delete the deliveries that no record is expected for any more. One that has a letter stays with it."""
    has_ended = Q(record=None, dead_letter_id=None, reported_at__lt=Now() - ENDED_LIFETIME)
    has_letter = Exists(DeadLetter.objects.filter(pk=OuterRef("dead_letter_id")))
    TaskDelivery.objects.filter(
        has_ended | Q(~has_letter, reported_at__lt=Now() - SUCCESS_LIFETIME)
    ).unlocked().delete()
