"""Track the tasks in a worker's pool, so that each gets a letter if the whole worker crashes.

A crashed worker cannot report anything, so each task is recorded in advance, in up to two places:

1. The journal, a file inside the worker's spool directory (see `journal`). Another worker that uses the directory turns
   the entries of a crashed worker into failure records.
2. The dashboard, in case the disk is lost too. A task that runs for `LONG_RUNNING_SECONDS` is sent there as a "running"
   record. The dashboard makes it a letter if the worker's heartbeats stop before an "ended" record arrives.

Both copies have the same record ID, so the dashboard stores them as one failure.

The worker calls `Deliveries.add` when a task enters its pool, and `end` when the task has finished. In between,
`describe_running` builds the "running" records. After a crash, another worker calls `collect` to read the journal.

Throughout this module, `values` is the content of a task's journal entry, a dict with these keys:

- "record_id": The ID of both copies. It starts with the time when the task entered the pool.
- "task": (task name, task ID, recovery token or None).
- "message": (body, content type, encoding, headers, properties, delivery info).
- "queues": The names of the queues that the message may have come from.
- "retries", "time_limits" and "warnings": Further facts for the letter.
- "needs_receipt": The task is a recovery, so its success must be reported with a "receipt" record.
- "follows_delivery": The broker has delivered the task before, so the task may have a letter already.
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
"""How long a problem is still listed as a warning after it last occurred."""
MIN_LOST_PROCESSES = 3
"""If Celery requeues a task whenever its pool process crashes, the task gets a letter after this many crashes."""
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
    """A task message that the worker has handed to its pool, and that has not finished yet.

    Attributes:
        request: A weak reference to Celery's request.
        values: The content of the journal entry, as the module's docstring describes it.
        slot: The position of the journal entry. None if the entry could not be written, or has been erased.
        is_reported: Whether the dashboard may have a "running" record, its copy of the task in case of a crash.
        is_answered: Whether the dashboard has stored or refused the "running" record.
    """

    record_id: str
    request: Callable[[], Request | None]
    values: dict[str, Any]
    slot: Slot | None = None
    is_reported: bool = False
    is_answered: bool = False

    def read_progress(self) -> int:
        """Return the progress of this unfinished task, as a constant of `journal`.

        The result is `SENT_ITSELF` if the task has sent another task with its own name. Otherwise it is `STARTED`.
        For `SENT_ITSELF`, the letter warns that the other task may already be doing the work.
        """
        return journal.SENT_ITSELF if journal.has_mark(self.slot, journal.SENT_ITSELF) else journal.STARTED


class Deliveries:
    """Tracks the tasks in one worker's pool, and reports the tasks that crashed workers have left in their journals.

    An unusable disk causes a warning, and never an exception.

    Attributes:
        worker: The first entry of this worker's journal: its name, build, broker and task parameters. The worker that
            reads the journal after a crash may run another release, and so cannot use its own values.
        active: The unfinished deliveries, by record ID.
        long_tasks: The names of the tasks whose latest run was reported as running and lasted `LONG_RUNNING_SECONDS`.
        last_loss: The monotonic time when this worker last found an unfinished task of a crashed worker. That task may
            crash this worker too, so records are sent without delay for a while afterwards.
        capture: Builds failure records, and holds this worker's spool and options.
        is_stopping: The worker has begun to shut down.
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
        """Create the journal file if there is none yet, or if a cleaner of temporary files has deleted it."""
        try:
            if not self.is_stopping and not (self.journal and Path(self.journal.path).exists()):
                self.journal = Journal(_prepare_directory(self.capture.spool), self.worker)
        except OSError as error:
            self._warn_about_write(error)

    def add(self, request: Request, values: dict[str, Any]) -> Delivery:
        """Start tracking a request, and write it to the journal. `values` is the result of `request.describe()`."""
        record_id = values["record_id"] = f"{time.time_ns()}-{next(self._ids):032x}"  # Faster than a new UUID.
        delivery = self.active[record_id] = Delivery(record_id, weakref.ref(request), values)
        try:
            delivery.slot = self.journal.write(values) if self.journal else None
        except OSError as error:
            self._warn_about_write(error)
        return delivery

    def end(self, delivery: Delivery, state: str, *, has_logged_problem: bool = False) -> None:
        """Stop tracking a delivery, and erase its journal entry.

        The dashboard may have been told that the task is running. In that case, an "ended" record with the task's
        Celery `state` is added to the spool. The task's failure or receipt must be in the spool before this call.
        """
        if self.active.pop(delivery.record_id, None) is None:
            return
        task_name, task_id, _ = delivery.values["task"]
        # The name is added again below if this run was long.
        self.long_tasks.discard(task_name)
        if delivery.is_reported:
            record = _describe_end(delivery.values, state, has_logged_problem=has_logged_problem)
            # The ID of the task's failure record. "" if the task has not failed, and None if the spool had no room.
            failure_id = self.capture.failure_ids.get(task_id, "")
            if failure_id:
                # Send "ended" only after the failure, because "ended" cancels the dashboard's copy of the task. If it
                # arrived first and the machine were then lost, the task would get no letter.
                record["after"] = failure_id
            # If the failure record was lost, the dashboard's copy is all that is left of the task. Do not cancel it.
            is_failure_lost = failure_id is None and state == states.FAILURE
            if not is_failure_lost:
                self.capture.spool.add(record)
            if _has_run_long(delivery.request()):
                self.long_tasks.add(task_name)
        slot, delivery.slot = delivery.slot, None
        current_journal = self.journal
        # `slot[0]` is the path of the entry's journal. If `open_journal` has replaced that file since, there is
        # nothing to erase.
        if slot and current_journal and slot[0] == current_journal.path:
            try:
                current_journal.erase(slot)
            except OSError as error:
                self._warn_about_write(error)

    def begin_shutdown(self) -> None:
        """Note that the worker is shutting down. This is safe in a signal handler.

        From now on, all running tasks are reported to the dashboard. A kill during the shutdown does not count
        towards `max_worker_deaths`.
        """
        self.is_stopping = True
        if self.journal and os.getpid() == self._pid:  # A forked pool process inherits the signal handler.
            journal.mark(self.journal.worker_slot, journal.STOPPING)

    def close(self) -> None:
        """Delete the journal after the pool has stopped.

        The unfinished deliveries end with the state RETRY and get no letter, because the broker still has them.
        """
        self.is_stopping = True
        for delivery in self.active.copy().values():
            self.end(delivery, states.RETRY)
        if self.journal:
            with suppress(OSError):
                Path(self.journal.path).unlink()

    def describe_running(self, *, early: bool = False) -> Iterator[Record]:
        """Yield a "running" record for each task that the dashboard needs a copy of, in case this worker crashes.

        A started task is included in any of these cases:

        - The task has run for `LONG_RUNNING_SECONDS`.
        - The worker is shutting down.
        - `early` is True, and the previous task with the same name ran for `LONG_RUNNING_SECONDS`.

        Each call yields the record again, until the record is passed to `mark_answered`.
        """
        expected_long_tasks = self.long_tasks if early else set()
        for delivery in self.active.copy().values():
            request = delivery.request()
            task_name, _, _ = delivery.values["task"]
            # The weak reference is dead if the pool has dropped the request. A pool silently drops its waiting
            # requests when the connection to the broker is lost.
            if request is None:
                self.end(delivery, states.RETRY)
            elif (
                self.capture.options.report_running
                and not delivery.is_answered
                and request.time_start
                and (self.is_stopping or _has_run_long(request) or task_name in expected_long_tasks)
            ):
                # Set the flag before checking `active`, because the task can end at any moment. If it ends later, `end`
                # sees the flag and cancels the record. If it has ended already, the check skips the record.
                delivery.is_reported = True
                if delivery.record_id in self.active:
                    entry = Entry(delivery.values, delivery.read_progress(), request.message.acknowledged)
                    yield self._describe(entry, self.worker, request.message.payload) | {"kind": "running"}

    def read_running(self, worker_id: str, *, early: bool = False) -> Iterator[tuple[str, bytes]]:
        """Yield (record ID, JSON bytes) for each record of `describe_running`, with `worker_id` added."""
        for record in self.describe_running(early=early):
            yield record["record_id"], json.dumps(record | {"worker_id": worker_id}).encode()

    def mark_answered(self, records: list[Record]) -> None:
        """Stop sending these "running" records, because the dashboard has stored or refused them."""
        for record in records:
            if delivery := self.active.get(record["record_id"]):
                delivery.is_answered = True

    def count_lost_process(self, delivery: Delivery, payload: Any) -> None:
        """Count the crash of a pool process whose task Celery is going to requeue.

        Celery requeues such a task without a limit and never fails it, so the task would get no letter. Once the task
        has crashed `MIN_LOST_PROCESSES` times, this method therefore stores each of its crashes as a failure.
        """
        task = delivery.values["task"]
        try:
            if self.is_stopping or not self.crashes.add(task, create_record_id()):
                return
            crashes = self.crashes.read(task)
            if len(crashes) < MIN_LOST_PROCESSES:
                return
            # On reaching the minimum, catch up on the earlier crashes. After that, only the latest crash is new.
            unreported_crashes = crashes if len(crashes) == MIN_LOST_PROCESSES else crashes[-1:]
            for record_id in unreported_crashes:
                entry = Entry(delivery.values | {"record_id": record_id}, delivery.read_progress())
                self.capture.spool.store(self._describe(entry, self.worker, payload))
        except OSError as error:
            self._warn_about_write(error)

    def store_crash_loop(self, values: dict[str, Any], crashes: list[str], payload: Any) -> bool:
        """Store the failure of a task that has reached `max_worker_deaths`.

        `values` is the task's journal entry, and `crashes` are the record IDs of its crashes, oldest first. Return True
        if the failure is on the disk, so that the task can be removed from the broker.
        """
        # The record ID is that of the last crash plus one nanosecond. The record then sorts after that crash, and gets
        # the same ID if the broker delivers the task again.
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
        """Turn the journals that crashed workers have left in a spool's directory into records of that spool."""
        with _collecting, suppress(OSError):
            for path in list((spool.directory / DIRECTORY_NAME).glob(f"*{journal.SUFFIX}")):
                _prepare_directory(spool)
                try:
                    self._collect_journal(path, spool)
                except Exception as error:
                    self._warn("read", f"The tasks in the journal {path} could not be stored, and are kept ({error}).")

    def collect_others(self) -> None:
        """Call `collect` for each other spool that may belong to this service."""
        with suppress(OSError):
            for directory, _ in self.capture.find_spools():
                if directory != self.capture.spool.directory:
                    self.collect(Spool(directory, self.capture.spool.max_bytes))

    def _collect_journal(self, path: Path, spool: Spool) -> None:
        """Store records for the tasks in a crashed worker's journal, and delete it. Skip a live worker's journal."""
        # The journal's first entry describes its worker. This default is used if that entry is damaged.
        worker = Entry(self.worker | {"worker": "", "build": ""}, journal.STOPPING)
        crashes = Crashes(path.parent)
        with journal.read_abandoned(path) as entries:
            for entry in entries:
                if entry is None:
                    self._warn("damage", f"The journal {path} of a lost worker was damaged. A task may have no letter.")
                # Only the first entry, which describes the crashed worker, has this key.
                elif "worker" in entry.values:
                    worker = entry
                # The task had returned or been retried, but the worker crashed before erasing the entry.
                elif entry.progress in (journal.SUCCEEDED, journal.LOGGED_PROBLEM, journal.RETRIED):
                    for record in _describe_finished(entry):
                        spool.store(record)
                    crashes.reset(entry.values["task"])
                # A task needs a letter if it had started, or if its message had been acknowledged. The remaining
                # entries are skipped, because their tasks have not run and are still on the broker.
                elif entry.progress in (journal.STARTED, journal.SENT_ITSELF) or entry.is_acknowledged:
                    spool.store(self._describe(entry, worker.values))
                    self.last_loss = time.monotonic()
                    # Count the crash towards `max_worker_deaths` only if the broker will deliver the task again.
                    # A kill during a shutdown does not count.
                    if not entry.is_acknowledged and worker.progress != journal.STOPPING:
                        crashes.add(entry.values["task"], entry.values["record_id"])

    def _describe(
        self, entry: Entry, worker: dict[str, Any], payload: Any = None, reason: SourceReason = SourceReason.WORKER_DIED
    ) -> Record:
        """Build the failure record for a task whose worker crashed, from the task's journal entry.

        `worker` describes the worker that ran the task, like `self.worker`. `payload` is the deserialized body, if the
        caller has it. This method does not deserialize the body itself.
        """
        values = entry.values
        task_name, task_id, _ = values["task"]
        body, content_type, encoding, headers, properties, delivery_info = values["message"]
        message = SimpleNamespace(  # A new kombu message would decompress the body again.
            body=body,
            content_type=content_type,
            content_encoding=encoding,
            headers=headers,
            properties=properties,
            # Looking up an SQS queue by its URL needs a channel. `values["queues"]` has the result already.
            delivery_info={**delivery_info, "sqs_queue": None},
            errors=[],
        )
        warnings = [WORKER_DIED_WARNING]
        if "deaths" in values:  # The number of crashes, which `store_crash_loop` adds.
            warnings.append(LetterWarning(WarningCode.OTHER, CRASH_LOOP_WARNING % values["deaths"]))
        # A journal entry has only workflow warnings, and stores them without their code.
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
        # The letter must name the crashed worker's broker, which may differ from this worker's.
        record["properties"][ORIGINAL_PROPERTY]["broker"] = worker["broker"]
        text = body if isinstance(body, str) else bytes(body).decode(errors="replace")
        # Masking needs parameter names to recognise secrets, also for the other tasks of a workflow in the body (see
        # `common.calls`). Find those tasks by searching the text for their names, which JSON may have escaped.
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
        if not self.capture.spool.write_error:  # Otherwise the spool has already warned about the same disk.
            problem = f"The journal in {self.capture.spool.directory} could not be written ({error.strerror or error})."
            self._warn("write", f"{problem} If the worker is killed, its tasks may get no letters.")

    def _warn(self, topic: str, text: str) -> None:
        """Keep `text` as the warning about `topic`. Log it too, unless that topic already has a current warning."""
        _, expiry = self._warnings.get(topic, ("", float("-inf")))
        if expiry < time.monotonic():
            log.error(text)
        self._warnings[topic] = text, time.monotonic() + WARNING_SECONDS

    def list_warnings(self) -> list[str]:
        """Return the warnings about the problems of the last `WARNING_SECONDS`."""
        return [text for text, expiry in self._warnings.copy().values() if expiry > time.monotonic()]


def _prepare_directory(spool: Spool) -> Path:
    """Return the directory for a spool's journals, which must be as private as the spool. Raises OSError."""
    spool.prepare_directory()
    Spool(spool.directory / DIRECTORY_NAME, 0).prepare_directory()
    return spool.directory / DIRECTORY_NAME


def _has_run_long(request: Request | None) -> bool:
    return bool(request and request.time_start and time.time() - request.time_start >= LONG_RUNNING_SECONDS)


def _get_start(values: dict[str, Any]) -> str:
    """Return when a delivery began, in ISO 8601. The time is read from its record ID.

    The time of a crash is unknown, so records use this start time instead. It is always earlier than a redelivery of
    the same message.
    """
    nanoseconds, _, _ = values["record_id"].partition("-")
    return datetime.fromtimestamp(int(nanoseconds) / 1e9, UTC).isoformat()


def _describe_end(values: dict[str, Any], state: str, *, has_logged_problem: bool) -> Record:
    """Build the "ended" record, which cancels the "running" record of a task on the dashboard."""
    _, task_id, _ = values["task"]
    record = {"kind": "ended", "running_id": values["record_id"], "id": task_id, "state": state}
    return record | {"has_logged_problem": has_logged_problem}


def describe_success(values: dict[str, Any], *, has_logged_problem: bool) -> Record:
    """Build the "success" record of a task that has returned after the broker delivered it again.

    An earlier delivery of the task may have a letter, which the dashboard can then close.
    """
    task_name, task_id, token = values["task"]
    body, _, encoding, _, _, delivery_info = values["message"]
    queue = next(iter(values["queues"]), delivery_info.get("exchange"))
    return {
        "kind": "success",
        "id": task_id,
        "succeeded_at": datetime.now(UTC).isoformat(),
        # The digest identifies the original message. A recovery is another message, and reports its success with a
        # receipt.
        "digest": None if token else compute_message_digest(task_name, queue, get_body_bytes(body, encoding)),
        "has_logged_problem": has_logged_problem,
    }


def _describe_finished(entry: Entry) -> Iterator[Record]:
    """Yield the records for a task that succeeded or was retried just before its worker crashed."""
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
