"""Report workers and their processes in `wh_service_instances`, and read what other workers have reported.

There are two kinds of row, each with a class that describes its `metadata`:

- `ProcessMetadata`: a process that drains (runs queued messages). The function `beat` renews its row.
- `CeleryWorkerMetadata`: a Celery worker. `CeleryWorker.beat` renews its row from the worker's main process, also while
  the worker's pool is idle, busy or being replaced.

Here, `beat` means "save a heartbeat". It is unrelated to Celery beat. `save_heartbeat` adds these keys to both kinds:

- `generation`: the deployed build.
- `message`: a message that has been running for over a second (`id`, `type`, `attempt`, `started_at`), or null.
- `is_stopped`: whether the process is known to have exited.
- `is_outdated`: whether it has stood down, because a later release has migrated the database.

Other systems write rows too, so a reader must allow for missing keys, and for a `metadata` of NULL.
"""

import os
import threading
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from functools import cache
from typing import Any, NotRequired, TypedDict
from uuid import UUID, uuid7

from celery.concurrency import get_implementation, prefork
from celery.signals import worker_init, worker_shutdown
from celery.worker import state
from django.db import Error
from django.db.models import Q, QuerySet
from django.db.models.fields.json import KT
from django.db.models.functions import Now

from queues.conf import conf
from queues.core.registry import registry
from queues.logs import get_logger
from queues.models import ServiceInstance
from queues.store import workers
from queues.store.workers import Build, RunningMessage
from queues.workers import outdated, shared_state, targets
from queues.workers.connections import MAIN_PROCESS_FALLBACK_SECONDS, connect_for_short_queries

log = get_logger(__name__)

STOP_SECONDS = 5
"""How long a stopping Celery worker waits for its row to be marked as stopped."""


class HandlerMetadata(TypedDict, total=False):
    """The handlers and routes of a build. A Celery worker reports them only if it `drains`."""

    types: Sequence[str]  # The message types that have a handler.
    perspectives: dict[str, list[str]]  # The event types that each perspective applies.
    dedicated_types: dict[str, str]  # The `celery_queue` of each message type that has one.
    routes: list[str]  # The keys of the ROUTES setting.


class ProcessMetadata(HandlerMetadata):
    """The row of a pool process or of a `queues drain` command. Queries recognize it by the key `sources`."""

    sources: list[str]  # All the targets of its latest drain. See `targets`.
    draining: str | None  # The source that the process is working on.
    worker: NotRequired[str]  # Only for a pool process: the ID of its Celery worker.


class CeleryWorkerMetadata(HandlerMetadata):
    """The row of a Celery worker. Queries recognize it by the key `celery_queues`."""

    name: str  # The worker's node name.
    celery_queues: list[str]  # The queues of the CELERY_QUEUES setting and of the handlers that the worker consumes.
    consumed_queues: list[str]  # All the queues that the worker consumes.
    drains: bool  # The worker consumes the Celery queue of a target.
    is_busy: bool  # Every pool process has a task.
    has_broker: bool  # The worker is connected to the broker.


@cache
def get_instance_id() -> UUID:
    """Return the ID of this process. A forked child gets a new one."""
    return uuid7()


os.register_at_fork(after_in_child=get_instance_id.cache_clear)


class CeleryWorker(threading.Thread):
    """A thread in a Celery worker's main process that sends the worker's heartbeats.

    Attributes:
        current: The instance for this worker, or None outside a Celery worker. Pool processes use `shared_state`.
        controller: Celery's `WorkController`, which has the worker's pool and broker connection.
    """

    current: CeleryWorker | None = None

    def __init__(self, controller: Any) -> None:
        super().__init__(name="queues-heartbeat", daemon=True)
        self.id = uuid7()
        self.controller = controller
        self.stopping = threading.Event()

    def run(self) -> None:
        wait_seconds = 0.0  # The first heartbeat is sent at once.
        while not self.stopping.wait(wait_seconds):
            wait_seconds = conf().instance_timeout_seconds / 3  # One missed heartbeat must not cause a timeout.
            self.share_queues()  # `celery control add_consumer` may have changed them.
            if shared_state.current.is_waiting.value:
                continue
            try:
                with connect_for_short_queries(fallback_seconds=MAIN_PROCESS_FALLBACK_SECONDS):
                    self.beat()
            except Exception as error:
                log.warning("heartbeat_failed", error=str(error))
        if self.get_queues():  # A worker that consumes none of our Celery queues has no row.
            with suppress(Error), connect_for_short_queries():
                workers.mark_stopped(self.id)

    @property
    def has_pool_processes(self) -> bool:
        return issubclass(get_implementation(self.controller.pool_cls), prefork.TaskPool)

    @property
    def child_processes(self) -> int:
        """The maximum number of pool processes, or 0 if the pool runs its tasks in the main process."""
        return int(self.controller.max_concurrency or self.controller.concurrency) if self.has_pool_processes else 0

    @property
    def is_busy(self) -> bool:
        """True if every pool process has a task."""
        # With --autoscale, an idle pool can have no processes. It must not look busy, so also use its configured size.
        running_processes = self.controller.pool.num_processes
        configured_processes = self.controller.max_concurrency or self.controller.concurrency
        return bool(len(state.reserved_requests) >= max(running_processes, configured_processes))

    def get_queues(self) -> set[str]:
        """Return the Celery queues of the CELERY_QUEUES setting and of the handlers that this worker consumes."""
        return set(self.controller.app.amqp.queues.consume_from) & set(targets.list_celery_queues())

    def share_queues(self) -> None:
        """Tell the pool processes which Celery queues this worker consumes now."""
        shared_state.current.set_celery_queues(self.controller.app.amqp.queues.consume_from)

    def beat(self, *, is_outdated: bool = False) -> None:
        """Save a heartbeat for this Celery worker. A worker that consumes none of our Celery queues saves nothing.

        An outdated worker reports no queues, because it serves none. It does report its handlers, so that their
        messages wait for its replacement instead of counting as unhandled.
        """
        if not (queues := self.get_queues()):
            return
        if not is_outdated and outdated.stand_down_if_changed():
            return
        drains = bool(targets.list_targets(queues))
        handlers = _describe_handlers() if drains else HandlerMetadata()
        metadata: CeleryWorkerMetadata = {
            **handlers,
            "name": self.controller.hostname,
            "celery_queues": [] if is_outdated else sorted(queues),
            "consumed_queues": sorted(self.controller.app.amqp.queues.consume_from),
            "drains": drains and not is_outdated,
            "is_busy": self.is_busy,
            "has_broker": self.controller.consumer.connection is not None,
        }
        workers.save_heartbeat(self.id, metadata, is_outdated=is_outdated)


@worker_init.connect  # type: ignore[untyped-decorator]
def identify_celery_worker(sender: Any, **_: Any) -> None:
    worker = CeleryWorker.current = CeleryWorker(sender)
    shared_state.create(
        sender.app,
        worker_id=worker.id,
        celery_queues=targets.list_celery_queues(),
        has_pool_processes=worker.has_pool_processes,
        max_memory_kb=sender.max_memory_per_child,
    )
    worker.share_queues()


@worker_shutdown.connect  # type: ignore[untyped-decorator]
def stop_celery_heartbeats(**_: Any) -> None:
    worker = CeleryWorker.current
    CeleryWorker.current = None
    if worker:
        worker.stopping.set()
        if worker.is_alive():
            worker.join(STOP_SECONDS)


def beat(
    own_targets: Sequence[str] = (), *, draining: str | None = None, running: RunningMessage | None = None
) -> None:
    """Save a heartbeat for this process, with its handlers and its current work.

    Args:
        own_targets: All the targets that the current drain serves.
        draining: The table that the process is working on now, if any.
        running: A long-running message to report, if any.
    """
    metadata = ProcessMetadata(draining=draining, sources=list(own_targets))
    if worker_id := shared_state.current.worker_id:
        metadata["worker"] = str(worker_id)
    workers.save_heartbeat(get_instance_id(), {**_describe_handlers(), **metadata}, running)


def report_outdated() -> None:
    """Save a heartbeat for a `queues drain` command that has stood down. See `CeleryWorker.beat`."""
    metadata = {**_describe_handlers(), **ProcessMetadata(draining=None, sources=[])}
    workers.save_heartbeat(get_instance_id(), metadata, is_outdated=True)


def report_exit() -> None:
    """Mark this process as stopped. It would otherwise count as live until its last heartbeat had timed out."""
    with suppress(Error):
        workers.mark_stopped(get_instance_id())


def _describe_handlers() -> HandlerMetadata:
    return {
        "types": registry.types(),
        "perspectives": registry.describe_projections(),
        "dedicated_types": registry.dedicated_types(),
        "routes": list(conf().routes),
    }


def get_recent_instances() -> QuerySet[ServiceInstance]:
    """Return the workers and processes that are live, or that may only be restarting.

    Their last heartbeat is within UNHANDLED_GRACE_SECONDS or INSTANCE_TIMEOUT_SECONDS, whichever is longer.
    """
    window = timedelta(seconds=max(conf().unhandled_grace_seconds, conf().instance_timeout_seconds))
    return ServiceInstance.objects.filter(last_heartbeat_at__gt=Now() - window)


def get_handled_types(perspective: str | None = None) -> set[str]:
    """Return the message types that any recently seen worker can handle. See `get_recent_instances`.

    With `perspective`, return the event types that those workers apply to that perspective instead.
    """
    instances = get_recent_instances()
    if perspective:
        reports = instances.values_list("metadata__perspectives", flat=True).distinct()
        return {name for report in reports if report for name in report.get(perspective, ())}
    type_lists = instances.values_list("metadata__types", flat=True).distinct()
    return {name for types in type_lists if types for name in types}


def list_drainer_values(source: str, key: str) -> list[Any]:
    """Return the distinct values of a `metadata` key, among the live workers and processes that drain `source`."""
    celery_queue = targets.get_celery_queue(source)
    processes = Q(metadata__contains={"sources": [source]})
    celery_workers = Q(metadata__contains={"celery_queues": [celery_queue]})
    instances = ServiceInstance.objects.live().filter(processes | celery_workers, metadata__has_key=key)
    return list(instances.values_list(f"metadata__{key}", flat=True).distinct())


def get_live_builds() -> Sequence[Build]:
    """Return the deployed builds that live workers are running, each with its message types and perspectives.

    A worker counts if it runs messages, and has sent a heartbeat within INSTANCE_TIMEOUT_SECONDS. The builds are
    ordered by service and name.
    """
    since = Now() - timedelta(seconds=conf().instance_timeout_seconds)
    # Exclude only the rows that say so. A process's row has no key `drains`, and `metadata` can be NULL.
    is_idle = Q(metadata__contains={"drains": False}) | Q(metadata__contains={"is_outdated": True})
    drains = Q(metadata__isnull=True) | ~is_idle
    instances: Any = ServiceInstance.objects.filter(drains, last_heartbeat_at__gt=since)
    types: defaultdict[tuple[str, str | None], set[str]] = defaultdict(set)
    perspectives: defaultdict[tuple[str, str | None], set[str]] = defaultdict(set)
    for instance in instances.annotate(build=KT("metadata__generation")).order_by("service_name", "build"):
        types[instance.service_name, instance.build].update(instance.types)
        perspectives[instance.service_name, instance.build].update(instance.perspectives)
    return [
        Build(service=service, name=name, types=sorted(handled), perspectives=sorted(perspectives[service, name]))
        for (service, name), handled in types.items()
    ]


def delete_stale() -> None:
    """Delete old heartbeats. The row of a pool process is kept for an hour, and any other row for a day."""
    # Only the row of a pool process has the key "worker", which names its Celery worker.
    is_old_process = Q(metadata__has_key="worker", last_heartbeat_at__lt=Now() - timedelta(hours=1))
    ServiceInstance.objects.filter(is_old_process | Q(last_heartbeat_at__lt=Now() - timedelta(days=1))).delete()
