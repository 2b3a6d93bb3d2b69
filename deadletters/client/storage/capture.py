"""Turn the failures and recovery outcomes that a Celery worker observes into records, and add them to its spool.

`Capture` builds the records (see `docs/reference/protocol.md`), and `Options` holds the user's configuration.
"""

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
from deadletters.common.diagnostics.stored import Level
from deadletters.common.failures.failure import Failure, attribution
from deadletters.common.failures.reasons import CRASH_REASONS, SourceReason
from deadletters.common.failures.warnings import WORKFLOW_SENT_WARNING, LetterWarning, WarningCode
from deadletters.common.introspect import class_name, qualified_name
from deadletters.common.json_view import WORKER_LIMITS, build_view
from deadletters.common.scheduled_runs import EventBuffer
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
    "Records in %s are not sent, because they may belong to another service. "
    "Move the .json and .refused files that belong to this service to %s."
)
MAX_UNCERTAIN_SPOOLS = 10
MAX_FAILURE_IDS = 10_000

_DELIVERY_PROPERTIES = ("application_headers", "body_encoding", "delivery_info", "delivery_tag")
"""kombu adds these to the properties of each message that it receives."""
_MAX_SEARCHED_VALUES = 20_000
_MISSING_CODE = re.compile(r"(No module named|Can't get attribute|module '[\w.]+' has no attribute) '[\w.]{1,200}'")
"""Matches pickle's errors for a class that has been moved or deleted, such as "No module named 'shop.old'"."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of both `connect()` and the Celery connector. An invalid option raises ValueError.

    Attributes:
        exclude: The failures that are not captured. Each item is a task name, in which `*` matches any text, or an
            exception class or its dotted path.
        logged_errors: Whether a task that logs an error and then returns gets a letter. Maps task name patterns to
            "all" (any logged error), "exceptions" (only errors logged with an exception) or "none" (the default). The
            first matching pattern decides.
        diagnostics: What a letter keeps of the failed attempt: "off", "warnings" (those that the task has logged), or
            "full" (a longer log, and the variables of the task's frames).
        shutdown_seconds: How long a worker that is shutting down keeps trying to send its spool.
        broker_aliases: Other addresses of the app's broker. Copy an address from the error of a recovery that was
            refused because of its broker.
        max_spool_bytes: The size of the spool above which new failures are lost.
        warn_if_temporary: Whether to warn if the spool is temporary and the broker cannot keep copies of its failures.
        report_arguments: Whether to report the decoded arguments of a task that the dashboard cannot decode.
        report_running: Whether the dashboard gets a copy of long-running tasks, in case the worker's disk is lost.
        max_worker_deaths: After this many crashes, a task is removed from the broker instead of being run again. None
            means no limit.
        allow_pickle: Whether to publish a pickle that a remote dashboard sends. Unpickling can run any code.
    """

    exclude: Sequence[str | type[BaseException]] = ()
    logged_errors: Mapping[str, str] = field(default_factory=dict)
    diagnostics: str = Level.WARNINGS.value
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
        if self.diagnostics not in Level:
            raise ValueError(f"diagnostics must be one of {', '.join(Level)}.")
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
        """Return the failure reason for a task that logs an error and returns, or None if that is not a failure.

        The task's value in the `logged_errors` option decides: "all" gives `ERROR_LOGGED`, "exceptions" gives
        `EXCEPTION_LOGGED`, and "none" gives None.
        """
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
    """Builds a worker's records and writes them to its spool, without using the network or a database.

    Attributes:
        build: The version of the application, or "" if that is unknown.
        tasks_with_own_strategy: The names of tasks that override Celery's `Strategy`, and so may not be captured.
        unknown_pool: The name of the worker's pool class if the client does not support it, or "".
        find_spools: Lists the spools that may have records of this service, as (directory, is_own). `is_own` is False
            if the spool may belong to another service.
        source: The name of the worker's source, or "" if that is unknown. Failures are then not parked in the broker.
        address: The dashboard's URL, or the parts of its database's address.
        counter: Counts the worker's tasks for its heartbeats.
        run_events: The steps of scheduled tasks, or None if the worker has no access to the dashboard's database.
        uncertain_spools: Other spools with records that may belong to another service. They cause a warning, and their
            records are not sent.
        failure_ids: The record IDs of the latest failures, by task ID. An ID is None if the spool had no room. A task's
            "ended" record uses the ID to wait until the failure has been sent.
        wakeup: Wakes the thread that sends records. It is set when a recovered task has an outcome, because a recovery
            run on the dashboard may be waiting for that outcome.
    """

    def __init__(
        self,
        directory: Path,
        build: str,
        options: Options,
        find_spools: Callable[[], Iterable[tuple[Path, bool]]] = list,
        *,
        source: str = "",
        address: Iterable[str] = (),
    ) -> None:
        self.spool = Spool(directory, options.max_spool_bytes)
        self.build = build
        self.options = options
        self.tasks_with_own_strategy: set[str] = set()
        self.unknown_pool = ""
        self.find_spools = find_spools
        self.source, self.address = source, tuple(address)
        self.counter = TaskCounter()
        self.run_events: EventBuffer | None = None
        self.uncertain_spools: list[Path] = []
        self.failure_ids = OrderedDict[str | None, str | None]()
        self.started_at = time.time()
        self.wakeup = threading.Event()
        self._excluded_errors: frozenset[str] | None = None

    def is_excluded(self, task_name: str) -> bool:
        """Return True if a task's failures are not captured.

        The `exclude` option names such tasks, and Deadletters' own tasks are excluded too. The test task of the `check`
        command is always captured.
        """
        patterns = ("deadletters.*", *(value for value in self.options.exclude if isinstance(value, str)))
        return task_name != check_task.NAME and any(fnmatchcase(task_name, pattern) for pattern in patterns)

    def get_excluded_errors(self, recovery: Recovery | None) -> frozenset[str]:
        """Return the names of the exception classes that the `exclude` option ignores.

        For a task that is being recovered, the result is empty, because the task's letter needs an outcome.
        """
        if recovery:
            return frozenset()
        # This is computed lazily, because the worker imports the application after the options are set.
        if self._excluded_errors is None:
            self._excluded_errors = name_classes(self.options.exclude)
        return self._excluded_errors

    def add_failure(self, message: Message, failure: Failure, *, is_acknowledged: bool = False, **details: Any) -> None:
        """Write a failure to the spool. `details` are the keyword arguments of `describe_failure`.

        The record is flushed to the disk, so that it is safe before the broker deletes the message. The flush is
        skipped if the message `is_acknowledged` already.
        """
        record = self.describe_failure(message, failure, **details)
        self.failure_ids.pop(details["task_id"], None)  # A task that fails again moves to the end.
        self.failure_ids[details["task_id"]] = self.spool.add(record, sync=not is_acknowledged)
        if len(self.failure_ids) > MAX_FAILURE_IDS:
            self.failure_ids.popitem(last=False)
        if record["token"]:  # A recovered task has failed again.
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
        """Build the "failure" record for a message that a worker received. The body is never deserialized here.

        Args:
            app: The worker's Celery app.
            queues: The worker's queues, among which the message's queue is looked up.
            payload: The decoded body, if Celery has decoded it.
            time_limits: The hard and the soft time limit, in seconds, that a recovery should use.
            is_rejected: The worker has rejected the message, so its broker may dead-letter the message too.
            is_workflow_sent: Celery has already continued the task's workflow, so a recovery must not repeat the later
                steps.
        """
        body = get_body_bytes(message.body, message.content_encoding)
        headers = remove_reprs(message.headers, kept=self._select_reprs(message, payload))
        properties = {name: value for name, value in message.properties.items() if name not in _DELIVERY_PROPERTIES}
        properties |= {"content_type": message.content_type, "content_encoding": message.content_encoding}
        # On SQS, keep the message's attributes with its properties.
        if attributes := message.delivery_info.get("sqs_message", {}).get("MessageAttributes"):
            properties.setdefault("message_attributes", attributes)

        broker = describe_broker(app)
        routing = get_routing(message)
        queue_names = find_queues(message, queues, is_amqp=broker.startswith("amqp"))
        # Note how the task was sent, so that a recovery can send it in the same way.
        properties[ORIGINAL_PROPERTY] = {
            "broker": broker,
            # A recovery may take another route than the first delivery. `ROUTING_HEADER` then has the first routing.
            "routing": headers.pop(ROUTING_HEADER, routing),
            # kombu has decompressed the body. The "compression" header moves here, so that a recovery compresses it
            # again. If decompression has failed (`message.errors`), the body is still compressed and keeps its header.
            "compression": None if message.errors else headers.pop("compression", None),
            "time_limits": time_limits,
            # The queue to which the app's code routes this task now. It is left out for a crash, which may be reported
            # by a later release with different routes.
            "route": None if reason in CRASH_REASONS else list_routes(app).get(task_name),
        }
        if type(payload) is dict and type(payload.get("eta")) is str:  # Celery's message protocol 1.
            properties[ORIGINAL_PROPERTY]["eta"] = payload["eta"]
        # Without exactly one matching queue, the task's queue is unknown. A recovery then uses the original exchange.
        if len(queue_names) != 1:
            properties |= {name: message.delivery_info.get(name) or "" for name in ("exchange", "routing_key")}
            warnings = [*warnings, UNKNOWN_QUEUE_WARNING]
        # Add the warnings that the task's earlier attempts have passed on in its headers, without duplicates.
        warnings = list(dict.fromkeys([*warnings, *get_earlier_warnings(headers, task_id)]))
        recovery = Recovery.from_headers(headers, task_id)
        # If a recovered task has called `Task.replace()`, the replacement's failure belongs to the original letter.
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
            # A broadcast on Redis has no queue, so its destination is its exchange.
            "destination": queue_names[0] if queue_names else properties["exchange"],
            **encode_body(body),
            **self._describe_payload(payload, message.content_type),
            "parameters": _describe_parameters(app, task_name, payload),
            "headers": typed_json.encode(headers),
            "properties": typed_json.encode({name: value for name, value in properties.items() if value is not None}),
            "error": failure.text,
            **(failure.structure() or {}),
            "diagnostics": failure.diagnostics.as_json(),
            # "reason" is a broad category. It serves a dashboard that does not know the more exact "source_reason".
            "reason": int(reason.failure_reason),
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
        """Return the `argsrepr` and `kwargsrepr` headers that the record should keep, as a dict keyed by header name.

        A sender can override these headers to hide arguments from logs, and the dashboard then masks those arguments.

        - If the dashboard can decode the body, both headers are kept. The dashboard compares them with the arguments.
        - For any other body, the worker makes that comparison, and keeps only the headers that hide arguments.
        """
        if message.content_type in READABLE_TYPES:
            return ARGUMENT_HEADERS
        if self.options.report_arguments and type(payload) in (list, tuple):
            with suppress(Exception):  # A pickle can contain any object.
                return find_hiding_reprs(message.headers, payload[0], payload[1])
        return {}

    def _describe_payload(self, payload: Any, content_type: str | None) -> Record:
        """Return `{"decoded": ...}`, a JSON version of a body that only the worker can decode, such as a pickle.

        Return `{}` if the dashboard can decode the body itself, or if the arguments cannot or must not be reported.
        """
        if content_type in READABLE_TYPES or not self.options.report_arguments:
            return {}
        try:
            # In message protocol 1, Celery can add the headers and the reprs of the arguments to the body.
            if type(payload) is dict:
                payload = {key: value for key, value in payload.items() if key not in (*ARGUMENT_HEADERS, "headers")}
            if type(payload) in (dict, list, tuple):
                return {"decoded": build_view(payload, WORKER_LIMITS).value}
        except Exception as error:
            log.warning("The arguments of a failed task cannot be described (%s).", type(error).__name__)
        return {}

    def add_receipt(self, *, task_name: str, token: str, logged_warning: str = "") -> None:
        """Record that a recovered task has succeeded. `logged_warning` is a warning that the task logged, or ""."""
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
        """Move the records from this service's other spools into the current spool.

        A service gets a new spool when its settings change (see `directories`). A spool that may belong to another
        service is left alone. Any spool that still has old records afterwards is logged and added to
        `uncertain_spools`.
        """
        # A record is old if it was written before this worker started, or more than a minute ago. A newer record
        # probably belongs to another running worker, which is about to send it.
        cutoff = max(self.started_at, time.time() - 60)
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
        """Yield a warning for each problem that could make this worker miss or lose failures."""
        for directory in self.uncertain_spools:
            yield UNCERTAIN_SPOOL_WARNING % (directory, self.spool.directory)
        if self.unknown_pool:
            yield f"The pool {self.unknown_pool} is not supported, so failures may not be captured."
        if names := ", ".join(sorted(self.tasks_with_own_strategy)):
            yield f"These tasks have their own Strategy, so their failures may not be captured: {names}."


def _describe_parameters(app: Celery, task_name: str, payload: Any) -> str:
    """Return the parameter names of a task, and of the other tasks of its workflow, such as a chain.

    An example is "order_id; shop.login(user, password)". `common.calls` explains the format.
    """
    own_parameters = describe_parameters(app.tasks[task_name].run) if task_name in app.tasks else ""
    pending = [payload]
    linked_tasks: dict[str, Any] = {}
    # Search the payload for task signatures. Start at its end, where Celery puts the workflow. The loop is bounded,
    # because a pickle can contain itself.
    for _ in range(_MAX_SEARCHED_VALUES):
        if not pending:
            break
        value = pending.pop()
        # Only known classes are searched, because reading any other could run the application's code.
        if type(value) is dict or issubclass(type(value), Signature):
            name = dict.get(value, "task")
            # A dict with a "task" key is a step of the workflow. Skip the payload itself, which has that key in
            # protocol 1, and Celery's built-in tasks.
            if value is not payload and type(name) is str and name in app.tasks and not name.startswith("celery."):
                linked_tasks[name] = app.tasks[name]
            value = list(dict.values(value))
        if type(value) in (list, tuple) and len(pending) < _MAX_SEARCHED_VALUES:
            pending += value[:_MAX_SEARCHED_VALUES]
    return own_parameters + "".join(f"; {name}({describe_parameters(task.run)})" for name, task in linked_tasks.items())


def describe_decode_error(error: Exception) -> Failure:
    """Return the `Failure` for a message whose body cannot be decoded.

    Some serializers, such as YAML, quote the body in their errors, and the body may contain secrets. The error's text
    is therefore kept for a few safe errors, such as `JSONDecodeError`. Other errors are described by their class.
    """
    cause = error.args[0] if error.args and isinstance(error.args[0], Exception) else error  # kombu wraps it.
    if isinstance(cause, ContentDisallowed | SerializerNotInstalled | JSONDecodeError | zlib.error):
        return attribution(error)
    missing = _MISSING_CODE.match(safe_str(cause))
    summary = f"{qualified_name(type(error))}: The body cannot be decoded ({class_name(cause)})."
    return Failure(message=f"{summary} {missing[0]}" if missing else summary)


def get_body_bytes(body: Any, encoding: str | None) -> bytes:
    """Return a message's body as the bytes that were sent. The AMQP client may have decoded the body to a string."""
    return body.encode(encoding or "utf-8") if isinstance(body, str) else bytes(body or b"")


def encode_body(body: bytes) -> Record:
    """Return the record field for a message body: "body" if the bytes are UTF-8, and otherwise "body_base64"."""
    try:
        return {"body": body.decode()}
    except UnicodeDecodeError:
        return {"body_base64": b64encode(body).decode()}
