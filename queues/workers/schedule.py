"""The entries of Celery beat. They only wake workers: `queues.maintenance.periodic` decides what is due."""

import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from celery import current_app, schedules
from celery.beat import Service
from celery.schedules import BaseSchedule
from django.apps import apps
from django.db.models import Exists, Q
from django.db.models.functions import Now
from django.utils import timezone

from queues.conf import DEFAULT_CELERY_QUEUES, conf

TICK_TASK = "queues.tick"
QUEUE_HEADER = "configured_queue"
"""A django-celery-beat row has the name from CELERY_QUEUES in this header. Any other queue was chosen in the admin."""
ENTRY_HEADER = "configured_task"
"""A django-celery-beat row has its original task in this header, which identifies it whatever else is edited."""


@dataclass(frozen=True, kw_only=True)
class Entry:
    """A Celery task that beat sends at a fixed interval, and once when it starts. It must be safe to repeat."""

    name: str
    task: str
    role: str
    """A key of CELERY_QUEUES."""
    seconds: float | None = None
    """The interval, or None for POLL_INTERVAL_SECONDS."""

    @property
    def queue(self) -> str:
        return conf().get_celery_queue(self.role)

    @property
    def interval_seconds(self) -> float:
        return self.seconds or conf().poll_interval_seconds


ENTRIES: list[Entry] = []
"""The entries besides the tick. Other apps extend this list while Django starts, as `deadletters.tasks` does."""


@dataclass(frozen=True, kw_only=True)
class Timetable:
    """The schedules on which beat sends a task. There is none if its entry is disabled, expired, invalid or deleted."""

    schedules: Sequence[BaseSchedule]

    @property
    def is_enabled(self) -> bool:
        return bool(self.schedules)

    def get_next_time(self, last_run_at: datetime | None, *, since: datetime, now: datetime) -> datetime | None:
        """Return the first time after the last run, or None. Without a run, the timetable begins at `since`."""
        times = []
        for schedule in self.schedules:
            if isinstance(schedule, schedules.schedule):  # A fixed interval.
                times.append(last_run_at + schedule.run_every if last_run_at else since)
                continue
            start = last_run_at or since
            # A crontab compares the hour of `start` as given, so convert `start` to the schedule's time zone.
            time = now + schedule.remaining_estimate(start.astimezone(schedule.tz))
            if time > start:  # A schedule for a single run may name a time before `start`.
                times.append(time)
        return min(times, default=None)


def get_timetable(entry: Entry) -> Timetable:
    """Return an entry's timetable, as an administrator or `beat_schedule` has changed it.

    The entry's own interval is the default. An *override*, an item in the project's `beat_schedule`, replaces it. With
    django-celery-beat, the task's rows replace both, because an administrator can edit them.

    Makes at most one query, and another for a solar or clocked schedule.
    """
    overrides = _get_overrides(entry, current_app)
    intervals = [override["schedule"] for override in overrides.values()] or [entry.interval_seconds]
    configured = [schedules.maybe_schedule(interval) for interval in intervals]
    is_replaced_by_other_task = any(override["task"] != entry.task for override in overrides.values())
    if is_replaced_by_other_task:
        return Timetable(schedules=[])
    if not apps.is_installed("django_celery_beat"):
        return Timetable(schedules=configured)

    rows = _get_active_rows(entry, override_names=list(overrides))
    # The database scheduler copies `beat_schedule` to the rows, and runs them. If no row has ever run, the project may
    # use another scheduler, which ignores the rows and follows the overrides.
    has_run_a_row = any(row.last_run_at for row in rows)
    if overrides and rows and not has_run_a_row:
        return Timetable(schedules=configured)
    return Timetable(schedules=_get_valid_schedules(rows))


def _get_active_rows(entry: Entry, override_names: list[str]) -> list[Any]:
    """Return the django-celery-beat rows of an entry's task that are enabled, have started and have not expired."""
    from django_celery_beat import models

    rows = models.PeriodicTask.objects.filter(task=entry.task).select_related("interval", "crontab")
    if override_names and entry.name not in override_names:
        # An override under another name gets its own row. Once that row exists, it replaces the default row.
        has_override_row = Exists(rows.filter(name__in=override_names))
        rows = rows.exclude(has_override_row, name=entry.name)
    return list(rows.filter(enabled=True).exclude(expires__lte=Now()).exclude(start_time__gt=Now()))


def _get_valid_schedules(rows: list[Any]) -> list[BaseSchedule]:
    """Return the rows' schedules, except those that beat cannot use either, such as a crontab that never matches."""
    valid = []
    for row in rows:
        with suppress(ValueError, RuntimeError, AttributeError, schedules.ParseException):
            row.schedule.remaining_estimate(timezone.now())  # This raises if the schedule is invalid.
            valid.append(row.schedule)
    return valid


def _get_overrides(entry: Entry, app: Any) -> dict[str, Any]:
    """Return the items of `beat_schedule` that replace an entry: the one with its name, or else those with its task."""
    items = app.conf.beat_schedule
    if entry.name in items:
        return {entry.name: items[entry.name]}
    entry_names = {known.name for known in get_entries()}
    return {name: item for name, item in items.items() if item.get("task") == entry.task and name not in entry_names}


def get_tick() -> Entry:
    """Return the entry of the tick. It goes to the `recovery` queue, unless nothing else uses that queue."""
    role = "recovery" if any(entry.role == "recovery" for entry in ENTRIES) else "inbox"
    return Entry(name="queues: tick", task=TICK_TASK, role=role)


def get_entries() -> list[Entry]:
    """Return the tick and the entries of other apps."""
    return [get_tick(), *ENTRIES]


def add_to_beat(sender: Service, **_: Any) -> None:
    """Handle `beat_init`: add the tasks to the scheduler, unless `beat_schedule` overrides them."""
    scheduler = sender.scheduler
    if apps.is_installed("django_celery_beat"):
        from django_celery_beat.schedulers import DatabaseScheduler

        if isinstance(scheduler, DatabaseScheduler):
            scheduler.schedule_changed()  # It has read its rows, and only notices changes made after a first call.
            create_database_entries()
            return
    scheduler.update_from_dict(
        {
            entry.name: {
                "task": entry.task,
                "schedule": entry.interval_seconds,
                "options": {"queue": entry.queue},
                "last_run_at": sender.app.now() - timedelta(seconds=entry.interval_seconds),  # Due at once.
            }
            for entry in get_entries()
            if not _get_overrides(entry, sender.app)
        }
    )


def create_database_entries(*, exclude_apps: Collection[str] = ()) -> None:
    """Create the missing django-celery-beat rows, if that app is installed. Intervals are rounded to whole seconds.

    Existing rows follow a renamed queue, and keep an administrator's edits, including a new name.
    """
    if not apps.is_installed("django_celery_beat"):
        return
    from django_celery_beat import models

    for entry in get_entries():
        app_label, _, _ = entry.task.partition(".")
        if app_label in exclude_apps:
            continue
        if row := _find_row(entry):
            _update_row(row, entry)
            continue
        seconds = max(round(entry.interval_seconds), 1)
        # IntervalSchedule has no unique constraint, so get_or_create() fails if the host project has duplicates.
        intervals = models.IntervalSchedule.objects
        lookup = {"every": seconds, "period": "seconds"}
        interval = intervals.filter(**lookup).first() or intervals.create(**lookup)
        models.PeriodicTask.objects.get_or_create(
            name=entry.name,
            defaults={
                "task": entry.task,
                "interval": interval,
                "queue": entry.queue,
                "headers": json.dumps({QUEUE_HEADER: entry.queue, ENTRY_HEADER: entry.task}),
                "start_time": timezone.now() - timedelta(seconds=seconds),
            },
        )


def _find_row(entry: Entry) -> Any:
    """Return an entry's django-celery-beat row by its name, its header or else its task, or None if it has none."""
    from django_celery_beat import models

    rows = models.PeriodicTask.objects.order_by("pk")
    belongs_to_an_entry = Q(name__in=[known.name for known in get_entries()]) | Q(headers__contains=ENTRY_HEADER)
    return (
        rows.filter(name=entry.name).first()
        or rows.filter(headers__contains=ENTRY_HEADER).filter(headers__contains=json.dumps(entry.task)).first()
        or rows.filter(task=entry.task).exclude(belongs_to_an_entry).first()
    )


def _update_row(row: Any, entry: Entry) -> None:
    """Mark a row as the entry's, and follow a renamed queue. A row with invalid headers is left alone."""
    try:
        stored = {**json.loads(row.headers or "{}")}
    except (ValueError, TypeError):
        return
    headers = {**stored, ENTRY_HEADER: entry.task}
    previously_configured_queue = headers.get(QUEUE_HEADER, DEFAULT_CELERY_QUEUES[entry.role])
    was_chosen_in_admin = row.queue != previously_configured_queue
    if row.queue != entry.queue and not was_chosen_in_admin:
        row.queue = entry.queue
        headers[QUEUE_HEADER] = entry.queue
    if headers != stored:
        row.headers = json.dumps(headers)
        row.save(update_fields=["queue", "headers"])


def delete_database_entries(app_label: str) -> None:
    """Delete the django-celery-beat rows that run an app's tasks, and their intervals unless they are still in use."""
    from django_celery_beat import models

    rows = models.PeriodicTask.objects.filter(task__startswith=f"{app_label}.")
    interval_ids = list(rows.values_list("interval", flat=True))
    if not interval_ids:
        return
    rows.delete()
    unused = {f"{relation.name}__isnull": True for relation in models.IntervalSchedule._meta.related_objects}
    models.IntervalSchedule.objects.filter(pk__in=interval_ids, **unused).delete()
