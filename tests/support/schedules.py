"""Define beat entries, and record the steps of their runs at chosen times."""

import json
from datetime import UTC
from functools import partial

from celery import Celery
from django_celery_beat.models import PeriodicTask

from deadletters.common.scheduled_runs import RUNS_KEY, RunEvent, Step
from deadletters.lifecycle.schedules import create_run, record
from deadletters.models import Schedule, TaskCount
from deadletters.monitoring.schedules import entries
from deadletters.monitoring.schedules.status import list_statuses
from queues.db import fetch_value
from queues.store.controls import database_now
from queues.workers.schedule import get_or_create_interval
from tests.support.queued import create_message

CARTS = "carts.ClearOld"
CAPTURE = {"celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}}


def sends(message_type=CARTS, schedule=3600, **item):
    """Return an item of `beat_schedule` that sends a message."""
    kwargs = {"message_type": message_type, "payload": {"days": 30}}
    return {"task": "queues.send", "schedule": schedule, "kwargs": kwargs, **item}


def start_beat(items, zone="UTC", *, uses_rows=False):
    """Report a `beat_schedule`, as beat does when it starts."""
    app = Celery(set_as_current=False)
    app.conf.update(beat_schedule=items, timezone=zone)
    entries.report(app, uses_rows=uses_rows)


def create_row(name="carts", **fields):
    """Add a row of django-celery-beat, which by default sends `CARTS` each hour."""
    defaults = {"task": "queues.send", "kwargs": json.dumps(sends()["kwargs"])}
    if not fields.keys() & {"crontab", "clocked", "solar"}:
        defaults["interval"] = get_or_create_interval(3600)
    return PeriodicTask.objects.create(name=name, **defaults | fields)


def count_from(at):
    Schedule.objects.update(counts_from=at)


def record_step(step, name="carts", at=None, *, sent_at=None, **details):
    """Record a step of the entry `name`. By default it happens now, to a run that is sent at the same time."""
    at = at or database_now()
    run = create_run(Schedule.objects.get(name=name), sent_at or at)
    record([RunEvent(run, step, at, **details)])


record_send = partial(record_step, Step.SENT)
record_start = partial(record_step, Step.STARTED)
record_retry = partial(record_step, Step.RETRYING)
record_success = partial(record_step, Step.SUCCEEDED)
record_failure = partial(record_step, Step.FAILED)


def create_run_letter(name="carts", *, sent_at=None, error="ValueError: no cart"):
    """Let the message of an entry of `queues.send` become a letter, and return the letter's ID."""
    schedule = Schedule.objects.get(name=name)
    run = create_run(schedule, sent_at or database_now())._replace(message_type=schedule.message_type)
    row_id = create_message(message_type=schedule.message_type, metadata=json.dumps({RUNS_KEY: [run.as_json()]}))
    return fetch_value("SELECT move_to_dead_letters(NULL, 'wh_inbox', %s, 1, %s, NULL, 'build')", [row_id, error])


def count_success(at, name=CARTS, source="wh_inbox"):
    """Count a success of a task or message type that belongs to no entry."""
    hour = at.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    counts = {"succeeded": 1, "failed": 0, "logged_error": 0, "succeeded_since_failure": 0, "last_success_at": at}
    TaskCount.objects.update_or_create(counts, source=source, task=name, hour=hour)


def get_states(now=None):
    return {status.entry.schedule.name: status.state.value for status in list_statuses(now or database_now())}


def get_status(now=None):
    (status,) = list_statuses(now or database_now())
    return status
