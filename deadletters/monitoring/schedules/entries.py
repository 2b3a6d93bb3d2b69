"""Find the project's beat entries, and store from when each of them counts.

Entries come from two places:

- The rows of django-celery-beat, which are read each time. Its scheduler is not asked, because it loads only the
  entries that are due soon.
- Any other scheduler *reports* its `beat_schedule` when beat starts, because other processes can have other settings.
"""

import json
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta, tzinfo
from functools import partial
from typing import NamedTuple

from celery import Celery
from celery.app import app_or_default
from celery.schedules import maybe_schedule
from django.apps import apps
from django.conf import settings
from django.db import Error, transaction
from django.db.models import Model, Q, QuerySet
from django.db.models.functions import Now

from deadletters.client.messaging.routes import list_routes
from deadletters.connectors.celery.connector import OWN_TASKS, CeleryConnector
from deadletters.connectors.celery.task_counts import get_task_name
from deadletters.connectors.celery.task_queues import load_routes
from deadletters.connectors.registry import get_connectors
from deadletters.models import Schedule, TaskCount
from deadletters.monitoring.schedules.timing import Timing, parse_crontab
from queues.core.sources import INBOX
from queues.db import execute
from queues.logs import get_logger
from queues.maintenance import job_runner
from queues.setup import readiness
from queues.store.controls import database_now
from queues.tasks import send
from queues.workers import schedule
from queues.workers.connections import connect_for_short_queries

log = get_logger(__name__)

MAX_ENTRIES = 2_000
"""How many rows of django-celery-beat are read, starting with the enabled ones."""
REPORT_RETRY_SECONDS = 10
REPORT_ATTEMPTS = 360

_DEFINITION = ("task", "message_type", "timing", "is_enabled")
"""The fields of a `Schedule` whose change makes it count from now."""


@dataclass(frozen=True)
class Entry:
    """An entry as it is defined now. `row_id` and `last_sent_at` come from its django-celery-beat row, if any."""

    schedule: Schedule
    timing: Timing
    row_id: int | None = None
    last_sent_at: datetime | None = None


def has_entries() -> bool:
    if Schedule.objects.filter(is_reported=True).exists():
        return True
    return apps.is_installed("django_celery_beat") and _select_rows().exists()


def list_entries(now: datetime) -> list[Entry]:
    """Return the entries, in two queries. A row's changes that `update` has not stored yet count from `now`."""
    stored = Schedule.objects.in_bulk(field_name="name")
    reported = {name: Entry(each, Timing(**each.timing)) for name, each in stored.items() if each.is_reported}
    rows = [entry for entry in _read_rows(now) if entry.schedule.name not in reported]
    for entry in rows:
        _continue(entry.schedule, stored.get(entry.schedule.name))
    return [*reported.values(), *rows]


@transaction.atomic
def update() -> None:
    """Store the changes of django-celery-beat's rows, and start to watch the tasks that a worker has registered."""
    _lock()
    now = database_now()
    current = [entry.schedule for entry in list_entries(now)]
    if unwatched := [each for each in current if not each.source]:
        sources = _find_sources({get_task_name(each.task) for each in unwatched})
        for each in unwatched:
            if source := sources.get(get_task_name(each.task)):
                each.source, each.counts_from = source, now  # Earlier successes may not have been recorded.
    _replace(current)


def report_in_background(app: Celery, *, uses_rows: bool) -> None:
    """Store the entries of a beat that has started. Beat must not wait for the database, so a thread does this."""
    job_runner.start_thread(partial(_report_when_ready, app, uses_rows=uses_rows))


def _report_when_ready(app: Celery, *, uses_rows: bool) -> None:
    never = threading.Event()
    for _attempt in range(REPORT_ATTEMPTS):
        readiness.wait_until_ready(never)
        try:
            with connect_for_short_queries():
                return report(app, uses_rows=uses_rows)
        except Error as error:
            log.warning("schedules_not_reported", error=str(error))
            never.wait(REPORT_RETRY_SECONDS)
    return None


@transaction.atomic
def report(app: Celery, *, uses_rows: bool = False) -> None:
    """Replace the reported entries with the app's `beat_schedule`, or with none if beat `uses_rows`."""
    _lock()
    now = database_now()
    stored = Schedule.objects.in_bulk(field_name="name")
    own_names = {entry.name for entry in schedule.get_entries()}
    reported = {}
    for name, item in ({} if uses_rows else app.conf.beat_schedule).items():
        task = str(item["task"])
        if name in own_names or (task.startswith(OWN_TASKS) and task != send.name):
            continue
        timing = Timing.from_schedule(maybe_schedule(item["schedule"], app=app))
        each = _build(str(name), task, item.get("args"), item.get("kwargs"), timing, now)
        each.is_reported = True
        each.queue = _get_queue(item.get("options") or {})
        if each.queue == "":
            each.queue = list_routes(app).get(task, "")
        _continue(each, stored.get(each.name))
        reported[each.name] = each
    # `update` deletes the others, unless a row has their name.
    Schedule.objects.exclude(name__in=reported).update(is_reported=False)
    _replace([*reported.values()], keep_others=True)
    update()


def _lock() -> None:
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.schedules'))")


def _build(name: str, task: str, args: object, kwargs: object, timing: Timing, now: datetime) -> Schedule:
    """Return an unsaved `Schedule`. Of the arguments, only the message type of `queues.send` is kept."""
    each = Schedule(name=name, task=task, timing=dict(vars(timing)), counts_from=now)
    if task == send.name:
        message_type = args[0] if isinstance(args, list | tuple) and args else None
        if isinstance(kwargs, Mapping):
            message_type = kwargs.get("message_type", message_type)
        each.source = INBOX
        each.message_type = get_task_name(message_type) if message_type and isinstance(message_type, str) else ""
    return each


def _get_queue(options: Mapping[str, object]) -> str | None:
    if queue := options.get("queue"):
        return str(getattr(queue, "name", queue))
    return None if options.get("exchange") or options.get("routing_key") else ""


def _continue(current: Schedule, stored: Schedule | None) -> None:
    """Give `current` what still applies of the stored entry with the same name."""
    if stored is None:
        return
    current.pk = stored.pk
    if current.task == stored.task:
        current.source = stored.source
    if all(getattr(current, field) == getattr(stored, field) for field in _DEFINITION):
        current.counts_from = stored.counts_from


def _replace(current: Sequence[Schedule], *, keep_others: bool = False) -> None:
    """Store the entries that differ from their stored versions, and delete the stored entries that are gone."""
    fields = [*_DEFINITION, "source", "queue", "is_reported", "counts_from"]
    stored = {values.pop("name"): values for values in Schedule.objects.values("name", *fields)}
    changed = [each for each in current if stored.get(each.name) != {field: getattr(each, field) for field in fields}]
    Schedule.objects.bulk_create(changed, update_conflicts=True, unique_fields=["name"], update_fields=fields)
    if not keep_others and (gone := stored.keys() - {each.name for each in current}):
        Schedule.objects.filter(name__in=gone).delete()


def get_capturing_connectors() -> dict[str, CeleryConnector]:
    """Return the connectors that capture this project's own Celery tasks, by name."""
    return {name: each for name, each in get_connectors().items() if isinstance(each, CeleryConnector)}


def _find_sources(tasks: set[str]) -> dict[str, str]:
    """Return the connector of each task that a capturing worker has registered, or has ever counted."""
    if not (sources := get_capturing_connectors()):
        return {}
    counted = TaskCount.objects.filter(source__in=sources, task__in=tasks).values_list("source", "task").distinct()
    return {task: source for source, task in (*counted, *load_routes(sources, tasks))}


def _select_rows() -> QuerySet[Model]:
    is_ours = Q(name__in=[entry.name for entry in schedule.get_entries()])
    for prefix in OWN_TASKS:
        is_ours |= Q(task__startswith=prefix) & ~Q(task=send.name)
    rows: QuerySet[Model] = apps.get_model("django_celery_beat.PeriodicTask").objects.exclude(is_ours)
    return rows


class _Row(NamedTuple):
    """The fields of a `PeriodicTask` and of its schedule. Instances of those models would be slow to create."""

    id: int
    name: str
    task: str
    args: str
    kwargs: str
    queue: str | None
    exchange: str | None
    routing_key: str | None
    is_active: bool
    last_run_at: datetime | None
    one_off: bool
    start_time: datetime | None
    interval__every: int
    interval__period: str | None
    clocked__clocked_time: datetime | None
    solar__event: str | None
    crontab__minute: str
    crontab__hour: str
    crontab__day_of_month: str
    crontab__month_of_year: str
    crontab__day_of_week: str
    crontab__timezone: tzinfo | None


def _read_rows(now: datetime) -> Iterator[Entry]:
    if not apps.is_installed("django_celery_beat"):
        return
    is_active = Q(enabled=True) & (Q(expires=None) | Q(expires__gt=Now()))
    rows = _select_rows().annotate(is_active=is_active).order_by("-is_active", "pk").values_list(*_Row._fields)
    # Without TZ_AWARE, the scheduler ignores the zone of a row's crontab.
    fixed_zone = None if getattr(settings, "DJANGO_CELERY_BEAT_TZ_AWARE", True) else app_or_default().timezone
    for row in map(_Row._make, rows[:MAX_ENTRIES]):
        args = kwargs = None
        if row.task == send.name:
            with suppress(ValueError):
                args, kwargs = json.loads(row.args or "[]"), json.loads(row.kwargs or "{}")
        timing = _read_timing(row, fixed_zone)
        each = _build(row.name, row.task, args, kwargs, timing, now)
        each.is_enabled = row.is_active
        each.queue = _get_queue(row._asdict())
        yield Entry(each, timing, row.id, row.last_run_at)


def _read_timing(row: _Row, fixed_zone: tzinfo | None) -> Timing:
    starts_at = max(filter(None, [row.start_time, row.clocked__clocked_time]), default=None)
    build = partial(Timing, starts_at=starts_at.isoformat() if starts_at else "", is_one_off=row.one_off)
    if row.interval__period:
        try:  # Beat accepts any argument of `timedelta`, such as "weeks", although the admin offers fewer.
            return build(seconds=row.interval__every * timedelta(**{row.interval__period: 1}).total_seconds())
        except TypeError:
            return build(other="invalid")
    fields = (row.crontab__minute, row.crontab__hour, row.crontab__day_of_month, row.crontab__month_of_year)
    if row.crontab__timezone and (crontab := parse_crontab(*fields, row.crontab__day_of_week)):
        return build(crontab=crontab, zone=str(fixed_zone or row.crontab__timezone))
    return build() if row.clocked__clocked_time else build(other=row.solar__event or "invalid")
