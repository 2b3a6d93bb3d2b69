"""Queries for worker processes and their heartbeats."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import Q

from queues.db import fetch_all
from queues.models import ServiceInstance

MAX_WORKERS = 200
MAX_PROCESSES = 1_000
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
    """A worker or one of its processes. Only a Celery worker has a `name`, `celery_queues` and `pool`."""

    instance_id: UUID
    service: str
    host: str
    process_id: int
    started_at: datetime
    heartbeat_at: datetime
    is_alive: bool
    is_stopped: bool
    is_busy: bool
    name: str
    celery_queues: Sequence[str]
    generation: str
    draining: str
    running: RunningMessage | None
    types: Sequence[str]
    perspectives: Sequence[str]
    pool: Sequence["Worker"]
    """The pool processes that are draining."""

    @property
    def draining_processes(self) -> Sequence["Worker"]:
        return [self] if self.draining or self.running else self.pool


def get_workers() -> Sequence[Worker]:
    """Return the workers: live ones first, and then by their most recent heartbeat."""
    pools = defaultdict(list)
    draining = _get_instances().live().filter(metadata__has_key="worker").exclude(metadata__draining=None)
    for process in draining.order_by("process_id")[:MAX_PROCESSES]:
        pools[process.metadata["worker"]].append(_build_worker(process))
    instances = _get_instances().workers().order_by("-is_alive", "-last_heartbeat_at", "instance_id")[:MAX_WORKERS]
    return [_build_worker(instance, pools[str(instance.pk)]) for instance in instances]


def get_workers_by_id(ids: Iterable[UUID]) -> Mapping[UUID, Worker]:
    """Return the given processes by id, omitting those whose record has been cleaned up."""
    return {instance.pk: _build_worker(instance) for instance in _get_instances().filter(pk__in=set(ids))}


def get_unhandled_lanes(workers: Sequence[Worker], *, now: datetime) -> Sequence[str]:
    """Return the unpaused types and perspectives that have due messages but no live worker to handle them."""
    alive = [worker for worker in workers if worker.is_alive]
    types = {name for worker in alive for name in worker.types}
    perspectives = {name for worker in alive for name in worker.perspectives}
    due_types, due_perspectives = fetch_all(_DUE_LANES_SQL, {"now": now, "limit": SCAN_LIMIT})[0]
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


def _get_instances() -> Any:
    return ServiceInstance.objects.annotate(is_alive=Q(pk__in=ServiceInstance.objects.live()))


def _build_worker(instance: Any, pool: Sequence[Worker] = ()) -> Worker:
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
        is_stopped=metadata.get("is_stopped", False),
        is_busy=metadata.get("is_busy", False),
        name=metadata.get("name", ""),
        celery_queues=metadata.get("celery_queues", []),
        generation=metadata.get("generation") or "",
        draining=metadata.get("draining") or "",
        running=running,
        types=metadata.get("types", []),
        perspectives=list(metadata.get("perspectives", {})),
        pool=pool,
    )
