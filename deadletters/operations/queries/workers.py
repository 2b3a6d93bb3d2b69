"""Queries for worker processes and their heartbeats."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import connection
from django.db.models import Q, QuerySet
from django.db.models.functions import Now

from queues.conf import conf
from queues.models import ServiceInstance

MAX_WORKERS = 200
MAX_NAMES = 500
SCAN_LIMIT = 5_000
"""Due messages examined per source when looking for unhandled lanes."""


@dataclass(frozen=True, kw_only=True)
class RunningMessage:
    """The message that a worker reported in its last heartbeat."""

    message_id: UUID
    type: str
    attempt: int
    started_at: datetime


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
    instances = _get_instances().order_by("-last_heartbeat_at", "instance_id")[:MAX_WORKERS]
    return [_build_worker(instance) for instance in instances]


def get_workers_by_id(ids: Iterable[UUID]) -> Mapping[UUID, Worker]:
    """Return the given workers by id, omitting those whose record has been cleaned up."""
    return {instance.pk: _build_worker(instance) for instance in _get_instances().filter(pk__in=set(ids))}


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


def _get_instances() -> QuerySet[Any]:
    timeout = timedelta(seconds=conf().instance_timeout_seconds)
    return ServiceInstance.objects.annotate(is_alive=Q(last_heartbeat_at__gt=Now() - timeout))


def _build_worker(instance: Any) -> Worker:
    """Read a row's metadata, which `queues.heartbeat` documents."""
    metadata, running = instance.metadata or {}, None
    if message := metadata.get("message"):
        running = RunningMessage(
            message_id=UUID(message["id"]),
            type=message["type"],
            attempt=message["attempt"],
            started_at=datetime.fromisoformat(message["started_at"]),
        )
    return Worker(
        instance_id=instance.pk,
        service=instance.service_name,
        host=instance.host_name,
        process_id=instance.process_id,
        started_at=instance.started_at,
        heartbeat_at=instance.last_heartbeat_at,
        is_alive=instance.is_alive,
        generation=metadata.get("generation") or "",
        draining=metadata.get("draining") or "",
        running=running,
        polled_at=datetime.fromisoformat(metadata["ticked_at"]) if "ticked_at" in metadata else None,
        types=metadata.get("types", []),
        perspectives=list(metadata.get("perspectives", {})),
    )
