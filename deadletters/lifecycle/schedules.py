"""Store the steps of scheduled runs on their entries. `sql/arrival/schedules.sql` has the rules.

A failure that has a letter needs no call from Python, because storing the letter records it.
"""

import json
from collections.abc import Collection
from datetime import datetime

from django.db import ProgrammingError

from deadletters.base.timeouts import statement_timeout
from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.common.scheduled_runs import RUN_HEADER, Run, RunEvent, RunHeader, clean_name
from deadletters.common.text import escape_controls
from deadletters.models import Schedule
from queues import schema
from queues.db import execute
from queues.masking.text import mask_and_truncate

MAX_ERROR_LENGTH = 1_000
TIMEOUT_SECONDS = 2


def create_run(schedule: Schedule, sent_at: datetime) -> Run:
    return Run(schedule.app, schedule.name, schedule.task, sent_at)


def build_headers(run: Run, task_id: str) -> dict[str, str]:
    """Return the headers with which the task `task_id` counts as `run`, as if beat had sent it."""
    return {RUN_HEADER: RunHeader(run, task_id).encode(), PERIODIC_HEADER: task_id}


def record(events: Collection[RunEvent]) -> None:
    """Store events in one query. Their order does not matter.

    Raises:
        ProgrammingError: A later release has migrated the database, so nothing was stored.
    """
    rows = [
        {
            **event.run.as_json(),
            "step": event.step,
            "at": event.at.isoformat(),
            "error": escape_controls(mask_and_truncate(event.error, MAX_ERROR_LENGTH)),
            "queue": clean_name(event.queue),
        }
        for event in events
    ]
    statement = f"SELECT deadletters_record_runs(%s) WHERE NOT {schema.build_newer_condition()}"
    if rows and not execute(statement, [json.dumps(rows)]):
        raise ProgrammingError("A later version of Deadletters has migrated the database.")


def record_quickly(events: Collection[RunEvent]) -> None:
    """Call `record` with a short timeout, for a thread that must also send heartbeats or renew leases."""
    with statement_timeout(TIMEOUT_SECONDS):
        record(events)
