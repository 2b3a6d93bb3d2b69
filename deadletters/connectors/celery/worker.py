"""Hooks in a Celery worker.

Failures are captured in the main process, which has the message as it arrived and outlives a killed pool process.
The pool process contributes the traceback and the receipts. Only the importer thread uses the database.
"""

import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache
from typing import Any

import structlog
from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from celery import Celery, Task, signals
from celery.exceptions import Ignore, NotRegistered, SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from celery.utils.imports import symbol_by_name
from celery.worker import WorkController
from celery.worker.consumer import Consumer
from celery.worker.request import Request
from django.db import DEFAULT_DB_ALIAS, Error, connections
from kombu.message import Message

from deadletters.connectors.base import ConnectorError
from deadletters.connectors.celery.connector import CeleryConnector
from deadletters.connectors.celery.messages import get_own_token
from deadletters.connectors.importer import run_import
from deadletters.connectors.registry import get_connectors
from queues.core.failures.failure import Failure, attribution
from queues.core.outcomes import FailureReason
from queues.core.tokens import RecoveryToken

log = structlog.get_logger(__name__)

POLL_SECONDS = 0.5
IDLE_IMPORT_SECONDS = 30
"""How often an empty spool is imported, which shows on the Sources page that capture is working."""
RETRY_SECONDS = 5
SHUTDOWN_SECONDS = 5

CHORD_WARNING = (
    "This task belongs to a chord, which failed with it. Recovery runs the task again, but do not expect the chord's "
    "callback to run."
)
ERRBACK_WARNING = "Celery has already called this task's error callbacks. Recovery does not undo their effects."


def install(worker: WorkController) -> None:
    """Turn on capture in the main process of a worker that is starting, if a Celery connector is configured."""
    if connector := _find_connector():
        worker.consumer_cls = _extend(worker.consumer_cls, CapturingConsumer)
        importer = SpoolImporter(connector)
        signals.worker_ready.connect(importer.on_worker_ready, weak=False)
        signals.worker_shutdown.connect(importer.on_worker_shutdown, weak=False)


def connect_task_signals() -> None:
    """Report tracebacks and receipts from a process that runs tasks, if a Celery connector is configured."""
    if _find_connector():
        signals.task_failure.connect(_describe_failure)
        signals.task_success.connect(_confirm_success)


def _find_connector() -> CeleryConnector | None:
    return next((connector for connector in get_connectors().values() if isinstance(connector, CeleryConnector)), None)


@cache
def _extend(configured: str | type, ours: type) -> type:
    """Combine one of our classes with the class that the project has configured, so that both take effect."""
    base: type = symbol_by_name(configured)
    return base if issubclass(base, ours) else type(base.__name__, (ours, base), {})


def _describe_failure(einfo: ExceptionInfo, **_: Any) -> None:
    """Add the failure to the result that Celery sends to the main process, which drops causes and stack frames."""
    # The signal's own argument is a substitute if the exception cannot be pickled.
    if exception := sys.exception():
        einfo.deadletters_failure = attribution(exception)


def _confirm_success(sender: Task, **_: Any) -> None:
    token = RecoveryToken.parse(get_own_token(sender.request.headers or {}, sender.request.id))
    if token and (connector := _find_connector()):
        connector.confirm(str(token))


@contextmanager
def _log_errors() -> Iterator[None]:
    """An exception in the main process would stop the worker."""
    try:
        yield
    except Exception:
        log.exception("capture_failed")


def _find_queue(app: Celery, message: Message) -> str | None:
    """Return the queue that a message came from, or None if that is ambiguous. Brokers report only the routing."""
    exchange, routing_key = message.delivery_info.get("exchange"), message.delivery_info.get("routing_key")
    if routing_key and not exchange:
        return str(routing_key)
    queues = list(app.amqp.queues.consume_from.values())
    bound = [queue for queue in queues if queue.exchange is not None and queue.exchange.name == exchange]
    exact = [queue for queue in bound if queue.routing_key == routing_key]
    return next((str(matches[0].name) for matches in (exact, bound, queues) if len(matches) == 1), None)


class CapturingRequest(Request):  # type: ignore[misc]
    """Captures a task that has failed and whose message Celery will not deliver again.

    That depends on several settings and on Celery's version, so this class observes what Celery does with the message.
    """

    needs_capture = True

    def on_failure(self, exc_info: ExceptionInfo, *args: Any, **kwargs: Any) -> Any:
        exception = exc_info.exception
        if isinstance(exception, ExceptionWithTraceback):
            exception = exception.exc
        if isinstance(exception, Ignore):
            self.needs_capture = False
        elif failure := getattr(exc_info, "deadletters_failure", None):
            self.capture(exception, failure)  # Celery has already declared the failure, and acknowledges it next.
        try:
            return super().on_failure(exc_info, *args, **kwargs)
        finally:
            if self.acknowledged and self.needs_capture:
                # For these two, the traceback would show the pool's supervisor instead of the task.
                trace = "" if isinstance(exception, TimeLimitExceeded | WorkerLostError) else exc_info.traceback
                self.capture(exception, replace(attribution(exception), trace=trace))

    def on_timeout(self, soft: bool, timeout: float) -> None:
        """Capture a hard time limit in the gevent pool, which does not call `on_failure`."""
        try:
            super().on_timeout(soft, timeout)
        finally:
            if not soft and self.acknowledged:
                exception = TimeLimitExceeded(timeout)
                self.capture(exception, attribution(exception))

    def reject(self, requeue: bool = False) -> None:
        if requeue and not self.acknowledged:
            self.needs_capture = False
        elif self.time_start is None and (exception := sys.exception()):  # Such as an ETA that is out of range.
            self.capture(exception, attribution(exception))
        super().reject(requeue=requeue)

    def send_event(self, type: str, **fields: Any) -> None:  # noqa: A002 - Celery's name
        if type in ("task-retried", "task-revoked", "task-succeeded"):
            self.needs_capture = False
        super().send_event(type, **fields)

    def capture(self, exception: BaseException, failure: Failure) -> None:
        connector = _find_connector()
        if not self.needs_capture or connector is None:
            return
        self.needs_capture = False
        with _log_errors():
            payload = self.message.payload  # Celery decoded and cached this on arrival.
            canvas = payload if isinstance(payload, dict) else payload[2] or {}
            links = [canvas, *(link.get("options", {}) for link in canvas.get("chain") or ())]
            warnings = [CHORD_WARNING] if any(link.get("chord") for link in links) else []
            warnings += [ERRBACK_WARNING] if canvas.get("errbacks") else []
            was_interrupted = isinstance(exception, TimeLimitExceeded | SoftTimeLimitExceeded | WorkerLostError)
            retries = self.request_dict.get("retries")
            connector.capture(
                self.message,
                failure,
                reason=FailureReason.LEASE_EXPIRED if was_interrupted else FailureReason.MAX_ATTEMPTS_EXCEEDED,
                task_name=self.type,
                task_id=str(self.id),
                queue=_find_queue(self.app, self.message),
                worker=self.hostname,
                attempts=retries + 1 if isinstance(retries, int) else 1,
                warnings=warnings,
            )


class CapturingConsumer(Consumer):  # type: ignore[misc]
    """Captures the messages that never become a request, before Celery discards them."""

    def update_strategies(self) -> None:
        connector = _find_connector()
        for name, task in self.app.tasks.items():
            if connector and not connector.is_excluded(name):
                task.Request = _extend(task.Request, CapturingRequest)
        super().update_strategies()

    def on_unknown_task(self, body: Any, message: Message, exc: KeyError) -> None:
        decoded = None if "task" in message.headers else message.payload  # Celery has decoded and cached it.
        self.capture(message, NotRegistered(str(exc.args[0])), FailureReason.UNKNOWN, decoded)
        super().on_unknown_task(body, message, exc)

    def on_unknown_message(self, body: Any, message: Message) -> None:
        self.capture(message, ValueError("The message is not a Celery task."), FailureReason.SERIALIZATION_ERROR)
        super().on_unknown_message(body, message)

    def on_invalid_task(self, body: Any, message: Message, exc: Exception) -> None:
        self.capture(message, exc, FailureReason.SERIALIZATION_ERROR, body)
        super().on_invalid_task(body, message, exc)

    def on_decode_error(self, message: Message, exc: Exception) -> None:
        self.capture(message, exc, FailureReason.SERIALIZATION_ERROR)
        super().on_decode_error(message, exc)

    def capture(self, message: Message, exception: Exception, reason: FailureReason, body: Any = None) -> None:
        """Capture a message. `body` is the decoded body of a protocol 1 task, which contains its name and id."""
        with _log_errors():
            connector = _find_connector()
            fields = body if isinstance(body, dict) else message.headers
            task_name, task_id = str(fields.get("task") or "unknown"), fields.get("id")
            if connector and not connector.is_excluded(task_name):
                connector.capture(
                    message,
                    attribution(exception),
                    reason=reason,
                    task_name=task_name,
                    task_id=str(task_id) if task_id else None,
                    queue=_find_queue(self.app, message),
                    worker=self.hostname,
                )


class SpoolImporter(threading.Thread):
    """Moves the spool into the database, so that the worker never waits for the database."""

    def __init__(self, connector: CeleryConnector) -> None:
        super().__init__(name="deadletters-spool", daemon=True)
        self.connector = connector
        self.stopping = threading.Event()

    def on_worker_ready(self, **_: Any) -> None:
        self.start()

    def on_worker_shutdown(self, **_: Any) -> None:
        """Allow a last import. Anything that remains is imported when a worker next starts with this spool."""
        self.stopping.set()
        if self.is_alive():
            self.join(SHUTDOWN_SECONDS)

    def run(self) -> None:
        # This process forks the pool's processes, which must not inherit a connection pool.
        connection = connections[DEFAULT_DB_ALIAS]
        options = {name: value for name, value in connection.settings_dict["OPTIONS"].items() if name != "pool"}
        connection.settings_dict = {**connection.settings_dict, "OPTIONS": {"connect_timeout": 10, **options}}

        next_idle_import = 0.0
        while True:
            is_last_pass = self.stopping.is_set()
            pause = POLL_SECONDS
            if self.connector.spool.has_records() or time.monotonic() >= next_idle_import:
                try:
                    run_import(self.connector)
                    next_idle_import = time.monotonic() + IDLE_IMPORT_SECONDS
                except ConnectorError:  # `run_import` has logged it.
                    pause = RETRY_SECONDS
                with suppress(Error):
                    connection.close()
            if is_last_pass:
                return
            self.stopping.wait(pause)
