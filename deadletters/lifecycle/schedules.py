"""Store the steps of scheduled runs on their entries. `sql/arrival/schedules.sql` has the rules.

A failure that has a letter needs no call from Python, because storing the letter records it.
"""

import json
from collections.abc import Collection
from datetime import datetime

from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.common.scheduled_runs import RUN_HEADER, Run, RunEvent, clean_name
from deadletters.common.text import escape_controls
from deadletters.models import Schedule
from queues.db import execute
from queues.masking.text import mask_and_truncate

MAX_ERROR_LENGTH = 1_000


def create_run(schedule: Schedule, sent_at: datetime) -> Run:
    return Run(schedule.app, schedule.name, schedule.task, sent_at)


def build_headers(run: Run, task_id: str) -> dict[str, str]:
    """Return the headers with which the task `task_id` counts as `run`, as if beat had sent it."""
    return {RUN_HEADER: run.as_header(task_id), PERIODIC_HEADER: task_id}


def record(events: Collection[RunEvent]) -> None:
    """Store events in one query. Their order does not matter, and an event for an unknown entry is ignored."""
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
    if rows:
        execute("SELECT deadletters_record_runs(%s)", [json.dumps(rows)])
