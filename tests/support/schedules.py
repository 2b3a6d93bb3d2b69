"""Define beat entries, and record their outcomes at chosen times."""

import json
from datetime import UTC

from celery import Celery
from django_celery_beat.models import PeriodicTask

from deadletters.models import Schedule, TaskCount
from deadletters.monitoring.schedules import entries
from deadletters.monitoring.schedules.status import list_statuses
from queues.store.controls import database_now
from queues.workers.schedule import get_or_create_interval

CARTS = "carts.ClearOld"
CAPTURE = {"celery": {"BACKEND": "deadletters.connectors.celery.CeleryConnector"}}


def sends(message_type=CARTS, schedule=3600, **item):
    """Return an item of `beat_schedule` that sends a message."""
    kwargs = {"message_type": message_type, "payload": {"days": 30}}
    return {"task": "queues.send", "schedule": schedule, "kwargs": kwargs, **item}


def start_beat(items, zone="UTC"):
    """Report a `beat_schedule`, as beat does when it starts."""
    app = Celery(set_as_current=False)
    app.conf.update(beat_schedule=items, timezone=zone)
    entries.report(app)


def create_row(name="carts", **fields):
    """Add a row of django-celery-beat, which by default sends `CARTS` each hour."""
    defaults = {"task": "queues.send", "kwargs": json.dumps(sends()["kwargs"])}
    if not fields.keys() & {"crontab", "clocked", "solar"}:
        defaults["interval"] = get_or_create_interval(3600)
    return PeriodicTask.objects.create(name=name, **defaults | fields)


def count_from(at):
    Schedule.objects.update(counts_from=at)


def record_success(at, name=CARTS, source="wh_inbox"):
    hour = at.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    counts = {"succeeded": 1, "failed": 0, "logged_error": 0, "succeeded_since_failure": 0, "last_success_at": at}
    TaskCount.objects.update_or_create(counts, source=source, task=name, hour=hour)


def get_states(now=None):
    return {status.entry.schedule.name: status.state.value for status in list_statuses(now or database_now())}


def get_status(now=None):
    (status,) = list_statuses(now or database_now())
    return status
