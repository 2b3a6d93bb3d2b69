"""Add the periodic tasks of the queues and the dashboard to Celery beat, and find out when beat sends them.

An `Entry` describes one such task. The tasks only wake workers, and `queues.maintenance.periodic` decides which jobs
are due. The main entry is the tick.

An entry's schedule can come from three places. Each replaces those before it:

1. The entry's own interval.
2. An *override*, which is an item in the project's `beat_schedule` setting with the entry's name or task.
3. A *row*, which is a `PeriodicTask` of django-celery-beat, if that app is installed. Administrators can edit rows.
"""

import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from celery import current_app, schedules
from celery.beat import Scheduler, Service
from celery.schedules import BaseSchedule
from django.apps import apps
from django.conf import settings
from django.db.models import Exists, Q
from django.db.models.functions import Now
from django.utils import timezone

from queues.conf import DEFAULT_CELERY_QUEUES, conf
from queues.read_cache import read_once

TICK_TASK = "queues.tick"
QUEUE_HEADER = "configured_queue"
"""A key in the `headers` of a django-celery-beat row. It remembers the queue that the row got from CELERY_QUEUES.

If the row now has another queue, an administrator has chosen that queue, so changes to the setting no longer apply.
"""
ENTRY_HEADER = "configured_task"
"""A key in the `headers` of a django-celery-beat row. It stores the entry's task, to find the row after an edit."""


@dataclass(frozen=True, kw_only=True)
class Entry:
    """A Celery task that beat sends at a fixed interval, and once when it starts. It must be safe to repeat."""

    name: str
    task: str
    role: str
    """The key of the CELERY_QUEUES setting that gives the task's Celery queue, such as "inbox"."""
    seconds: float | None = None
    """The interval, or None for POLL_INTERVAL_SECONDS."""

    @property
    def queue(self) -> str:
        return conf().get_celery_queue(self.role)

    @property
    def interval_seconds(self) -> float:
        return self.seconds or conf().poll_interval_seconds


_entries: dict[str, Entry] = {}


def register(entry: Entry) -> None:
    """Have Celery beat send an entry's task. Call this in `AppConfig.ready()`."""
    _entries[entry.name] = entry


@dataclass(frozen=True, kw_only=True)
class Timetable:
    """The schedules on which Celery beat sends a task.

    `schedules` is empty if beat never sends the task, because its entry is disabled, expired, invalid or deleted.
    """

    schedules: Sequence[BaseSchedule]

    @property
    def is_enabled(self) -> bool:
        return bool(self.schedules)

    def get_next_time(self, last_run_at: datetime | None, *, since: datetime, now: datetime) -> datetime | None:
        """Return when the task is next due, or None if no schedule has a further time.

        Args:
            last_run_at: When the task last ran, or None if it has never run.
            since: Used if the task has never run. A task with a fixed interval is then due at `since`, and a task with
                a crontab is due at its first match after `since`.
            now: The current time.
        """
        times = []
        for schedule in self.schedules:
            if isinstance(schedule, schedules.schedule):  # A fixed interval.
                times.append(last_run_at + schedule.run_every if last_run_at else since)
                continue
            # A crontab, or a solar or clocked (single-run) schedule of django-celery-beat.
            start = last_run_at or since
            time = now + schedule.remaining_estimate(start)
            if time > start:  # A schedule for a single run may name a time before `start`.
                times.append(time)
        return min(times, default=None)


@read_once
def get_timetable(entry: Entry) -> Timetable:
    """Return the schedules on which beat actually sends an entry's task.

    The task's django-celery-beat rows take precedence, then the `beat_schedule` setting, then the entry's own interval.

    Makes at most one query, plus one for each row with a solar or clocked schedule.
    """
    overrides = _get_overrides(entry, current_app)
    intervals = [override["schedule"] for override in overrides.values()] or [entry.interval_seconds]
    configured = [schedules.maybe_schedule(interval) for interval in intervals]
    # To disable an entry, a project adds a `beat_schedule` item with the entry's name but a different task.
    is_replaced_by_other_task = any(override["task"] != entry.task for override in overrides.values())
    if is_replaced_by_other_task:
        return Timetable(schedules=[])
    if not apps.is_installed("django_celery_beat"):
        return Timetable(schedules=configured)

    rows = _get_active_rows(entry, override_names=list(overrides))
    # If there are both overrides and rows, the rows apply only if beat uses django-celery-beat's scheduler. Having the
    # app installed does not prove that, but a row that has run does. Until a row has run, trust the overrides, because
    # every scheduler follows them.
    has_run_a_row = any(row.last_run_at for row in rows)
    if overrides and rows and not has_run_a_row:
        return Timetable(schedules=configured)
    return Timetable(schedules=_get_valid_schedules(rows))


def is_overridden(entry: Entry) -> bool:
    """Return True if the project's `beat_schedule` setting has an override for an entry."""
    return bool(_get_overrides(entry, current_app))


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
    """Return the valid schedules of django-celery-beat rows. A crontab that never matches, for example, is invalid."""
    valid = []
    for row in rows:
        with suppress(ValueError, RuntimeError, AttributeError, schedules.ParseException):
            row.schedule.remaining_estimate(timezone.now())  # This raises if the schedule is invalid.
            valid.append(row.schedule)
    return valid


def _get_overrides(entry: Entry, app: Any) -> dict[str, Any]:
    """Return the items of Celery's `beat_schedule` setting that override an entry, by name.

    If an item has the entry's name, only that item is returned. Otherwise the overrides are the items that run the
    entry's task. An item that has the name of a different entry is left out, because it overrides that entry.
    """
    items = app.conf.beat_schedule
    if entry.name in items:
        return {entry.name: items[entry.name]}
    entry_names = {known.name for known in get_entries()}
    return {name: item for name, item in items.items() if item.get("task") == entry.task and name not in entry_names}


def get_tick() -> Entry:
    """Return the beat entry of the tick, the task that makes a worker poll for due messages and periodic jobs.

    The tick goes to the `recovery` Celery queue if another entry uses that queue, and otherwise to the `inbox` queue.
    """
    role = "recovery" if any(entry.role == "recovery" for entry in _entries.values()) else "inbox"
    return Entry(name="queues: tick", task=TICK_TASK, role=role)


def get_entries() -> list[Entry]:
    """Return all beat entries: the tick, which polls for due work, and those that other apps have registered."""
    return [get_tick(), *_entries.values()]


def uses_rows(scheduler: Scheduler) -> bool:
    """Return True if beat's scheduler is that of django-celery-beat."""
    if not apps.is_installed("django_celery_beat"):
        return False
    from django_celery_beat.schedulers import DatabaseScheduler

    return isinstance(scheduler, DatabaseScheduler)


def add_to_beat(sender: Service, **_: Any) -> None:
    """Handle `beat_init`: add our periodic tasks to Celery beat. The project's `beat_schedule` takes precedence."""
    scheduler = sender.scheduler
    if uses_rows(scheduler):
        # The scheduler has already read its rows, so it must notice the new ones as a change. Its first call of
        # `schedule_changed` only notes the current state. Make that call now, before the rows are created.
        scheduler.schedule_changed()
        create_database_entries()
        # Load the new rows. If the scheduler's first `tick()` loaded them, the second would rebuild its heap from stale
        # entries, and send the first due task again. That task may be the project's own.
        scheduler.schedule  # noqa: B018 - the property reads the rows
        return
    # Any other scheduler gets the entries directly, apart from those that the project overrides.
    scheduler.update_from_dict(
        {
            entry.name: {
                "task": entry.task,
                "schedule": entry.interval_seconds,
                "options": {"queue": entry.queue},
                "last_run_at": timezone.now() - timedelta(seconds=entry.interval_seconds),  # Due at once.
            }
            for entry in get_entries()
            if not _get_overrides(entry, sender.app)
        }
    )


def create_database_entries(*, exclude_apps: Collection[str] = ()) -> None:
    """Create a django-celery-beat `PeriodicTask` for each entry that has none, if that app is installed.

    Intervals are rounded to whole seconds. An existing row keeps an administrator's edits, such as a new name or queue.
    If the administrator has not changed the queue, it follows the CELERY_QUEUES setting.

    Args:
        exclude_apps: The labels of the apps whose entries to skip.
    """
    if not apps.is_installed("django_celery_beat"):
        return
    from django_celery_beat import models

    # With this setting off, `ModelEntry.is_due` compares a row's `start_time` with a naive time, and raises TypeError.
    allows_start_time = getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True)
    for entry in get_entries():
        app_label, _, _ = entry.task.partition(".")
        if app_label in exclude_apps:
            continue
        if row := _find_row(entry):
            _update_row(row, entry)
            continue
        seconds = max(round(entry.interval_seconds), 1)
        start_time = timezone.now() - timedelta(seconds=seconds)  # Due at once.
        models.PeriodicTask.objects.get_or_create(
            name=entry.name,
            defaults={
                "task": entry.task,
                "interval": get_or_create_interval(seconds),
                "queue": entry.queue,
                "headers": json.dumps({QUEUE_HEADER: entry.queue, ENTRY_HEADER: entry.task}),
                "start_time": start_time if allows_start_time else None,
            },
        )


def get_or_create_interval(seconds: int) -> Any:
    """Return a django-celery-beat `IntervalSchedule` of this length. Other tasks may share it."""
    from django_celery_beat import models

    # IntervalSchedule has no unique constraint, so get_or_create() fails if the host project has duplicates.
    intervals = models.IntervalSchedule.objects
    lookup = {"every": seconds, "period": "seconds"}
    return intervals.filter(**lookup).first() or intervals.create(**lookup)


def _find_row(entry: Entry) -> Any:
    """Return an entry's django-celery-beat `PeriodicTask`, or None.

    An administrator may have edited the row, so three searches are tried in order:

    1. The row with the entry's name.
    2. A row whose headers name the entry's task. We store it there, as ENTRY_HEADER, when we create a row.
    3. A row that runs the entry's task and belongs to no other entry.
    """
    from django_celery_beat import models

    rows = models.PeriodicTask.objects.order_by("pk")
    belongs_to_an_entry = Q(name__in=[known.name for known in get_entries()]) | Q(headers__contains=ENTRY_HEADER)
    return (
        rows.filter(name=entry.name).first()
        or rows.filter(headers__contains=ENTRY_HEADER).filter(headers__contains=json.dumps(entry.task)).first()
        or rows.filter(task=entry.task).exclude(belongs_to_an_entry).first()
    )


def _update_row(row: Any, entry: Entry) -> None:
    """Bring the queue and the headers of an entry's django-celery-beat row up to date.

    The queue follows the CELERY_QUEUES setting, but a queue that an administrator has chosen is kept. The entry's task
    is stored in the headers, so that the row can be found after it is renamed. A row with invalid headers is skipped.
    """
    try:
        stored = {**json.loads(row.headers or "{}")}
    except ValueError, TypeError:
        return
    headers = {**stored, ENTRY_HEADER: entry.task}
    # A row without QUEUE_HEADER is assumed to have started with the default queue.
    previously_configured_queue = headers.get(QUEUE_HEADER, DEFAULT_CELERY_QUEUES[entry.role])
    was_chosen_in_admin = row.queue != previously_configured_queue
    if row.queue != entry.queue and not was_chosen_in_admin:
        row.queue = entry.queue
        headers[QUEUE_HEADER] = entry.queue
    if headers != stored:
        row.headers = json.dumps(headers)
        row.save(update_fields=["queue", "headers"])


def delete_database_entries(app_label: str) -> None:
    """Delete the django-celery-beat rows that run an app's tasks. Also delete the intervals that only they used."""
    from django_celery_beat import models

    rows = models.PeriodicTask.objects.filter(task__startswith=f"{app_label}.")
    interval_ids = list(rows.values_list("interval", flat=True))
    if not interval_ids:
        return
    rows.delete()
    unused = {f"{relation.name}__isnull": True for relation in models.IntervalSchedule._meta.related_objects}
    models.IntervalSchedule.objects.filter(pk__in=interval_ids, **unused).delete()
