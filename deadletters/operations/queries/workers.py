"""Queries for worker processes and their heartbeats."""

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import connection
from django.db.models import BooleanField, Case, QuerySet, When
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from deadletters.filters import parse_uuid
from queues.conf import conf
from queues.core.payloads import measure_depth
from queues.core.text import truncate
from queues.models import ServiceInstance

MAX_WORKERS = 200
MAX_NAMES = 500
SCAN_LIMIT = 5_000
"""Due messages examined per source when looking for unhandled lanes."""

_MAX_LIST_LENGTH = 256 * 1024
"""Longer lists in a worker's metadata are ignored. In characters of JSON."""


@dataclass(frozen=True, kw_only=True)
class RunningMessage:
    """The message that a worker reported in its last heartbeat."""

    message_id: UUID | None
    type: str
    attempt: str
    started_at: datetime | None


@dataclass(frozen=True, kw_only=True)
class Worker:
    """A worker process. `is_alive` is True if its last heartbeat is within INSTANCE_TIMEOUT_SECONDS."""

    instance_id: UUID
    service: str
    host: str
    process_id: int
    started_at: datetime
    heartbeat_at: datetime
    is_alive: bool
    generation: str
    draining: str
    running: RunningMessage | None
    polled_at: datetime | None
    types: Sequence[str]
    perspectives: Sequence[str]


def get_workers() -> Sequence[Worker]:
    """Return the workers, most recent heartbeat first."""
    return [
        _build_worker(row)
        for row in _get_rows().order_by("-is_alive", "-last_heartbeat_at", "instance_id")[:MAX_WORKERS]
    ]


def get_workers_by_id(ids: Iterable[UUID]) -> Mapping[UUID, Worker]:
    """Return the given workers by id, omitting those whose record has been cleaned up."""
    return {row["instance_id"]: _build_worker(row) for row in _get_rows().filter(instance_id__in=set(ids))}


def get_unhandled_lanes(workers: Sequence[Worker], *, now: datetime) -> Sequence[str]:
    """Return the unpaused types and perspectives that have due messages but no live worker to handle them."""
    alive = [worker for worker in workers if worker.is_alive]
    types = {name for worker in alive for name in worker.types}
    perspectives = {name for worker in alive for name in worker.perspectives}
    with connection.cursor() as cursor:
        cursor.execute(_DUE_LANES_SQL, {"now": now, "limit": SCAN_LIMIT})
        due_types, due_perspectives = cursor.fetchone()
    return [*sorted(set(due_types) - types), *sorted(set(due_perspectives) - perspectives)][:MAX_NAMES]


_DUE_LANES_SQL = """
SELECT ARRAY(SELECT DISTINCT i.message_type
               FROM (SELECT message_type FROM wh_inbox
                      WHERE processed_at IS NULL AND cycle > 0 AND scheduled_for <= %(now)s
                      ORDER BY scheduled_for, position LIMIT %(limit)s) i
              WHERE NOT EXISTS (SELECT FROM queues_pauses p
                                 WHERE p.source = 'wh_inbox' AND (p.until IS NULL OR p.until > %(now)s)
                                   AND (p.kind = 'source' OR p.value = i.message_type))),
       ARRAY(SELECT DISTINCT e.perspective_name
               FROM (SELECT perspective_name FROM wh_perspective_events
                      WHERE processed_at IS NULL AND cycle > 0 AND scheduled_for <= %(now)s
                      ORDER BY scheduled_for, position LIMIT %(limit)s) e
              WHERE NOT EXISTS (SELECT FROM queues_pauses p
                                 WHERE p.source = 'wh_perspective_events' AND (p.until IS NULL OR p.until > %(now)s)
                                   AND (p.kind = 'source' OR p.value = e.perspective_name)))
"""


def _get_rows() -> QuerySet[Any, dict[str, Any]]:
    """Select metadata keys as text, because another program may store JSON nested too deeply for Python to parse."""
    timeout = timedelta(seconds=conf().instance_timeout_seconds)
    alive = Case(When(last_heartbeat_at__gt=Now() - timeout, then=True), default=False, output_field=BooleanField())
    rows: QuerySet[Any] = ServiceInstance.objects.all()
    values: QuerySet[Any, dict[str, Any]] = rows.annotate(
        is_alive=alive,
        generation=KT("metadata__generation"),
        draining=KT("metadata__draining"),
        polled_at=KT("metadata__ticked_at"),
        types=KT("metadata__types"),
        perspectives=KT("metadata__perspectives"),
        running_id=KT("metadata__message__id"),
        running_type=KT("metadata__message__type"),
        running_attempt=KT("metadata__message__attempt"),
        running_since=KT("metadata__message__started_at"),
    ).values(*_COLUMNS)
    return values


_COLUMNS = (
    *("instance_id", "service_name", "host_name", "process_id", "started_at", "last_heartbeat_at", "is_alive"),
    *("generation", "draining", "polled_at", "types", "perspectives"),
    *("running_id", "running_type", "running_attempt", "running_since"),
)


def _build_worker(row: Mapping[str, Any]) -> Worker:
    return Worker(
        instance_id=row["instance_id"],
        service=row["service_name"],
        host=row["host_name"],
        process_id=row["process_id"],
        started_at=row["started_at"],
        heartbeat_at=row["last_heartbeat_at"],
        is_alive=row["is_alive"],
        generation=row["generation"] or "",
        draining=row["draining"] or "",
        running=_build_running_message(row),
        polled_at=_parse_datetime(row["polled_at"]),
        types=_parse_names(row["types"]),
        perspectives=_parse_names(row["perspectives"]),
    )


def _build_running_message(row: Mapping[str, Any]) -> RunningMessage | None:
    if not row["running_type"]:
        return None
    return RunningMessage(
        message_id=parse_uuid(row["running_id"] or ""),
        type=row["running_type"],
        attempt=truncate(row["running_attempt"] or "", 20),
        started_at=_parse_datetime(row["running_since"]),
    )


def _parse_datetime(text: str | None) -> datetime | None:
    try:
        timestamp = datetime.fromisoformat(text) if text else None
        return timestamp if timestamp is None or timestamp.tzinfo else timestamp.replace(tzinfo=UTC)
    except ValueError:
        return None


def _parse_names(text: str | None) -> Sequence[str]:
    """Return the strings of a JSON array or the keys of a JSON object. Ignore any other value."""
    if not text or len(text) > _MAX_LIST_LENGTH or measure_depth(text) > 3:
        return ()
    try:
        value = json.loads(text)
    except ValueError:
        return ()
    return [name for name in value if isinstance(name, str)] if isinstance(value, list | dict) else ()
