"""Report this process in `wh_service_instances`, and read what other workers have reported.

The row's metadata is a JSON object:

- `generation`: the deployed build.
- `types`: the message types that the process handles.
- `perspectives`: the event types that it applies, by perspective.
- `draining`: the source that it is working on, or null.
- `message`: a message that has been running for over a second (`id`, `type`, `attempt`, `started_at`), or null.
- `ticked_at`: when it last polled for messages.
"""

import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from uuid import UUID

from django.db.models.functions import Now
from uuid_utils.compat import uuid7

from queues.conf import conf
from queues.core.registry import registry
from queues.models import ServiceInstance
from queues.store import workers
from queues.store.workers import Build, RunningMessage


@dataclass(frozen=True, kw_only=True)
class Instance:
    """The identity of a worker process."""

    id: UUID
    process_id: int


@cache
def get_instance() -> Instance:
    """Return the identity of this process. A forked child gets a new one."""
    return Instance(id=uuid7(), process_id=os.getpid())


os.register_at_fork(after_in_child=get_instance.cache_clear)


def beat(*, draining: str | None = None, running: RunningMessage | None = None) -> None:
    """Report that this process is alive, which handlers it has, and what it is doing."""
    instance = get_instance()
    workers.save_heartbeat(
        instance_id=instance.id,
        service=conf().service,
        host=socket.gethostname()[:200],
        process_id=instance.process_id,
        metadata={
            "generation": conf().generation,
            "types": registry.types(),
            "perspectives": {projection.perspective: projection.event_types for projection in registry.projections()},
            "draining": draining,
        },
        running=running,
    )


def get_handled_types(perspective: str | None = None) -> set[str]:
    """Return the message types, or a perspective's event types, of workers seen within UNHANDLED_GRACE_SECONDS."""
    window = timedelta(seconds=max(conf().unhandled_grace_seconds, conf().instance_timeout_seconds))
    instances = ServiceInstance.objects.filter(last_heartbeat_at__gt=Now() - window)
    if perspective:
        reports = instances.values_list("metadata__perspectives", flat=True).distinct()
        return {name for report in reports if report for name in report.get(perspective, ())}
    return {name for types in instances.values_list("metadata__types", flat=True).distinct() for name in types or ()}


def get_live_builds() -> Sequence[Build]:
    """Return the builds of workers seen within INSTANCE_TIMEOUT_SECONDS, ordered by service and name."""
    return workers.get_builds(conf().instance_timeout_seconds)


def delete_stale() -> None:
    """Delete the rows of processes that have not been seen for a day."""
    ServiceInstance.objects.filter(last_heartbeat_at__lt=Now() - timedelta(days=1)).delete()
