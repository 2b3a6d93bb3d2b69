"""Keep the records of running tasks, and import them as failures when their worker has died.

Silence alone proves nothing, because the dashboard may be the one that is down. A worker is dead once it has missed
`MISSED_CHECKS` checks in a row at which it could have reached the dashboard. See `docs/reference/protocol.md`.
"""

import json
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from functools import cache
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import urlsplit

from django.db import transaction
from django.db.models import Count, Exists, F, Max, OuterRef, Q, Sum
from django.db.models.functions import Length, Now

from deadletters.connectors.base import Connector, SourceKind
from deadletters.connectors.importing.deaths import get_key
from deadletters.connectors.importing.importer import store_records
from deadletters.connectors.importing.records import RunningTask, build_batch, parse_record
from deadletters.connectors.registry import load_all_connectors
from deadletters.core.timeouts import statement_timeout
from deadletters.core.transitions import hold_restored
from deadletters.models import DeadLetter, RemoteSource, SourceToken, SourceWorker, TaskDelivery
from deadletters.models.connectors import SUCCESS_LIFETIME
from deadletters.models.sources import WORKER_TIMEOUT
from queues.logs import get_logger

log = get_logger(__name__)

MAX_RECORDS = 10_000
MAX_BYTES = 256 * 2**20
"""Both limits apply to the running records of each source together."""
CHECK_INTERVAL = timedelta(seconds=20)
MISSED_CHECKS = 4
MAX_OUTAGE = timedelta(days=1)
"""After a longer silence, a check counts without evidence, because this process may have no route to the web server."""
ENDED_LIFETIME = timedelta(hours=1)
"""How long an ending waits for a record that it has overtaken."""
TIMEOUT_SECONDS = 5
LOST_TASKS_SECONDS = 5
"""How long one call of `find_lost_tasks` goes on making letters."""

_WORKER = SourceWorker.objects.filter(source=OuterRef("source"), worker_id=OuterRef("worker_id"))
_IS_SILENT = Q(~Exists(_WORKER.live()), reported_at__lt=Now() - WORKER_TIMEOUT)


def save_running(source: str, tasks: Sequence[RunningTask], url: str = "") -> set[str]:
    """Store running records, unless their deliveries are known. Return the record IDs for which there is no room.

    `url` is where the worker has sent them, if it reports over HTTP.
    """
    stored = TaskDelivery.objects.running().filter(source=source)
    count, size = stored.aggregate(count=Count("*"), size=Sum(Length("record"), default=0)).values()
    rows, refused = [], set()
    for task in tasks:
        if count >= MAX_RECORDS or size + len(task.record) > MAX_BYTES:
            refused.add(task.record_id)
            continue
        count, size = count + 1, size + len(task.record)
        key = get_key(source, task.record_id)
        rows.append(TaskDelivery(key=key, source=source, worker_id=task.worker_id, record=task.record, url=url))
    TaskDelivery.objects.bulk_create(sorted(rows, key=lambda row: row.key), ignore_conflicts=True)
    if refused:
        log.warning("running_records_refused", source=source, count=len(refused))
    return refused


def find_lost_tasks() -> bool:
    """Check the silent workers, and make letters for the dead ones. Return True if more remain."""
    running = TaskDelivery.objects.running()
    if not running.exists():
        return False
    connectors = load_all_connectors()
    has_reported = Exists(_WORKER.filter(last_seen_at__gt=OuterRef("checked_at")))
    running.filter(has_reported, missed_checks__gt=0).set_missed_checks(0)

    silent = running.filter(_IS_SILENT, source__in=list(connectors))
    # The margin allows for a check that starts late.
    due = silent.filter(missed_checks__lt=MISSED_CHECKS, checked_at__lt=Now() - CHECK_INTERVAL * 0.75)
    is_recent = Q(reported_at__gt=Now() - MAX_OUTAGE) | Exists(_WORKER.filter(last_seen_at__gt=Now() - MAX_OUTAGE))
    probe = cache(is_answering)
    for source, url in due.values_list("source").annotate(Max("url")):
        if not _can_report(connectors[source], url, probe):
            due.filter(is_recent, source=source).set_missed_checks(0)
        due.filter(source=source).set_missed_checks(F("missed_checks") + 1)

    deadline = time.monotonic() + LOST_TASKS_SECONDS
    lost = silent.filter(missed_checks__gte=MISSED_CHECKS).order_by("reported_at")
    for key, source, is_restored in lost.values_list("key", "source", "is_restored")[:MAX_RECORDS]:
        try:
            with statement_timeout(6 * TIMEOUT_SECONDS):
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


def _can_report(connector: Connector, url: str, probe: Callable[[str], bool]) -> bool:
    """Return True if there is evidence that a live worker of this source would be heard now."""
    if connector.kind is SourceKind.WORKER:
        return True  # It needs only the database, to which the check itself writes.
    if SourceToken.objects.refused().filter(source=connector.name).exists():
        return False
    witnesses = SourceWorker.objects.filter(source__in=RemoteSource.objects.values("name"))
    return witnesses.filter(last_seen_at__gt=Now() - CHECK_INTERVAL).exists() or probe(url)


def is_answering(url: str) -> bool:
    """Return True if a worker URL refuses an unknown token. That takes the proxy, the web server and its database."""
    headers = {"Authorization": f"Bearer dls_check_{'0' * 48}", "User-Agent": "deadletters-check"}
    try:
        parts = urlsplit(url)
        connection_class = HTTPSConnection if parts.scheme == "https" else HTTPConnection
        with closing(connection_class(parts.netloc, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("POST", parts.path, headers=headers)
            with _limit_time(connection.sock), connection.getresponse() as response:
                if response.status == HTTPStatus.UNAUTHORIZED and response.getheader("WWW-Authenticate") == "Bearer":
                    return True
                problem = f"status {response.status}"
    except (OSError, HTTPException, ValueError) as error:
        problem = type(error).__name__
    log.warning("dashboard_unreachable", url=url, error=problem)
    return False


@contextmanager
def _limit_time(peer: socket.socket) -> Iterator[None]:
    """Disconnect after `TIMEOUT_SECONDS`. A socket's own timeout starts again with each byte that arrives."""

    def disconnect() -> None:
        with suppress(OSError):
            peer.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(TIMEOUT_SECONDS, disconnect)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


@transaction.atomic
def delete_old_deliveries() -> None:
    """Delete the deliveries that no record is expected for any more. One that has a letter stays with it."""
    has_ended = Q(record=None, dead_letter_id=None, reported_at__lt=Now() - ENDED_LIFETIME)
    has_letter = Exists(DeadLetter.objects.filter(pk=OuterRef("dead_letter_id")))
    TaskDelivery.objects.filter(
        has_ended | Q(~has_letter, reported_at__lt=Now() - SUCCESS_LIFETIME)
    ).unlocked().delete()
