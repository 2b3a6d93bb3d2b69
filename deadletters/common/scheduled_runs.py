"""Say which beat entry a Celery task or a queued message belongs to, and what has happened to it.

A *run* is one send of an entry, with all its retries and recoveries. A task names its run in the header `RUN_HEADER`.
A queued message lists its runs in its metadata, and an imported letter in its origin, both under `RUNS_KEY`.
"""

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from enum import StrEnum
from hashlib import sha256
from typing import Any, NamedTuple, Self

from deadletters.common.text import escape_line

RUN_HEADER = "deadletters-schedule"
"""A JSON object with the fields of a `Run` and the task's `id`, so that a task which copies it is not counted."""
RUNS_KEY = "schedules"
ROWS_APP = ""
"""The `app` of django-celery-beat's rows, which belong to the database and not to one Celery app."""
CAPABILITY = "records_runs"
"""In a heartbeat, says that the worker records the steps of runs."""
MAX_NAME_LENGTH = 500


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
        match fields:
            case {"app": str(app), "name": str(name), "task": str(task), "sent_at": str(time), **others}:
                try:
                    sent_at = datetime.fromisoformat(time).astimezone(UTC)
                except ValueError, OverflowError:
                    return None
                message_type = clean_name(others.get("message_type", ""))
                return cls(clean_name(app), clean_name(name), clean_name(task), sent_at, message_type)
        return None

    def as_header(self, task_id: str) -> str:
        """Return the value of `RUN_HEADER` for the task with this ID."""
        return json.dumps({"id": task_id, **self.as_json()})


def read_header(headers: Mapping[str, Any]) -> tuple[Run, str] | None:
    """Return the run and the task ID in `RUN_HEADER`, or None if the header is missing or invalid."""
    header = headers.get(RUN_HEADER)
    if not isinstance(header, str):
        return None
    try:
        fields = json.loads(header)
    except ValueError, RecursionError:
        return None
    run = Run.from_json(fields)
    return (run, str(fields.get("id"))) if run else None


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
