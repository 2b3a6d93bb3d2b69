"""Appoint one worker at a time to measure the queues of each broker, and store its samples.

An appointment is a lease. The first worker whose heartbeat finds no recent `SourceWorker.probed_at` for its broker
takes it, so a worker that dies needs no successor. A sample has the time of its appointment, so that the worker's clock
does not matter, and a sample that arrives late is old.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import TypedDict
from uuid import UUID

from django.db import Error
from django.db.models.functions import Now

from deadletters.base.timeouts import statement_timeout
from deadletters.common.heartbeats import MEASURES_QUEUES
from deadletters.common.text import MASK
from deadletters.connectors.celery.queue_coverage import MAX_NAME_LENGTH, load_coverage
from deadletters.models import CeleryQueue, QueueProblem, SourceWorker
from queues.db import execute, fetch_value
from queues.logs import get_logger
from queues.store.controls import database_now

log = get_logger(__name__)

PROBE_INTERVAL = timedelta(seconds=30)
MAX_PROBES = 10
"""How many brokers of a source are probed within `PROBE_INTERVAL`. Each worker might name another broker."""
TIMEOUT_SECONDS = 3
"""The limit for each statement. The worker's next heartbeat waits for the response to this one."""
_MAX_COUNT = 10**12
_WORKER_PROBLEMS = (
    *(QueueProblem.REFUSED, QueueProblem.UNREACHABLE),
    *(QueueProblem.UNSUPPORTED, QueueProblem.UNKNOWN_QUEUE),
)

IS_PROBE_DUE_SQL = f"""(
    NOT is_stopped AND '{MEASURES_QUEUES}' = ANY (checks)
    AND deadletters_is_probe_due(source, brokers, '{PROBE_INTERVAL.seconds} s', {MAX_PROBES})
)"""
"""SQL for whether a row of `SourceWorker` should be appointed."""
_APPOINT_SQL = f"""
UPDATE deadletters_source_workers SET probed_at = statement_timestamp()
 WHERE source = %s AND worker_id = %s AND {IS_PROBE_DUE_SQL} RETURNING brokers
"""  # noqa: S608 - built from constants
_LOCK_KEY_SQL = "hashtext('deadletters.queue_probes'), hashtext(%s)"
"""The advisory lock of a source. It is taken before any row."""


class QueueRequest(TypedDict):
    """An item of `measure_queues` in the response to a heartbeat."""

    name: str
    is_consumed: bool


def exchange_samples(
    source: str, worker_id: UUID, samples: Mapping[str, object] | None, *, is_due: bool
) -> list[QueueRequest]:
    """Store the samples of a heartbeat, or else return the queues that its worker should measure now, if any.

    Call this after the heartbeat has been committed. A database error is only logged, because the heartbeat must
    succeed. A heartbeat with samples gets no appointment: if it were repeated, the old samples would pass for new ones.

    Args:
        source, worker_id: The sender of the heartbeat.
        samples: The field `queue_lengths`, whose values are not validated yet.
        is_due: The result of `IS_PROBE_DUE_SQL` when the heartbeat was saved.
    """
    try:
        if samples:
            _store_samples(source, worker_id, samples)
        elif is_due and (addresses := _appoint(source, worker_id)) is not None:
            return _request_samples(source, worker_id, addresses)
    except Error as error:
        log.warning("queues_not_measured", source=source, error=type(error).__name__)
    return []


def _appoint(source: str, worker_id: UUID) -> list[str] | None:
    """Take the lease for a worker's broker, and return the broker's addresses. Return None if another worker has it.

    The lease is committed by itself. If the next step keeps failing, not every heartbeat repeats it.
    """
    with statement_timeout(TIMEOUT_SECONDS):
        if not fetch_value(f"SELECT pg_try_advisory_xact_lock({_LOCK_KEY_SQL})", [source]):
            return None
        addresses: list[str] | None = fetch_value(_APPOINT_SQL, [source, worker_id])
        return addresses


def _request_samples(source: str, worker_id: UUID, addresses: list[str]) -> list[QueueRequest]:
    """Bring the source's rows up to date with its covered queues, and mark those that the worker measures."""
    with statement_timeout(TIMEOUT_SECONDS):
        execute(f"SELECT pg_advisory_xact_lock({_LOCK_KEY_SQL})", [source])
        now = database_now()
        coverage = load_coverage([source], now)[source]
        broker = coverage.identify_broker(addresses)
        requests = []
        for queue in coverage.queues:
            row = queue.row
            if _is_altered(row.name):
                row.problem = QueueProblem.INVALID
            elif row.broker == broker:
                row.probe_worker_id, row.probe_started_at = worker_id, now
                requests.append(QueueRequest(name=row.name, is_consumed=queue.workers > 0))
        rows = [queue.row for queue in coverage.queues]
        CeleryQueue.objects.filter(source=source).exclude(pk__in=[row.pk for row in rows if row.pk]).delete()
        _save(rows, ["covered_at", "probe_worker_id", "probe_started_at", "problem"])
    return requests


def _is_altered(name: str) -> bool:
    """Return True if a name was truncated, escaped or masked. The broker would report that name as an empty queue."""
    return len(name.encode()) > MAX_NAME_LENGTH or "\\" in name or MASK in name


def _store_samples(source: str, worker_id: UUID, samples: Mapping[str, object]) -> None:
    """Store the samples that the worker was asked for, once. Any others are ignored."""
    with statement_timeout(TIMEOUT_SECONDS):
        execute(f"SELECT pg_advisory_xact_lock({_LOCK_KEY_SQL})", [source])
        rows = list(CeleryQueue.objects.filter(source=source, probe_worker_id=worker_id))
        for row in rows:
            _apply_sample(row, samples.get(row.name))
            row.probe_worker_id = row.probe_started_at = None
        if rows:
            fields = ["problem", "length", "measured_at", "consumers", "waiting_since", "stuck_since", "history"]
            _save(rows, [*fields, "base_length", "probe_worker_id", "probe_started_at"])
            # The probe may have reached the broker only now, so the interval starts again.
            SourceWorker.objects.filter(source=source, worker_id=worker_id).update(probed_at=Now())


def _apply_sample(row: CeleryQueue, sample: object) -> None:
    fields = sample if isinstance(sample, dict) else {}
    length, consumers = fields.get("length"), fields.get("consumers")
    if fields.get("problem") in _WORKER_PROBLEMS:
        row.problem = fields["problem"]
    elif _is_count(length) and (consumers is None or _is_count(consumers)) and row.probe_started_at:
        row.add_sample(fields["length"], at=row.probe_started_at, consumers=consumers)
    else:
        row.problem = QueueProblem.INVALID


def _is_count(value: object) -> bool:
    return type(value) is int and 0 <= value <= _MAX_COUNT


def _save(rows: list[CeleryQueue], fields: list[str]) -> None:
    key = ["source", "broker", "name"]
    CeleryQueue.objects.bulk_create(rows, update_conflicts=True, unique_fields=key, update_fields=fields)
