"""The state that a Celery worker's main process shares with its pool processes.

Celery tells only the main process which queues the worker consumes, and when it shuts down. A pool process can be
spawned instead of forked, as on macOS, and then inherits no variables. In both cases it does get the configuration of
the Celery app, so the state travels there. Its memory has no name, so a killed worker leaves none of it behind.

A spawned process imports this module before Django is set up, so the module must not import models.
"""

from collections.abc import Callable, Collection, Mapping
from ctypes import c_bool, c_double
from dataclasses import dataclass, field
from typing import Any, SupportsIndex
from uuid import UUID

from billiard.context import get_spawning_popen
from billiard.sharedctypes import RawValue
from celery import Celery, current_app
from celery.signals import worker_process_init

_CONF_KEY = "_queues_worker_state"  # Celery's reports omit a key that starts with an underscore.


@dataclass(frozen=True, kw_only=True)
class WorkerState:
    """The state of one Celery worker. A change to a `ctypes` value reaches all of its processes."""

    worker_id: UUID | None = None
    """None outside a Celery worker."""
    max_memory_kb: int | None = None
    """The memory above which Celery replaces a pool process."""
    is_consuming: Mapping[str, c_bool] = field(default_factory=dict)
    """For each of our Celery queues, whether the worker consumes it."""
    is_waiting: c_bool = field(default_factory=c_bool)
    """True while the database is not ready for this worker. Any process may set it, and the main process clears it."""
    is_stopping: c_bool = field(default_factory=c_bool)
    sigterm_at: c_double = field(default_factory=c_double)
    """The `time.monotonic()` value at which the main process last started a warm shutdown because of SIGTERM."""
    looked_at: c_double = field(default_factory=c_double)
    """The `time.monotonic()` value at which a task last began to look for due messages."""

    def get_celery_queues(self) -> set[str]:
        return {name for name, is_consuming in self.is_consuming.items() if is_consuming.value}

    def set_celery_queues(self, consumed: Collection[str]) -> None:
        for name, is_consuming in self.is_consuming.items():
            is_consuming.value = name in consumed

    def __reduce_ex__(self, protocol: SupportsIndex) -> str | tuple[Any, ...]:
        # Only billiard can pass shared memory on. If the project pickles its app, that copy belongs to no worker.
        return super().__reduce_ex__(protocol) if get_spawning_popen() else (WorkerState, ())


current = WorkerState()


def create(
    app: Celery, *, worker_id: UUID, celery_queues: Collection[str], has_pool_processes: bool, max_memory_kb: int | None
) -> None:
    """Create the state of the worker that is starting in this process. `celery_queues` are those it might consume."""
    global current
    # Shared memory needs a writable temporary directory, which Celery itself needs only for a pool of processes.
    allocate: Callable[[type], Any] = RawValue if has_pool_processes else lambda value_type: value_type()
    current = app.conf[_CONF_KEY] = WorkerState(
        worker_id=worker_id,
        max_memory_kb=max_memory_kb if has_pool_processes else None,
        is_consuming={name: allocate(c_bool) for name in celery_queues},
        is_waiting=allocate(c_bool),
        is_stopping=allocate(c_bool),
        sigterm_at=allocate(c_double),
        looked_at=allocate(c_double),
    )


@worker_process_init.connect  # type: ignore[untyped-decorator]
def adopt_state_of_main_process(**_: Any) -> None:
    global current
    current = current_app.conf[_CONF_KEY]
