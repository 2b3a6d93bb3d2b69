"""Imitate another worker's drainer, the loop that claims messages and sends heartbeats."""

from typing import Any
from uuid import UUID, uuid4

from queues.core.sources import Queue
from queues.models import ServiceInstance
from queues.store import claims
from queues.store.claims import ClaimedMessage, Lease


def claim_messages(queue: Queue, *, limit: int = 100, per_stream: int = 50) -> tuple[list[ClaimedMessage], Lease]:
    """Claim up to `limit` due messages under one new lease. Return the messages in queue order, and the lease.

    The messages come from every lane of the queue. A lane is the messages of one type, destination or perspective.
    """
    claims.admit_streams(queue)
    lease = Lease(queue, uuid4())
    rows: list[ClaimedMessage] = []
    for lane, kinds in claims.find_due_lanes(queue, claims.list_lanes(queue)).items():
        for kind in kinds:
            if len(rows) < limit:
                rows += lease.claim(lane, kind, instance_id=uuid4(), limit=limit - len(rows), per_stream=per_stream)
    return sorted(rows, key=lambda row: row.position), lease


def report_worker(service: str, **metadata: Any) -> UUID:
    """Create the row that a new worker's first heartbeat would store, and return the worker's instance ID."""
    instance_id = uuid4()
    ServiceInstance.objects.create(
        instance_id=instance_id, service_name=service, host_name="host", process_id=1, metadata=metadata
    )
    return instance_id
