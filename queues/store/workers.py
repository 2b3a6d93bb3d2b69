"""Read and write the heartbeats of worker processes, which have one row each in `wh_service_instances`.

All times come from the database clock.
"""

import json
import os
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple
from uuid import UUID

from deadletters.common.scheduled_runs import CAPABILITY
from queues.conf import conf
from queues.db import execute, fetch_value


class RunningMessage(NamedTuple):
    """A message whose handler has been running for `seconds`."""

    message_id: UUID
    message_type: str
    attempt: int
    seconds: float


# `||` merges JSON objects, so an update keeps the metadata keys that this heartbeat leaves out. The key "message"
# describes the running message. If no message is running, its parameter is NULL, and `NULL || ...` is NULL too.
_SAVE_HEARTBEAT = """
INSERT INTO wh_service_instances AS i (instance_id, service_name, host_name, process_id, metadata)
VALUES (%s, %s, %s, %s, %s::jsonb || jsonb_build_object(
    'message', %s::jsonb || jsonb_build_object('started_at', clock_timestamp() - %s * interval '1 second')))
ON CONFLICT (instance_id) DO UPDATE
   SET last_heartbeat_at = clock_timestamp(), metadata = coalesce(i.metadata, '{}') || excluded.metadata
"""


def save_heartbeat(
    instance_id: UUID, metadata: Mapping[str, Any], running: RunningMessage | None = None, *, is_outdated: bool = False
) -> None:
    """Create or update a process's row. `queues.workers.heartbeat` documents the metadata."""
    message = None
    seconds = 0.0
    if running:
        message = json.dumps({"id": str(running.message_id), "type": running.message_type, "attempt": running.attempt})
        seconds = running.seconds
    metadata = {**metadata, "generation": conf().generation, "is_stopped": False, CAPABILITY: True}
    metadata["is_outdated"] = is_outdated
    process = [instance_id, conf().service, socket.gethostname()[:200], os.getpid()]
    execute(_SAVE_HEARTBEAT, [*process, json.dumps(metadata), message, seconds])


class WorkerIdentity(NamedTuple):
    """The ID of a worker process, and the build that it runs. `generation` is "" if the build is unknown."""

    instance_id: UUID
    generation: str


def load_identity(instance_id: UUID) -> WorkerIdentity:
    """Return a worker process's ID together with the build from its last heartbeat. An unknown build is ""."""
    statement = "SELECT (SELECT metadata ->> 'generation' FROM wh_service_instances WHERE instance_id = %s)"
    return WorkerIdentity(instance_id, fetch_value(statement, [instance_id]) or "")


def mark_stopped(instance_id: UUID) -> None:
    """Record that a process or worker has exited, without renewing its heartbeat."""
    execute(
        "UPDATE wh_service_instances SET metadata = metadata || %s::jsonb WHERE instance_id = %s",
        [json.dumps({"draining": None, "message": None, "is_stopped": True}), instance_id],
    )


@dataclass(frozen=True, kw_only=True)
class Build:
    """The message types and perspectives that the live workers of one build of a service can handle.

    `name` identifies the build, and is None if the workers report none.
    """

    service: str
    name: str | None
    types: Sequence[str]
    perspectives: Sequence[str]
