"""Track the tasks in a worker's pool, so that each gets a letter if the whole worker dies.

Another worker finds the task in the journal. In case the disk is lost too, the dashboard gets a copy of each task that
runs for long. Both have one record ID, so they are one failure.
"""

import itertools
import json
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from uuid import uuid4

from celery import Celery, states
from celery.worker.request import Request
from kombu.entity import Queue
from kombu.message import Message

from deadletters.client.logs import log
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.messaging.messages import ORIGINAL_PROPERTY
from deadletters.client.storage import journal
from deadletters.client.storage.capture import Capture, get_body_bytes
from deadletters.client.storage.crashes import Crashes
from deadletters.client.storage.journal import Entry, Journal, Slot
from deadletters.client.storage.spool import Record, Spool, create_record_id
from deadletters.common.calls import describe_parameters
from deadletters.common.digests import compute_message_digest
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import (
    BROKER_HAS_TASK_WARNING,
    RESENT_WARNING,
    WORKER_DIED_WARNING,
    LetterWarning,
    WarningCode,
)

LONG_RUNNING_SECONDS = 3
WARNING_SECONDS = 3600
MIN_LOST_PROCESSES = 3
"""A task that Celery requeues after losing its pool process gets a letter from this crash on."""
DIRECTORY_NAME = "journal"
WORKER_DIED = Failure(message="The worker died while it was running the task.")
CRASH_LOOP = Failure(message="The task was removed from the broker, because its worker kept dying while it ran.")
CRASH_LOOP_WARNING = (
    "The task has reached max_worker_deaths, so the broker will not deliver it again. Crashes while it ran: %d. "
    "A neighbour, that is another task in the same worker, may have caused them. Recovery may kill a worker again."
)

_collecting = threading.Lock()


@dataclass(slots=True)
class Delivery:
    """A message that is in the pool.

    Attributes:
        values: The content of its journal entry.
        slot: None if the entry could not be written, or has been erased.
        is_reported: Whether the dashboard may have a copy.
        is_answered: Whether the dashboard has stored or refused that copy.
    """

    record_id: str
    request: Callable[[], Request | None]
    values: dict[str, Any]
    slot: Slot | None = None
    is_reported: bool = False
    is_answered: bool = False

    def read_progress(self) -> int:
        """Return the mark of a task that has no outcome."""
        return journal.SENT_ITSELF if journal.has_mark(self.slot, journal.SENT_ITSELF) else journal.STARTED


class Deliveries:
    """The deliveries of one worker. An unusable disk causes a warning, and never an exception.

    Attributes:
        worker: The facts about this worker that another one, perhaps with other code, needs for its letters.
        long_tasks: The names of the tasks whose latest run was long.
        last_loss: The monotonic time when this worker last found a lost task.
    """

    def __init__(self, capture: Capture, app: Celery, hostname: str) -> None:
        self.capture = capture
        self.app = app
        self.worker: dict[str, Any] = {
            "worker": hostname,
            "build": capture.build,
            "broker": describe_broker(app),
            "parameters": {str(name): describe_parameters(task.run) for name, task in app.tasks.items()},
        }
        self.crashes = Crashes(capture.spool.directory / DIRECTORY_NAME)
        self.journal: Journal | None = None
        self.active: dict[str, Delivery] = {}
        self.long_tasks: set[str] = set()
        self._warnings: dict[str, tuple[str, float]] = {}
        self.is_stopping = False
        self.last_loss = float("-inf")
        self._ids = itertools.count(uuid4().int)
        self._pid = os.getpid()

    def open_journal(self) -> None:
        """Create the journal, unless it exists. A cleaner of temporary files may have deleted it."""
        try:
            if not self.is_stopping and not (self.journal and Path(self.journal.path).exists()):
                self.journal = Journal(_prepare_directory(self.capture.spool), self.worker)
        except OSError as error:
            self._warn_about_write(error)

    def add(self, request: Request, values: dict[str, Any]) -> Delivery:
        """Journal a request. `values` is the result of its `describe`."""
        record_id = values["record_id"] = f"{time.time_ns()}-{next(self._ids):032x}"  # Faster than a new UUID.
        delivery = self.active[record_id] = Delivery(record_id, weakref.ref(request), values)
        try:
            delivery.slot = self.journal.write(values) if self.journal else None
        except OSError as error:
            self._warn_about_write(error)
        return delivery

    def end(self, delivery: Delivery, state: str, *, has_logged_problem: bool = False) -> None:
        """Erase a delivery here and on the dashboard. Its failure or receipt must be in the spool already."""
        if self.active.pop(delivery.record_id, None) is None:
            return
        task_name, task_id, _ = delivery.values["task"]
        self.long_tasks.discard(task_name)
        if delivery.is_reported:
            record = _describe_end(delivery.values, state, has_logged_problem=has_logged_problem)
            # If the record overtook the task's failure, and the machine were then lost, there would be no letter.
            failure_id = self.capture.failure_ids.get(task_id, "")
            if failure_id:
                record["after"] = failure_id
            # If the spool had no room for the failure, the dashboard's copy is all that is left of the task.
            is_failure_lost = failure_id is None and state == states.FAILURE
            if not is_failure_lost:
                self.capture.spool.add(record)
            if _has_run_long(delivery.request()):
                self.long_tasks.add(task_name)
        slot, delivery.slot = delivery.slot, None
        current_journal = self.journal
        if slot and current_journal and slot[0] == current_journal.path:
            try:
                current_journal.erase(slot)
            except OSError as error:
                self._warn_about_write(error)

    def begin_shutdown(self) -> None:
        """Stop counting crashes, and have all running tasks reported. This is safe in a signal handler."""
        self.is_stopping = True
        if self.journal and os.getpid() == self._pid:  # A fork inherits the handler.
            journal.mark(self.journal.worker_slot, journal.STOPPING)

    def close(self) -> None:
        """Delete the journal after the pool has stopped. The broker still has the messages that remain."""
        self.is_stopping = True
        for delivery in self.active.copy().values():
            self.end(delivery, states.RETRY)
        if self.journal:
            with suppress(OSError):
                Path(self.journal.path).unlink()

    def describe_running(self, *, early: bool = False) -> Iterator[Record]:
        """Yield a record for each task that is due to be copied to the dashboard, or with `early` is likely to be."""
        expected_long_tasks = self.long_tasks if early else set()
        for delivery in self.active.copy().values():
            request = delivery.request()
            task_name, _, _ = delivery.values["task"]
            if request is None:  # A pool silently drops its waiting requests when the broker's connection is lost.
                self.end(delivery, states.RETRY)
            elif (
                self.capture.options.report_running
                and not delivery.is_answered
                and request.time_start
                and (self.is_stopping or _has_run_long(request) or task_name in expected_long_tasks)
            ):
                delivery.is_reported = True  # First, because the task can end at any moment.
                if delivery.record_id in self.active:
                    entry = Entry(delivery.values, delivery.read_progress(), request.message.acknowledged)
                    yield self._describe(entry, self.worker, request.message.payload) | {"kind": "running"}

    def read_running(self, worker_id: str, *, early: bool = False) -> Iterator[tuple[str, bytes]]:
        """Yield the name and the content of each record of `describe_running`."""
        for record in self.describe_running(early=early):
            yield record["record_id"], json.dumps(record | {"worker_id": worker_id}).encode()

    def mark_answered(self, records: list[Record]) -> None:
        """Stop offering records of `describe_running`, because the dashboard has stored or refused them."""
        for record in records:
            if delivery := self.active.get(record["record_id"]):
                delivery.is_answered = True

    def count_lost_process(self, delivery: Delivery, payload: Any) -> None:
        """Count the crash of a pool process whose task Celery requeues, which it does without a limit."""
        task = delivery.values["task"]
        try:
            if self.is_stopping or not self.crashes.add(task, create_record_id()):
                return
            crashes = self.crashes.read(task)
            if len(crashes) < MIN_LOST_PROCESSES:
                return
            unreported_crashes = crashes if len(crashes) == MIN_LOST_PROCESSES else crashes[-1:]
            for record_id in unreported_crashes:
                entry = Entry(delivery.values | {"record_id": record_id}, delivery.read_progress())
                self.capture.spool.store(self._describe(entry, self.worker, payload))
        except OSError as error:
            self._warn_about_write(error)

    def store_crash_loop(self, values: dict[str, Any], crashes: list[str], payload: Any) -> bool:
        """Store a task that has reached the cap. Return True if it is on the disk, so that the broker may forget it."""
        # The ID is derived from the last crash's, so the record sorts after it and a redelivery repeats it.
        nanoseconds, _, suffix = crashes[-1].partition("-")
        values = values | {"record_id": f"{int(nanoseconds) + 1}-{suffix}", "deaths": len(crashes)}
        record = self._describe(Entry(values, is_acknowledged=True), self.worker, payload, SourceReason.CRASH_LOOP)
        try:
            self.capture.spool.store(record | {"failed_at": datetime.now(UTC).isoformat()})
        except OSError as error:
            self._warn("cap", f"A task ran despite max_worker_deaths, because it could not be stored ({error}).")
            return False
        return True

    def collect(self, spool: Spool) -> None:
        """Turn the journals that dead workers have left in a spool into records of that spool."""
        with _collecting, suppress(OSError):
            for path in list((spool.directory / DIRECTORY_NAME).glob(f"*{journal.SUFFIX}")):
                _prepare_directory(spool)
                try:
                    self._collect_journal(path, spool)
                except Exception as error:
                    self._warn("read", f"The tasks in the journal {path} could not be stored, and are kept ({error}).")

    def collect_others(self) -> None:
        """Do the same in the spools whose records this worker then takes over or warns about."""
        with suppress(OSError):
            for directory, _ in self.capture.find_spools():
                if directory != self.capture.spool.directory:
                    self.collect(Spool(directory, self.capture.spool.max_bytes))

    def _collect_journal(self, path: Path, spool: Spool) -> None:
        worker = Entry(self.worker | {"worker": "", "build": ""}, journal.STOPPING)  # In case its entry is damaged.
        crashes = Crashes(path.parent)
        with journal.read_abandoned(path) as entries:
            for entry in entries:
                if entry is None:
                    self._warn("damage", f"The journal {path} of a dead worker was damaged. A task may have no letter.")
                elif "worker" in entry.values:
                    worker = entry
                elif entry.progress in (journal.SUCCEEDED, journal.LOGGED_PROBLEM, journal.RETRIED):
                    for record in _describe_finished(entry):
                        spool.store(record)
                    crashes.reset(entry.values["task"])
                elif entry.progress in (journal.STARTED, journal.SENT_ITSELF) or entry.is_acknowledged:
                    spool.store(self._describe(entry, worker.values))
                    self.last_loss = time.monotonic()
                    if not entry.is_acknowledged and worker.progress != journal.STOPPING:
                        crashes.add(entry.values["task"], entry.values["record_id"])

    def _describe(
        self, entry: Entry, worker: dict[str, Any], payload: Any = None, reason: SourceReason = SourceReason.WORKER_DIED
    ) -> Record:
        """Return the failure of a task whose worker has died. The body is not decoded."""
        values = entry.values
        task_name, task_id, _ = values["task"]
        body, content_type, encoding, headers, properties, delivery_info = values["message"]
        message = SimpleNamespace(  # A new kombu message would decompress the body again.
            body=body,
            content_type=content_type,
            content_encoding=encoding,
            headers=headers,
            properties=properties,
            delivery_info={**delivery_info, "sqs_queue": None},  # The queue has been looked up already.
            errors=[],
        )
        warnings = [WORKER_DIED_WARNING]
        if "deaths" in values:
            warnings.append(LetterWarning(WarningCode.OTHER, CRASH_LOOP_WARNING % values["deaths"]))
        # A journal has no others.
        warnings += [LetterWarning(WarningCode.WORKFLOW, text) for text in values["warnings"]]
        if entry.progress == journal.SENT_ITSELF:
            warnings.append(RESENT_WARNING)
        if not entry.is_acknowledged:
            warnings.append(BROKER_HAS_TASK_WARNING)
        record = self.capture.describe_failure(
            cast("Message", message),
            CRASH_LOOP if reason is SourceReason.CRASH_LOOP else WORKER_DIED,
            reason=reason,
            task_name=task_name,
            task_id=task_id,
            app=self.app,
            queues=[Queue(name) for name in values["queues"]],
            payload=payload,
            time_limits=values["time_limits"],
            worker=worker["worker"],
            attempts=values["retries"] + 1,
            warnings=warnings,
        )
        record["properties"][ORIGINAL_PROPERTY]["broker"] = worker["broker"]
        text = body if isinstance(body, str) else bytes(body).decode(errors="replace")
        linked_parameters = [
            f"; {name}({parameters})"
            for name, parameters in worker["parameters"].items()
            if not name.startswith("celery.") and (name in text or (not name.isascii() and json.dumps(name) in text))
        ]
        return record | {
            "record_id": values["record_id"],
            "build": worker["build"],
            "parameters": worker["parameters"].get(task_name, "") + "".join(linked_parameters),
            "failed_at": _get_start(values),
        }

    def _warn_about_write(self, error: OSError) -> None:
        if not self.capture.spool.write_error:  # That warning has the same cause.
            problem = f"The journal in {self.capture.spool.directory} could not be written ({error.strerror or error})."
            self._warn("write", f"{problem} If the worker is killed, its tasks may get no letters.")

    def _warn(self, topic: str, text: str) -> None:
        _, expiry = self._warnings.get(topic, ("", float("-inf")))
        if expiry < time.monotonic():
            log.error(text)
        self._warnings[topic] = text, time.monotonic() + WARNING_SECONDS

    def list_warnings(self) -> list[str]:
        """Describe the recent problems."""
        return [text for text, expiry in self._warnings.copy().values() if expiry > time.monotonic()]


def _prepare_directory(spool: Spool) -> Path:
    """Return the directory for a spool's journals, which must be as private as the spool. Raises OSError."""
    spool.prepare_directory()
    Spool(spool.directory / DIRECTORY_NAME, 0).prepare_directory()
    return spool.directory / DIRECTORY_NAME


def _has_run_long(request: Request | None) -> bool:
    return bool(request and request.time_start and time.time() - request.time_start >= LONG_RUNNING_SECONDS)


def _get_start(values: dict[str, Any]) -> str:
    """Return when a delivery began. The time of a crash is unknown, and this one precedes any redelivery."""
    nanoseconds, _, _ = values["record_id"].partition("-")
    return datetime.fromtimestamp(int(nanoseconds) / 1e9, UTC).isoformat()


def _describe_end(values: dict[str, Any], state: str, *, has_logged_problem: bool) -> Record:
    _, task_id, _ = values["task"]
    record = {"kind": "ended", "running_id": values["record_id"], "id": task_id, "state": state}
    return record | {"has_logged_problem": has_logged_problem}


def describe_success(values: dict[str, Any], *, has_logged_problem: bool) -> Record:
    """Return the record of a task that has returned after a redelivery. Another delivery may have a letter."""
    task_name, task_id, token = values["task"]
    body, _, encoding, _, _, delivery_info = values["message"]
    queue = next(iter(values["queues"]), delivery_info.get("exchange"))
    return {
        "kind": "success",
        "id": task_id,
        "succeeded_at": datetime.now(UTC).isoformat(),
        # A recovery has a receipt, and says nothing about the original message.
        "digest": None if token else compute_message_digest(task_name, queue, get_body_bytes(body, encoding)),
        "has_logged_problem": has_logged_problem,
    }


def _describe_finished(entry: Entry) -> Iterator[Record]:
    """Yield the records of a task that finished just before its worker died."""
    values = entry.values
    has_succeeded = entry.progress != journal.RETRIED
    has_logged_problem = entry.progress == journal.LOGGED_PROBLEM
    task_name, _, token = values["task"]
    if has_succeeded and values["needs_receipt"]:
        yield {"kind": "receipt", "token": token, "type": task_name, "succeeded_at": _get_start(values)}
    if has_succeeded and values["follows_delivery"]:
        yield describe_success(values, has_logged_problem=has_logged_problem) | {"succeeded_at": _get_start(values)}
    state = states.SUCCESS if has_succeeded else states.RETRY
    yield _describe_end(values, state, has_logged_problem=has_logged_problem)
