"""Import failed tasks from the spool, and publish recovered tasks to Celery's broker."""

import json
import socket
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

from amqp.exceptions import ChannelError
from celery import Celery, current_app
from kombu.compression import compress
from kombu.entity import PERSISTENT_DELIVERY_MODE, Exchange, Queue
from kombu.message import Message

from deadletters.common import typed_json
from deadletters.common.failures.failure import Failure
from deadletters.common.publisher import Publisher
from deadletters.connectors.base import (
    TOKEN_HEADER,
    Batch,
    Connector,
    ConnectorError,
    ImportedMessage,
    Receipt,
    Redelivery,
)
from deadletters.connectors.celery.brokers import connect_for_recovery, describe_broker, get_broker_addresses
from deadletters.connectors.celery.messages import (
    ARGUMENT_HEADERS,
    ROUTING_HEADER,
    Recovery,
    find_queue,
    get_routing,
    list_bindings,
    restart_task,
)
from deadletters.connectors.celery.spool import Spool
from deadletters.connectors.rabbitmq_headers import remove_failure_headers
from queues.conf import conf
from queues.core.exceptions import DestinationMissing, Unpublishable
from queues.core.outcomes import FailureReason, Terminal
from queues.transports.kombu import borrow_publisher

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
_DROPPED_HEADERS = ("CC", "BCC", "x-deduplication-header", "redelivered")
_DROPPED_PROPERTIES = ("expiration", "DelaySeconds", "MessageDeduplicationId")
_ORIGINAL = "deadletters"
"""The key, among a letter's properties, of the facts about its message that are neither headers nor properties."""


class CeleryConnector(Connector):
    """Captures the failed tasks of every Celery worker that runs with these Django settings.

    Args:
        name: The key in the CONNECTORS setting.
        spool_dir: A local directory that outlives the worker. Defaults to `spool-NAME` in JOURNAL_DIR.
        exclude: Names of tasks that are not captured. `*` matches any text.
        shutdown_seconds: How long a worker that is shutting down keeps trying to import its spool.
        broker_aliases: Other addresses of the project's broker, as a refused recovery reports them.
    """

    label = "Celery"
    sends_receipts = True
    imports_exclusively = False  # Each host has its own spool.
    runs_in_consumers = True

    def __init__(
        self,
        name: str,
        *,
        spool_dir: str | Path | None = None,
        exclude: Sequence[str] = (),
        shutdown_seconds: float = 25,
        broker_aliases: Sequence[str] = (),
    ) -> None:
        super().__init__(name)
        for option, values in (("exclude", exclude), ("broker_aliases", broker_aliases)):
            if not isinstance(values, list | tuple) or not all(isinstance(value, str) for value in values):
                raise ValueError(f"{option} must be a list of strings.")
        if not isinstance(shutdown_seconds, int | float) or not 0 <= shutdown_seconds <= 3600:
            raise ValueError("shutdown_seconds must be a number from 0 to 3600.")
        self.exclude = ("deadletters.*", *exclude)
        self.spool = Spool(Path(spool_dir or conf().journal_dir / f"spool-{name}"))
        self.shutdown_seconds = shutdown_seconds
        self.broker_aliases = frozenset(broker_aliases)
        self.tasks_with_own_strategy: set[str] = set()

    def is_excluded(self, task_name: str) -> bool:
        return any(fnmatchcase(task_name, pattern) for pattern in self.exclude)

    def capture(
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
        """Write a message that a worker received to the spool, without decoding it or using the database.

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
        queue = find_queue(message, queues, is_amqp=broker.startswith("amqp"))
        properties[_ORIGINAL] = {
            "broker": broker,
            "routing": headers.pop(ROUTING_HEADER, routing),
            # kombu has decompressed the body, unless that was the error.
            "compression": None if message.errors else headers.pop("compression", None),
            "time_limits": time_limits,
        }
        if queue is None:
            properties |= {name: message.delivery_info.get(name) or "" for name in ("exchange", "routing_key")}
        record = {
            "body": bytes(body),
            "type": task_name,
            "identity": task_id,
            "destination": queue or properties["routing_key"] or properties["exchange"],
            "headers": headers,
            "properties": {name: value for name, value in properties.items() if value is not None},
            "error": failure.text,
            "error_structure": failure.structure(),
            "reason": int(reason),
            "is_rejected": is_rejected,
            "failed_at": datetime.now(UTC),
            "attempts": attempts,
            "build": conf().generation,
            "imported_from": worker,
            "warnings": [*warnings, *([] if queue else [UNKNOWN_QUEUE_WARNING])],
        }
        self.spool.add(json.dumps(typed_json.encode(record)).encode(), sync=not is_acknowledged)

    def confirm(self, *, task_name: str, token: str) -> None:
        """Write the receipt for a recovered task to the spool."""
        receipt = {"receipt": token, "type": task_name, "succeeded_at": datetime.now(UTC)}
        self.spool.add(json.dumps(typed_json.encode(receipt)).encode())

    def report_success(self, task_id: str) -> None:
        """Write to the spool that a task has succeeded after a redelivery. Another delivery may have a letter."""
        self.spool.add(json.dumps({"success": task_id}).encode())

    def find_warnings(self) -> Iterator[str]:
        """Describe the ways in which this process can miss failures."""
        host = socket.gethostname()
        if self.spool.is_temporary():
            yield (
                f"The spool {self.spool.directory} is temporary. Failures that wait there during a database outage are "
                "lost if the host restarts or its container is replaced. Set the spool_dir option to a volume."
            )
        if self.spool.dropped_count:
            yield f"A worker on {host} has lost failures, because it could neither write nor import its spool."
        if names := ", ".join(sorted(self.tasks_with_own_strategy)):
            yield f"These tasks have their own Strategy, so their failures may not be captured: {names}."

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:  # noqa: ARG002
        if warnings := list(self.find_warnings()):
            yield Batch(warnings=warnings)
        try:
            for batch in self.spool.read_batches():
                records = [_parse_record(name, content) for name, content in batch.items()]
                yield Batch(
                    messages=[record for record in records if isinstance(record, ImportedMessage)],
                    receipts=[record for record in records if isinstance(record, Receipt)],
                    successes=[record for record in records if isinstance(record, str)],
                    acknowledge=partial(self.spool.remove, batch),
                )
        except OSError as error:
            raise ConnectorError(
                f"The spool directory cannot be used. Check the spool_dir option. ({error})"
            ) from error

    def redeliver(self, message: Redelivery) -> None:
        addresses = get_broker_addresses(current_app)
        broker = message.properties.get(_ORIGINAL, {}).get("broker")  # Older letters do not name their broker.
        if broker and broker not in {*addresses, *self.broker_aliases}:
            raise Terminal(
                f"The task failed on the broker {broker}, but this project's Celery app uses {addresses[0]}. If that "
                "is the same broker, or has replaced it, add the first address to the connector's broker_aliases."
            )
        try:
            with borrow_publisher(("celery", *addresses), partial(connect_for_recovery, current_app)) as publisher:
                _publish(message, publisher)
        except DestinationMissing as error:
            raise Terminal(f'There is no queue "{message.destination}" on the broker.') from error
        except (ChannelError, Unpublishable) as error:
            raise Terminal(f"The broker refused the message: {error}") from error


def _publish(message: Redelivery, publisher: Publisher) -> None:
    """Send the original message. Every difference is listed in `docs/how-to/celery.md`."""
    properties = {name: value for name, value in message.properties.items() if name not in _DROPPED_PROPERTIES}
    original = properties.pop(_ORIGINAL, {})
    if not original:  # Older letters have only a few properties.
        properties.setdefault("delivery_mode", PERSISTENT_DELIVERY_MODE)
    if properties.get("user_id") != publisher.connection.userid:  # RabbitMQ refuses the name of another user.
        properties.pop("user_id", None)
    headers = {
        name: value for name, value in remove_failure_headers(message.headers).items() if name not in _DROPPED_HEADERS
    }
    if task_id := _get_task_id(message):
        # These headers also override the fields in the body of a protocol 1 message.
        headers = restart_task(headers, task_id=task_id, time_limits=original.get("time_limits"))
    headers[TOKEN_HEADER] = message.token
    body = message.body
    if compression := original.get("compression"):
        body, headers["compression"] = compress(body, compression)
    # The original exchange could also route a copy to queues where the task has succeeded.
    exchange, routing_key = properties.pop("exchange", ""), properties.pop("routing_key", message.destination)
    if not exchange and original.get("routing", {}).get("exchange"):
        headers[ROUTING_HEADER] = original["routing"]
    bindings = list_bindings(current_app.amqp.queues.values(), exchange) if exchange else []
    publisher.send(
        body,
        exchange=bindings[0][1].exchange if bindings else Exchange(exchange),
        routing_key=routing_key,
        headers=headers,
        properties=properties,
    )


def _get_task_id(message: Redelivery) -> str | None:
    # Protocol 1 has the ID in the body. A message without a task ID has the name of its spool file as its identity.
    if message.identity and message.identity.encode() in message.body:
        return message.identity
    return message.headers.get("id")


def _parse_record(name: str, content: bytes) -> ImportedMessage | Receipt | str:
    """Return the failure, receipt or successful task ID in a record. Its name makes a repeated import harmless."""
    try:
        record = typed_json.decode(json.loads(content))
        if "receipt" in record:
            return Receipt(token=record.pop("receipt"), **record)
        if "success" in record:
            return str(record["success"])
        failure = Failure.from_stored(record.pop("error"), record.pop("error_structure"))
        recovery = Recovery.from_headers(record["headers"], record["identity"])
        if recovery and recovery.is_replacement:
            record |= {"identity": recovery.task_id, "warnings": [*record["warnings"], REPLACEMENT_WARNING]}
        return ImportedMessage(
            **record | {"identity": record["identity"] or name},
            token=recovery and recovery.token,
            failure_id=name,
            failure=failure,
            variables=_read_arguments(record["body"]),
        )
    except (ValueError, TypeError, KeyError):
        return ImportedMessage(
            body=content,
            type="unknown",
            identity=name,
            destination=None,
            unrecoverable_reason="The worker's record of this task is incomplete.",
            failure=Failure(message="A file in the Celery spool is damaged."),
            reason=FailureReason.SERIALIZATION_ERROR,
        )


def _read_arguments(body: bytes) -> dict[str, Any]:
    """Return `args` and `kwargs` for subject rules. Only JSON is read, because other serializers can run code."""
    with suppress(ValueError, TypeError, AttributeError, RecursionError):
        match json.loads(body, object_hook=_unwrap_value):
            case [args, kwargs, _] | {"args": args, "kwargs": kwargs}:  # Protocol 2 or 1.
                return {"args": args, "kwargs": kwargs}
    return {}


def _unwrap_value(value: dict[str, Any]) -> Any:
    """Replace the objects with which kombu represents UUIDs, decimals and dates by their text."""
    match value:
        case {"__type__": "uuid", "__value__": {"hex": digits}}:
            return str(UUID(digits))
        case {"__type__": _, "__value__": inner}:
            return inner
    return value
