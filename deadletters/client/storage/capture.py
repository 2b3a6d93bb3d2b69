"""Turn what a worker has observed into records in its spool."""

import re
import threading
import time
import zlib
from base64 import b64encode
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from functools import cached_property
from json import JSONDecodeError
from pathlib import Path
from typing import Any

from celery import Celery
from celery.canvas import Signature
from kombu.entity import Queue
from kombu.exceptions import ContentDisallowed, SerializerNotInstalled
from kombu.message import Message

from deadletters.client import check_task, logged_errors
from deadletters.client.error_classes import is_error_class, name_classes
from deadletters.client.logs import log
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.messaging.messages import (
    ARGUMENT_HEADERS,
    CELERY_FORMAT,
    ORIGINAL_PROPERTY,
    READABLE_TYPES,
    ROUTING_HEADER,
    WORKFLOW_SENT_HEADER,
    Recovery,
    find_queues,
    get_earlier_warnings,
    get_routing,
    remove_reprs,
)
from deadletters.client.messaging.routes import list_routes
from deadletters.client.storage.counts import TaskCounter
from deadletters.client.storage.crashes import MAX_CRASHES
from deadletters.client.storage.spool import Record, Spool, scan_records_before
from deadletters.common import typed_json
from deadletters.common.argument_reprs import find_hiding_reprs
from deadletters.common.calls import describe_parameters
from deadletters.common.disks import is_temporary
from deadletters.common.failures.failure import Failure, attribution
from deadletters.common.failures.reasons import CRASH_REASONS, SourceReason
from deadletters.common.failures.warnings import WORKFLOW_SENT_WARNING, LetterWarning, WarningCode
from deadletters.common.introspect import class_name, qualified_name
from deadletters.common.json_view import WORKER_LIMITS, build_view
from deadletters.common.text import escape_controls, safe_str

UNKNOWN_QUEUE_WARNING = LetterWarning(
    WarningCode.ROUTE,
    "The task's queue is unknown. Recovery sends the task to every queue that its routing key matches, including "
    "those where it succeeded.",
)

REPLACEMENT_WARNING = LetterWarning(
    WarningCode.WORKFLOW,
    "The recovered task replaced itself, and this is the error of its replacement. Recovery starts again with the "
    "original task, and repeats any work that was done.",
)

UNCERTAIN_SPOOL_WARNING = (
    "Records in %s are not sent, because they may belong to another service, or come from a client older than 0.3.0. "
    "Move the .json and .refused files that belong to this service to %s."
)
MAX_UNCERTAIN_SPOOLS = 10
MAX_FAILURE_IDS = 10_000

_DELIVERY_PROPERTIES = ("application_headers", "body_encoding", "delivery_info", "delivery_tag")
"""kombu adds these to the properties of each message that it receives."""
_MAX_SEARCHED_VALUES = 20_000
_MISSING_CODE = re.compile(r"(No module named|Can't get attribute|module '[\w.]+' has no attribute) '[\w.]{1,200}'")
"""The errors of pickle for a class that has been moved or deleted."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of both `connect()` and the Celery connector. An invalid one raises ValueError.

    Attributes:
        exclude: Names of tasks that are not captured, in which `*` matches any text. Also exception classes, or their
            dotted paths, that make no letter.
        logged_errors: Which errors give a letter to a task that logs them and returns, by task pattern: "all",
            "exceptions", which are those with an exception, or by default "none". The first matching pattern decides.
        shutdown_seconds: How long a worker that is shutting down keeps trying to send its spool.
        broker_aliases: Other addresses of the app's broker, as a refused recovery reports them.
        max_spool_bytes: The size of the spool above which new failures are lost.
        warn_if_temporary: Whether to warn about a spool that a restart or a new container would delete.
        report_arguments: Whether to report the decoded arguments of a task that the dashboard cannot decode.
        report_running: Whether the dashboard gets a copy of long-running tasks, in case the journal is lost.
        max_worker_deaths: After this many crashes, a task is removed from the broker instead of being run again.
        allow_pickle: Whether to publish a pickle that a remote dashboard sends. Unpickling can run any code.
    """

    exclude: Sequence[str | type[BaseException]] = ()
    logged_errors: Mapping[str, str] = field(default_factory=dict)
    shutdown_seconds: float = 25
    broker_aliases: Sequence[str] = ()
    max_spool_bytes: int = 2**30
    warn_if_temporary: bool = True
    report_arguments: bool = True
    report_running: bool = True
    max_worker_deaths: int | None = None
    allow_pickle: bool = False

    def __post_init__(self) -> None:
        self._check_exclude()
        logged_errors.check(self.logged_errors)
        self._check_broker_aliases()
        if not isinstance(self.shutdown_seconds, int | float) or not 0 <= self.shutdown_seconds <= 3600:
            raise ValueError("shutdown_seconds must be a number from 0 to 3600.")
        if not isinstance(self.max_spool_bytes, int) or self.max_spool_bytes < 1:
            raise ValueError("max_spool_bytes must be a positive whole number.")
        for name in ("warn_if_temporary", "report_arguments", "report_running", "allow_pickle"):
            if type(getattr(self, name)) is not bool:
                raise ValueError(f"{name} must be true or false.")
        cap = self.max_worker_deaths
        if cap is not None and (type(cap) is not int or not 1 <= cap <= MAX_CRASHES):
            raise ValueError(f"max_worker_deaths must be a whole number from 1 to {MAX_CRASHES}.")

    def get_logged_reason(self, task_name: str) -> SourceReason | None:
        """Return which of a task's logged errors make a letter: all (ERROR_LOGGED), EXCEPTION_LOGGED or None."""
        names = {task_name, escape_controls(task_name)}  # The dashboard knows only the escaped name.
        for pattern, value in self.logged_errors.items():
            if any(fnmatchcase(name, pattern) for name in names):
                return logged_errors.REASONS[value]
        return None

    def _check_broker_aliases(self) -> None:
        aliases = self.broker_aliases
        if not isinstance(aliases, list | tuple) or not all(isinstance(alias, str) for alias in aliases):
            raise ValueError("broker_aliases must be a list of strings.")

    def _check_exclude(self) -> None:
        if not isinstance(self.exclude, list | tuple):
            raise ValueError("exclude must be a list of task names and exception classes.")  # noqa: TRY004
        for value in self.exclude:
            if not isinstance(value, str) and not is_error_class(value):
                raise ValueError(f"exclude takes task names and exception classes, not {value!r}.")


class Capture:
    """Writes a worker's records, without using the network or a database.

    Attributes:
        build: The version of the application, or "" if that is unknown.
        find_spools: Lists the spools that may have records of this service, as (directory, is_own).
        uncertain_spools: Spools whose records are reported but not sent, because their owner is unknown.
        failure_ids: The record IDs of the latest failures, by task ID. None if the spool had no room.
        wakeup: Set when a recovery has an outcome, for which a run may be waiting.
    """

    def __init__(
        self,
        directory: Path,
        build: str,
        options: Options,
        find_spools: Callable[[], Iterable[tuple[Path, bool]]] = list,
    ) -> None:
        self.spool = Spool(directory, options.max_spool_bytes)
        self.build = build
        self.options = options
        self.tasks_with_own_strategy: set[str] = set()
        self.unknown_pool = ""
        self.find_spools = find_spools
        self.counter = TaskCounter()
        self.uncertain_spools: list[Path] = []
        self.failure_ids = OrderedDict[str | None, str | None]()
        self.started_at = time.time()
        self.wakeup = threading.Event()

    def is_excluded(self, task_name: str) -> bool:
        patterns = ("deadletters.*", *(value for value in self.options.exclude if isinstance(value, str)))
        return task_name != check_task.NAME and any(fnmatchcase(task_name, pattern) for pattern in patterns)

    def get_excluded_errors(self, recovery: Recovery | None) -> frozenset[str]:
        """Name the exception classes that make no record. A recovery has none, because its letter needs an outcome."""
        return frozenset() if recovery else self._excluded_errors

    @cached_property
    def _excluded_errors(self) -> frozenset[str]:
        return name_classes(self.options.exclude)  # Only now has the worker imported the application.

    def add_failure(self, message: Message, failure: Failure, *, is_acknowledged: bool = False, **details: Any) -> None:
        """Write a failure to the spool. `details` are the arguments of `describe_failure`.

        Unless the message `is_acknowledged` already, the record reaches the disk before the broker can forget it.
        """
        record = self.describe_failure(message, failure, **details)
        self.failure_ids.pop(details["task_id"], None)  # A task that fails again moves to the end.
        self.failure_ids[details["task_id"]] = self.spool.add(record, sync=not is_acknowledged)
        if len(self.failure_ids) > MAX_FAILURE_IDS:
            self.failure_ids.popitem(last=False)
        if record["token"]:
            self.wakeup.set()

    def describe_failure(
        self,
        message: Message,
        failure: Failure,
        *,
        reason: SourceReason,
        task_name: str,
        task_id: str | None,
        app: Celery,
        queues: Sequence[Queue],
        payload: Any = None,
        time_limits: Sequence[float | None] | None = None,
        worker: str = "",
        attempts: int = 0,
        warnings: Sequence[LetterWarning] = (),
        is_rejected: bool = False,
        is_workflow_sent: bool = False,
    ) -> Record:
        """Return the record of a message that a worker received, without decoding it.

        `app` and `queues` are those of the worker. `time_limits` are the hard and soft limit for a recovery.
        `payload` is the decoded body, if Celery has decoded it.
        """
        body = get_body_bytes(message.body, message.content_encoding)
        headers = remove_reprs(message.headers, kept=self._select_reprs(message, payload))
        properties = {name: value for name, value in message.properties.items() if name not in _DELIVERY_PROPERTIES}
        properties |= {"content_type": message.content_type, "content_encoding": message.content_encoding}
        if attributes := message.delivery_info.get("sqs_message", {}).get("MessageAttributes"):
            properties.setdefault("message_attributes", attributes)

        broker = describe_broker(app)
        routing = get_routing(message)
        queue_names = find_queues(message, queues, is_amqp=broker.startswith("amqp"))
        properties[ORIGINAL_PROPERTY] = {
            "broker": broker,
            "routing": headers.pop(ROUTING_HEADER, routing),
            # kombu has decompressed the body, unless that was the error.
            "compression": None if message.errors else headers.pop("compression", None),
            "time_limits": time_limits,
            # A later release may be reporting the crash.
            "route": None if reason in CRASH_REASONS else list_routes(app).get(task_name),
        }
        if type(payload) is dict and type(payload.get("eta")) is str:  # Protocol 1.
            properties[ORIGINAL_PROPERTY]["eta"] = payload["eta"]
        if len(queue_names) != 1:
            properties |= {name: message.delivery_info.get(name) or "" for name in ("exchange", "routing_key")}
            warnings = [*warnings, UNKNOWN_QUEUE_WARNING]
        warnings = list(dict.fromkeys([*warnings, *get_earlier_warnings(headers, task_id)]))
        recovery = Recovery.from_headers(headers, task_id)
        if recovery and recovery.is_replacement:
            task_id = recovery.task_id
            warnings = [*warnings, REPLACEMENT_WARNING]
        if is_workflow_sent:
            headers[WORKFLOW_SENT_HEADER] = task_id
            warnings = [*warnings, WORKFLOW_SENT_WARNING]
        if reason is SourceReason.TASK_RAISED and attempts > 1:
            reason = SourceReason.FAILED_AFTER_RETRIES
        return {
            "kind": "failure",
            "message_format": CELERY_FORMAT,
            "type": task_name,
            "id": task_id,
            "token": recovery.token if recovery else None,
            "destination": queue_names[0] if queue_names else properties["exchange"],
            **encode_body(body),
            **self._describe_payload(payload, message.content_type),
            "parameters": _describe_parameters(app, task_name, payload),
            "headers": typed_json.encode(headers),
            "properties": typed_json.encode({name: value for name, value in properties.items() if value is not None}),
            "error": failure.text,
            **(failure.structure() or {}),
            "reason": int(reason.failure_reason),  # For a dashboard that does not know the source's reason.
            "source_reason": str(reason),
            "is_rejected": is_rejected,
            "failed_at": datetime.now(UTC).isoformat(),
            "attempts": attempts,
            "build": self.build,
            "worker": worker,
            "warnings": [warning.text for warning in warnings],
            "warning_codes": [str(warning.code) for warning in warnings],
        }

    def _select_reprs(self, message: Message, payload: Any) -> Record:
        """Return the reprs that may hide arguments. The dashboard decides that for a body which it can decode."""
        if message.content_type in READABLE_TYPES:
            return ARGUMENT_HEADERS
        if self.options.report_arguments and type(payload) in (list, tuple):
            with suppress(Exception):  # A pickle can contain any object.
                return find_hiding_reprs(message.headers, payload[0], payload[1])
        return {}

    def _describe_payload(self, payload: Any, content_type: str | None) -> Record:
        """Return the field of a record that shows a body which only the worker can decode, such as a pickle."""
        if content_type in READABLE_TYPES or not self.options.report_arguments:
            return {}
        try:
            if type(payload) is dict:  # Protocol 1. Celery can add the arguments as text, and the headers.
                payload = {key: value for key, value in payload.items() if key not in (*ARGUMENT_HEADERS, "headers")}
            if type(payload) in (dict, list, tuple):
                return {"decoded": build_view(payload, WORKER_LIMITS).value}
        except Exception as error:
            log.warning("The arguments of a failed task cannot be described (%s).", type(error).__name__)
        return {}

    def add_receipt(self, *, task_name: str, token: str, logged_warning: str = "") -> None:
        """Record that a recovered task has returned without an error."""
        now = datetime.now(UTC).isoformat()
        record = {"kind": "receipt", "token": token, "type": task_name, "succeeded_at": now}
        self.spool.add({**record, "logged_warning": logged_warning} if logged_warning else record)
        self.wakeup.set()

    def add_retry(self, *, task_name: str, token: str, due_at: datetime, error: str) -> None:
        """Record that a recovered task has published its retry."""
        self.spool.add(
            {"kind": "retry", "token": token, "type": task_name, "due_at": due_at.isoformat(), "error": error}
        )
        self.wakeup.set()

    def add_refusal(self, *, task_name: str, token: str, code: str, text: str, **fields: Any) -> None:
        """Record that a recovered task was discarded before it ran. `text` tells an operator what to do."""
        record = {"kind": "refusal", "token": token, "type": task_name, "code": code, "text": text, "build": self.build}
        self.spool.add(record | fields)
        self.wakeup.set()

    def adopt_records(self) -> None:
        """Take over the records that this service has left in other spools, and log those that may be another's."""
        cutoff = max(self.started_at, time.time() - 60)  # Newer records are about to be sent by their own worker.
        uncertain: list[Path] = []
        with suppress(OSError):  # The spool reports an unusable directory itself.
            for directory, is_own in sorted(self.find_spools()):
                if directory == self.spool.directory:
                    continue
                if is_own:
                    self.spool.take_over(directory, before=cutoff)
                if len(uncertain) < MAX_UNCERTAIN_SPOOLS and any(scan_records_before(directory, cutoff)):
                    uncertain.append(directory)
        for directory in set(uncertain).difference(self.uncertain_spools):
            log.warning(UNCERTAIN_SPOOL_WARNING, directory, self.spool.directory)
        self.uncertain_spools = uncertain

    def find_warnings(self) -> Iterator[str]:
        """Describe the ways in which this process can miss failures."""
        if self.options.warn_if_temporary and is_temporary(self.spool.directory):
            yield (
                f"The spool {self.spool.directory} is temporary. Failures that wait there during an outage are lost "
                "if the host restarts or its container is replaced. Set DEADLETTERS_SPOOL_DIR (for a connector, the "
                "spool_dir option) to a directory that outlives the worker. In a container, that needs a volume."
            )
        for directory in self.uncertain_spools:
            yield UNCERTAIN_SPOOL_WARNING % (directory, self.spool.directory)
        if self.unknown_pool:
            yield f"The pool {self.unknown_pool} is not supported, so failures may not be captured."
        if names := ", ".join(sorted(self.tasks_with_own_strategy)):
            yield f"These tasks have their own Strategy, so their failures may not be captured: {names}."


def _describe_parameters(app: Celery, task_name: str, payload: Any) -> str:
    """Name the positional arguments of a task, and of the signatures in its body. See `common.calls`."""
    own_parameters = describe_parameters(app.tasks[task_name].run) if task_name in app.tasks else ""
    pending = [payload]
    linked_tasks: dict[str, Any] = {}
    for _ in range(_MAX_SEARCHED_VALUES):  # From the end, where the workflow is. A pickle can contain itself.
        if not pending:
            break
        value = pending.pop()
        # Any other class could run the application's code.
        if type(value) is dict or issubclass(type(value), Signature):
            name = dict.get(value, "task")
            if value is not payload and type(name) is str and name in app.tasks and not name.startswith("celery."):
                linked_tasks[name] = app.tasks[name]
            value = list(dict.values(value))
        if type(value) in (list, tuple) and len(pending) < _MAX_SEARCHED_VALUES:
            pending += value[:_MAX_SEARCHED_VALUES]
    return own_parameters + "".join(f"; {name}({describe_parameters(task.run)})" for name, task in linked_tasks.items())


def describe_decode_error(error: Exception) -> Failure:
    """Name a serializer's error. Its message is kept only if it is known not to quote the body, as YAML's does."""
    cause = error.args[0] if error.args and isinstance(error.args[0], Exception) else error  # kombu wraps it.
    if isinstance(cause, ContentDisallowed | SerializerNotInstalled | JSONDecodeError | zlib.error):
        return attribution(error)
    missing = _MISSING_CODE.match(safe_str(cause))
    summary = f"{qualified_name(type(error))}: The body cannot be decoded ({class_name(cause)})."
    return Failure(message=f"{summary} {missing[0]}" if missing else summary)


def get_body_bytes(body: Any, encoding: str | None) -> bytes:
    """Return a message's body as it was sent. The AMQP client decodes text."""
    return body.encode(encoding or "utf-8") if isinstance(body, str) else bytes(body or b"")


def encode_body(body: bytes) -> Record:
    """Return the field of a record that holds a body."""
    try:
        return {"body": body.decode()}
    except UnicodeDecodeError:
        return {"body_base64": b64encode(body).decode()}
