"""Turn what a worker has observed into records in its spool."""

import threading
from base64 import b64encode
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from pathlib import Path

from celery import Celery
from kombu.entity import Queue
from kombu.message import Message

from deadletters.client.brokers import describe_broker
from deadletters.client.messages import (
    ARGUMENT_HEADERS,
    ORIGINAL_PROPERTY,
    ROUTING_HEADER,
    Recovery,
    find_queues,
    get_routing,
)
from deadletters.client.spool import Record, Spool
from deadletters.common import typed_json
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import FailureReason

UNKNOWN_QUEUE_WARNING = (
    "The task's queue is unknown. Recovery sends the task to every queue that its routing key matches, including "
    "those where it succeeded."
)

REPLACEMENT_WARNING = (
    "The recovered task replaced itself, and this is the error of its replacement. Recovery starts again with the "
    "original task, and repeats any work that was done."
)

_DELIVERY_PROPERTIES = ("application_headers", "body_encoding", "delivery_info", "delivery_tag")
"""kombu adds these to the properties of each message that it receives."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of both `connect()` and the Celery connector. An invalid one raises ValueError.

    Attributes:
        exclude: Names of tasks that are not captured. `*` matches any text.
        shutdown_seconds: How long a worker that is shutting down keeps trying to send its spool.
        broker_aliases: Other addresses of the app's broker, as a refused recovery reports them.
        max_spool_bytes: The size of the spool above which new failures are lost.
    """

    exclude: Sequence[str] = ()
    shutdown_seconds: float = 25
    broker_aliases: Sequence[str] = ()
    max_spool_bytes: int = 2**30

    def __post_init__(self) -> None:
        for name, values in (("exclude", self.exclude), ("broker_aliases", self.broker_aliases)):
            if not isinstance(values, list | tuple) or not all(isinstance(value, str) for value in values):
                raise ValueError(f"{name} must be a list of strings.")
        if not isinstance(self.shutdown_seconds, int | float) or not 0 <= self.shutdown_seconds <= 3600:
            raise ValueError("shutdown_seconds must be a number from 0 to 3600.")
        if not isinstance(self.max_spool_bytes, int) or self.max_spool_bytes < 1:
            raise ValueError("max_spool_bytes must be a positive whole number.")


class Capture:
    """Writes a worker's records, without using the network or a database.

    Attributes:
        build: The version of the application, or "" if that is unknown.
        doubtful_spools: Those of other sources, in which this worker may have left records.
        wakeup: Set when a recovery has an outcome, for which a run may be waiting.
    """

    def __init__(self, directory: Path, build: str, options: Options) -> None:
        self.spool = Spool(directory, options.max_spool_bytes)
        self.build = build
        self.options = options
        self.tasks_with_own_strategy: set[str] = set()
        self.doubtful_spools: Sequence[Spool] = ()
        self.wakeup = threading.Event()

    def is_excluded(self, task_name: str) -> bool:
        return any(fnmatchcase(task_name, pattern) for pattern in ("deadletters.*", *self.options.exclude))

    def add_failure(
        self,
        message: Message,
        failure: Failure,
        *,
        reason: FailureReason,
        task_name: str,
        task_id: str | None,
        app: Celery,
        queues: Sequence[Queue],
        time_limits: Sequence[float | None] | None = None,
        worker: str = "",
        attempts: int = 0,
        warnings: Sequence[str] = (),
        is_acknowledged: bool = False,
        is_rejected: bool = False,
    ) -> None:
        """Write a message that a worker received to the spool, without decoding it.

        `app` and `queues` are those of the worker. `time_limits` are the hard and soft limit for a recovery.
        Unless the message `is_acknowledged` already, the record reaches the disk before the broker can forget it.
        """
        body = message.body or b""
        if isinstance(body, str):  # The AMQP client decodes text.
            body = body.encode(message.content_encoding or "utf-8")
        headers = {name: value for name, value in message.headers.items() if name not in ARGUMENT_HEADERS}
        properties = {name: value for name, value in message.properties.items() if name not in _DELIVERY_PROPERTIES}
        properties |= {"content_type": message.content_type, "content_encoding": message.content_encoding}
        if attributes := message.delivery_info.get("sqs_message", {}).get("MessageAttributes"):
            properties.setdefault("message_attributes", attributes)

        broker, routing = describe_broker(app), get_routing(message)
        names = find_queues(message, queues, is_amqp=broker.startswith("amqp"))
        properties[ORIGINAL_PROPERTY] = {
            "broker": broker,
            "routing": headers.pop(ROUTING_HEADER, routing),
            # kombu has decompressed the body, unless that was the error.
            "compression": None if message.errors else headers.pop("compression", None),
            "time_limits": time_limits,
        }
        if len(names) != 1:
            properties |= {name: message.delivery_info.get(name) or "" for name in ("exchange", "routing_key")}
            warnings = [*warnings, UNKNOWN_QUEUE_WARNING]
        recovery = Recovery.from_headers(headers, task_id)
        if recovery and recovery.is_replacement:
            task_id, warnings = recovery.task_id, [*warnings, REPLACEMENT_WARNING]
        record = {
            "kind": "failure",
            "type": task_name,
            "id": task_id,
            "token": recovery and recovery.token,
            "destination": names[0] if names else properties["exchange"],
            **encode_body(bytes(body)),
            "headers": typed_json.encode(headers),
            "properties": typed_json.encode({name: value for name, value in properties.items() if value is not None}),
            "error": failure.text,
            **(failure.structure() or {}),
            "reason": int(reason),
            "is_rejected": is_rejected,
            "failed_at": datetime.now(UTC).isoformat(),
            "attempts": attempts,
            "build": self.build,
            "worker": worker,
            "warnings": list(warnings),
        }
        self.spool.add(record, sync=not is_acknowledged)
        if recovery:
            self.wakeup.set()

    def add_receipt(self, *, task_name: str, token: str) -> None:
        """Record that a recovered task has succeeded."""
        now = datetime.now(UTC).isoformat()
        self.spool.add({"kind": "receipt", "token": token, "type": task_name, "succeeded_at": now})
        self.wakeup.set()

    def add_success(self, task_id: str) -> None:
        """Record that a task has succeeded after a redelivery. Another delivery may have a letter."""
        self.spool.add({"kind": "success", "id": task_id})

    def find_warnings(self) -> Iterator[str]:
        """Describe the ways in which this process can miss failures."""
        if self.spool.is_temporary():
            yield (
                f"The spool {self.spool.directory} is temporary. Failures that wait there during an outage are lost "
                "if the host restarts or its container is replaced. Set DEADLETTERS_SPOOL_DIR (for a connector, the "
                "spool_dir option) to a directory that outlives the worker."
            )
        for other in filter(Spool.has_records, self.doubtful_spools):
            yield (
                f"Records that were written under another token are waiting in {other.directory}. If they belong to "
                f"this service, move its .json files to {self.spool.directory}."
            )
        if names := ", ".join(sorted(self.tasks_with_own_strategy)):
            yield f"These tasks have their own Strategy, so their failures may not be captured: {names}."


def encode_body(body: bytes) -> Record:
    """Return the field of a record that holds a body."""
    try:
        return {"body": body.decode()}
    except UnicodeDecodeError:
        return {"body_base64": b64encode(body).decode()}
