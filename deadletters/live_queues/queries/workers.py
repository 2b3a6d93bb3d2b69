"""Queries for worker processes and their heartbeats."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from django.db.models import Q

from queues.core.registry import registry
from queues.core.sources import INBOX, PERSPECTIVES
from queues.models import ServiceInstance
from queues.workers.targets import get_celery_queue

MAX_WORKERS = 200
MAX_PROCESSES = 1_000


def get_workers() -> Sequence[Any]:
    """Return the `ServiceInstance` of each worker: working ones first, then outdated ones, each by latest heartbeat.

    Each instance has the extra attributes `is_alive` and `is_outdated`. An outdated worker takes no work, so it does
    not count as alive.
    """
    instances: Any = ServiceInstance.objects.workers().annotate(
        is_alive=Q(pk__in=ServiceInstance.objects.working()), is_outdated=Q(pk__in=ServiceInstance.objects.outdated())
    )
    return list(instances.order_by("-is_alive", "-is_outdated", "-last_heartbeat_at", "instance_id")[:MAX_WORKERS])


def get_workers_with_activity() -> Sequence[Any]:
    """Return the result of `get_workers`, with the extra attribute `draining_processes`.

    These are the processes that are currently draining a queue, that is, claiming and handling messages: either the
    worker itself, or child processes from its pool.
    """
    live = ServiceInstance.objects.live()
    pools = defaultdict(list)
    # A child process of a pool has its own `ServiceInstance`, with its parent's ID in `metadata["worker"]`.
    draining: Any = live.filter(metadata__has_key="worker").exclude(metadata__draining=None)
    for process in draining.order_by("process_id")[:MAX_PROCESSES]:
        pools[process.metadata["worker"]].append(process)
    workers = get_workers()
    for worker in workers:
        # `running_since` is set if the worker's last heartbeat reported a running message.
        is_draining = worker.running_since or (worker.metadata or {}).get("draining")
        worker.draining_processes = [worker] if is_draining else pools[str(worker.pk)]
    return workers


def get_handled_lanes(workers: Sequence[Any]) -> dict[str, set[str]]:
    """Return the message types and perspectives that the live `workers` (from `get_workers`) handle, by source."""
    alive = [worker for worker in workers if worker.is_alive]
    return {
        INBOX: {name for worker in alive for name in worker.types},
        PERSPECTIVES: {name for worker in alive for name in worker.perspectives},
    }


def list_consumed_queues(workers: Sequence[Any]) -> set[str]:
    """Return the Celery queues that the live `workers` (from `get_workers`) consume.

    Outdated workers count too, because they still run the project's own Celery tasks.
    """
    reports = [worker.metadata for worker in workers if (worker.is_alive or worker.is_outdated) and worker.metadata]
    return {queue for report in reports for queue in report.get("consumed_queues", ())}


def list_handlers() -> list[str]:
    """Return the message types that have a handler in this process, or in a worker of the last day."""
    reports = ServiceInstance.objects.workers().values_list("metadata__types", flat=True).distinct()
    return sorted({*registry.types(), *(name for types in reports[:MAX_WORKERS] for name in types or ())})


def find_unserved(workers: Sequence[Any], source: str, lanes: Iterable[str]) -> dict[str, str]:
    """Return the `lanes` of `source` that none of the live `workers` (from `get_workers`) runs.

    Each lane maps to the reason: the name of its handler's `celery_queue` if no worker consumes that queue, or "" if no
    worker has a handler for it. Workers do not report destinations, so the result for the outbox is empty.
    """
    handled = get_handled_lanes(workers).get(source)
    if handled is None:
        return {}
    reports = [worker.metadata for worker in workers if worker.is_alive and worker.metadata]
    queue_by_type = {name: queue for report in reports for name, queue in report.get("dedicated_types", {}).items()}
    unserved = {}
    for lane in lanes:
        if lane not in handled:
            unserved[lane] = ""
        elif source == INBOX and lane in queue_by_type and not any(_runs_type(report, lane) for report in reports):
            unserved[lane] = queue_by_type[lane]
    return unserved


def _runs_type(metadata: Mapping[str, Any], message_type: str) -> bool:
    """Return True if the worker whose heartbeat has this `metadata` runs a type, according to its own build."""
    if message_type not in metadata.get("types", ()):
        return False
    if "celery_queues" not in metadata:  # A command, which runs every type of its sources.
        return INBOX in metadata.get("sources", ())
    queue = metadata.get("dedicated_types", {}).get(message_type) or get_celery_queue(INBOX)
    return queue in metadata["celery_queues"]
