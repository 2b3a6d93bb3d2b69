"""Name the beat entry of a Celery task or a queued message, and describe the steps of its run.

A *run* is one send of an entry, with all its retries and recoveries. A task names its run in the header `RUN_HEADER`.
A queued message lists its runs in its metadata, and an imported letter in its origin, both under `RUNS_KEY`.
"""

import json
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from enum import StrEnum
from hashlib import sha256
from typing import Any, NamedTuple, Self

from deadletters.common.text import escape_line
from deadletters.common.tokens import TOKEN_HEADER

RUN_HEADER = "deadletters-schedule"
ROW_HEADER = "periodic_task_name"
SEND_TASK = "queues.send"
RUNS_KEY = "schedules"
ROWS_APP = ""
"""The `app` of django-celery-beat's rows, which belong to the database and not to one Celery app."""
CAPABILITY = "records_runs"
"""In a heartbeat, says that the worker records the steps of runs."""
MAX_NAME_LENGTH = 500
MAX_BUFFERED = 10_000


def clean_name(name: object) -> str:
    """Return a name that PostgreSQL can store and index. A name that has to change ends in a hash, to stay unique."""
    text = str(name)
    escaped = escape_line(text[:MAX_NAME_LENGTH])
    if escaped == text:
        return text
    suffix = f"… ({sha256(text.encode(errors='surrogatepass')).hexdigest()[:8]})"
    return escaped[: MAX_NAME_LENGTH - len(suffix)] + suffix


def get_app_name(app: Any) -> str:
    """Return the name under which the entries of a Celery app's `beat_schedule` are stored."""
    return clean_name(app.main or "__main__")


class Run(NamedTuple):
    """One send of a beat entry. Its names are results of `clean_name`.

    Attributes:
        app, name: The entry.
        task: The task that was sent. The run counts only if the entry has this task.
        sent_at: The time of the original send, on the sender's clock. It tells the runs of an entry apart.
        message_type: Set once `queues.send` has passed the run to a message. The entry must then have this type too.
    """

    app: str
    name: str
    task: str
    sent_at: datetime
    message_type: str = ""

    def as_json(self) -> dict[str, str]:
        return self._asdict() | {"sent_at": self.sent_at.astimezone(UTC).isoformat(timespec="microseconds")}

    @classmethod
    def from_json(cls, fields: object) -> Self | None:
        """Return the run that `as_json` has described, or None if `fields` is anything else."""
        if not isinstance(fields, dict) or not all(isinstance(fields.get(name), str) for name in cls._fields):
            return None
        try:
            sent_at = datetime.fromisoformat(fields["sent_at"]).astimezone(UTC)
        except ValueError, OverflowError:
            return None
        return cls(sent_at=sent_at, **{name: clean_name(fields[name]) for name in cls._fields if name != "sent_at"})


def read_runs(value: object) -> list[Run]:
    """Return the valid runs in a value of `RUNS_KEY`."""
    return [run for run in map(Run.from_json, value) if run] if isinstance(value, list) else []


class RunHeader(NamedTuple):
    """The contents of `RUN_HEADER`.

    Attributes:
        task_id: The task whose outcome is that of the run. Any other task has only copied the header, or leads to it.
        is_replaced: The task has called `Task.replace()`, so a task with another name has its ID now.
    """

    run: Run
    task_id: str
    is_replaced: bool = False

    def encode(self) -> str:
        return json.dumps({**self.run.as_json(), "id": self.task_id, "is_replaced": self.is_replaced})

    @classmethod
    def decode(cls, header: object) -> Self | None:
        """Return the result of `encode` as an object, or None if `header` is anything else."""
        if not isinstance(header, str):
            return None
        try:
            fields = json.loads(header)
        except ValueError, RecursionError:
            return None
        run = Run.from_json(fields)
        if run is None or not isinstance(fields.get("id"), str):
            return None
        return cls(run._replace(message_type=""), fields["id"], fields.get("is_replaced") is True)

    def get_run(self, task_name: str, task_id: object) -> Run | None:
        """Return the run if this header is meant for the given task, and otherwise None."""
        is_own = self.task_id == str(task_id) and (self.is_replaced or self.run.task == clean_name(task_name))
        return self.run if is_own else None


def read_header(headers: Mapping[str, Any], task_name: str, task_id: object) -> RunHeader | None:
    """Return the `RUN_HEADER` of a task that a worker has just received, or None if there is none.

    The admin action of django-celery-beat sends only the row's name. Such a run counts as sent now, unless the task
    has a parent from which it may have copied the name, or is the recovery of an earlier run.
    """
    if RUN_HEADER in headers:
        return RunHeader.decode(headers[RUN_HEADER])
    name = headers.get(ROW_HEADER)
    if not isinstance(name, str) or TOKEN_HEADER in headers:
        return None
    if any(headers.get(relative) not in (None, task_id) for relative in ("root_id", "parent_id")):
        return None
    return RunHeader(Run(ROWS_APP, clean_name(name), clean_name(task_name), datetime.now(UTC)), str(task_id))


class Step(StrEnum):
    """The things that can happen to a run. `deadletters_record_runs` describes their effect on the entry."""

    SENT = "sent"
    """Beat has published the task."""
    SENT_MANUALLY = "sent_manually"
    NOT_SENT = "not_sent"
    """Beat could not publish the task."""
    QUEUED = "queued"
    """The task `queues.send` has stored its message."""
    STARTED = "started"
    RETRYING = "retrying"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    ENDED = "ended"
    """The run is over without a success or a failure, for example because it was revoked."""


class RunEvent(NamedTuple):
    """A step of a run.

    Attributes:
        error: For a failure without a letter, the error. Not masked.
        queue: For a send, the Celery queue, if it is known.
    """

    run: Run
    step: Step
    at: datetime
    error: str = ""
    queue: str = ""


class EventBuffer:
    """Holds events until they can be stored. For each entry and step, it keeps only the newest run's first event.

    It has no lock, so that it is safe in a signal handler and across a fork. A race can only keep an older event.
    """

    def __init__(self) -> None:
        self.events: dict[tuple[str, ...], RunEvent] = {}

    def __bool__(self) -> bool:
        return bool(self.events)

    def add(self, event: RunEvent) -> None:
        run = event.run
        key = (run.app, run.name, run.task, run.message_type, event.step)
        if earlier := self.events.get(key):
            if earlier.run.sent_at < run.sent_at:
                self.events[key] = event
        elif len(self.events) < MAX_BUFFERED:
            self.events[key] = event

    def flush(self, store: Callable[[list[RunEvent]], object]) -> None:
        """Pass the events to `store`, and forget them unless it raises."""
        events = [event for key in self.events.copy() if (event := self.events.pop(key, None))]
        try:
            if events:
                store(events)
        except BaseException:
            for event in events:
                self.add(event)
            raise
