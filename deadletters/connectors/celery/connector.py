"""Import failed tasks from the spool, and publish recovered tasks to Celery's broker."""

import json
from collections.abc import Generator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

from amqp.exceptions import ChannelError
from celery import current_app
from kombu.connection import Connection
from kombu.message import Message
from kombu.messaging import Producer

from deadletters.connectors import typed_json
from deadletters.connectors.base import TOKEN_HEADER, Batch, Connector, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.celery.messages import RECOVERED_TASK_HEADER, get_own_token, restart_task
from deadletters.connectors.celery.spool import Spool
from deadletters.connectors.rabbitmq_headers import remove_failure_headers
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.failures.classifiers import is_unavailable
from queues.core.failures.failure import Failure
from queues.core.outcomes import FailureReason, Terminal
from queues.transports.kombu import TEMPORARY_REJECTIONS, disconnect, open_channel

_OWN_TASKS = ("deadletters.*", "queues.*")
_PROPERTIES = ("correlation_id", "reply_to", "priority")
_ARGUMENT_HEADERS = {"argsrepr": "(...)", "kwargsrepr": "{...}"}
"""Celery logs these headers. They repeat the arguments as truncated text, in which secrets cannot be masked reliably,
so they are not stored. Without a replacement, Celery would log arguments that the sender chose to hide."""


class CeleryConnector(Connector):
    """Captures the failed tasks of every Celery worker that runs with these Django settings.

    Args:
        name: The key in the CONNECTORS setting.
        spool_dir: A local directory that outlives the worker. Defaults to `spool-NAME` in JOURNAL_DIR.
        exclude: Names of tasks that are not captured. `*` matches any text.
    """

    label = "Celery"
    imports_exclusively = False  # Each host has its own spool.
    sends_receipts = True

    def __init__(self, name: str, *, spool_dir: str | Path | None = None, exclude: Sequence[str] = ()) -> None:
        super().__init__(name)
        if not isinstance(exclude, list | tuple) or not all(isinstance(pattern, str) for pattern in exclude):
            raise ValueError("exclude must be a list of task names or patterns.")
        self.exclude = (*_OWN_TASKS, *exclude)
        self.spool = Spool(Path(spool_dir or conf().journal_dir / f"spool-{name}"))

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
        queue: str | None,
        worker: str = "",
        attempts: int = 0,
        warnings: Sequence[str] = (),
    ) -> None:
        """Write a message that a worker received to the spool, without decoding it or using the database.

        If `queue` is None, recovery publishes with the original exchange and routing key.
        """
        body = message.body or b""
        if isinstance(body, str):  # The AMQP client decodes text.
            body = body.encode(message.content_encoding or "utf-8")
        headers = {name: value for name, value in message.headers.items() if name not in _ARGUMENT_HEADERS}
        if not message.errors:
            headers.pop("compression", None)  # kombu has already decompressed the body.
        properties = {name: message.properties.get(name) for name in _PROPERTIES}
        properties |= {"content_type": message.content_type, "content_encoding": message.content_encoding}
        if queue is None:
            properties |= {name: message.delivery_info.get(name) or "" for name in ("exchange", "routing_key")}
            warnings = [
                *warnings,
                "Its queue is unknown. Recovery sends it to every queue that its routing key matches.",
            ]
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
            "failed_at": datetime.now(UTC),
            "attempts": attempts,
            "build": conf().generation,
            "imported_from": worker,
            "warnings": warnings,
        }
        self.spool.add(json.dumps(typed_json.encode(record)).encode())

    def confirm(self, token: str) -> None:
        """Write the receipt for a recovered task that has succeeded to the spool."""
        self.spool.add(json.dumps({"receipt": token}).encode())

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:  # noqa: ARG002
        try:
            for batch in self.spool.read_batches():
                records = [_parse_record(name, content) for name, content in batch.items()]
                yield Batch(
                    messages=[record for record in records if isinstance(record, ImportedMessage)],
                    receipts=[record for record in records if isinstance(record, str)],
                    acknowledge=partial(self.spool.remove, batch),
                )
        except OSError as error:
            raise ConnectorError(
                f"The spool directory cannot be used. Check the spool_dir option. ({error})"
            ) from error

    def redeliver(self, message: Redelivery) -> None:
        timeout = conf().transport_timeout_seconds
        timeouts = ("read_timeout", "write_timeout", "socket_timeout", "socket_connect_timeout")  # AMQP, then Redis.
        # The app's own connection has its TLS settings, key prefix and priority steps.
        connection = current_app.connection_for_write(
            connect_timeout=timeout, transport_options={"confirm_publish": True, **dict.fromkeys(timeouts, timeout)}
        )
        try:
            _publish(connection, message, timeout)
            with suppress(*connection.connection_errors):
                connection.release()
        finally:
            disconnect(connection)


def _get_task_id(message: Redelivery) -> str | None:
    # Protocol 1 has the id in the body. A message without a task id has the name of its spool file as its identity.
    if message.identity and message.identity.encode() in message.body:
        return message.identity
    return message.headers.get("id")


def _publish(connection: Connection, message: Redelivery, timeout: float) -> None:
    returned: list[object] = []
    on_return = (lambda *reply: returned.append(reply)) if connection.transport.driver_type == "amqp" else None
    try:
        producer = Producer(open_channel(connection), auto_declare=False, on_return=on_return)
    except Exception as error:
        raise NotReady(f"Celery's broker cannot be reached: {error}") from error

    # These headers also override the fields in the body of a protocol 1 message.
    headers = restart_task(remove_failure_headers(message.headers))
    recovery = {TOKEN_HEADER: message.token, RECOVERED_TASK_HEADER: _get_task_id(message)}
    # The default exchange reaches only the queue in which the task failed.
    defaults = {"exchange": "", "routing_key": message.destination, "content_type": "application/data"}
    try:
        producer.publish(
            message.body,
            headers=headers | _ARGUMENT_HEADERS | recovery,
            delivery_mode="persistent",
            mandatory=True,
            timeout=timeout,
            **{**defaults, **message.properties},
        )
    except TEMPORARY_REJECTIONS as error:
        raise NotReady(f"Celery's broker is not accepting messages: {error!r}") from error
    except ChannelError:
        raise  # The broker rejected this particular message.
    except Exception as error:
        if is_unavailable(error) or isinstance(error, connection.connection_errors):
            raise PublishUnconfirmed(f"Celery's broker did not confirm the message: {error}") from error
        raise
    if returned:
        raise Terminal(f'There is no queue "{message.destination}" on the broker.')


def _parse_record(name: str, content: bytes) -> ImportedMessage | str:
    """Return the failure or the receipt's token in a spool record. Its name makes a repeated import harmless."""
    try:
        record = typed_json.decode(json.loads(content))
        if "receipt" in record:
            return str(record["receipt"])
        failure = Failure.from_stored(record.pop("error"), record.pop("error_structure"))
        return ImportedMessage(
            **record | {"identity": record["identity"] or name},
            token=get_own_token(record["headers"], record["identity"]),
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
