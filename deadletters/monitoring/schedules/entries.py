"""Find the project's beat entries, and store from when each of them counts.

Entries come from two places:

- The rows of django-celery-beat, which are read each time. Its scheduler is not asked, because it loads only the
  entries that are due soon.
- Any other scheduler *reports* its `beat_schedule` when beat starts, because other processes can have other settings.
"""

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, replace
from datetime import datetime, timedelta, tzinfo
from functools import partial
from typing import NamedTuple

from celery import Celery
from celery.app import app_or_default
from celery.schedules import maybe_schedule
from django.apps import apps
from django.conf import settings
from django.db import transaction
from django.db.models import Model, Q, QuerySet
from django.db.models.functions import Now

from deadletters.client.messaging.routes import list_routes
from deadletters.common.scheduled_runs import CAPABILITY, ROWS_APP, clean_name, get_app_name
from deadletters.connectors.celery.connector import OWN_TASKS, CeleryConnector
from deadletters.connectors.celery.task_counts import get_task_name
from deadletters.connectors.celery.task_queues import load_routes
from deadletters.connectors.registry import get_connectors
from deadletters.models import Schedule, SourceWorker, TaskCount
from deadletters.monitoring.schedules import calls
from deadletters.monitoring.schedules.timing import Timing, parse_crontab
from queues.core.sources import INBOX
from queues.db import execute
from queues.models import DueWork, ServiceInstance
from queues.store.controls import database_now
from queues.tasks import send
from queues.workers import schedule

MAX_ENTRIES = 2_000
"""How many rows of django-celery-beat are read, starting with the enabled ones."""
ABANDONED_AFTER = timedelta(days=7)
"""A beat's report deletes an entry of another app, such as a renamed app, that has been overdue for this long."""
PLACEHOLDER_LIFETIME = timedelta(minutes=2)
REMOVED_LIFETIME = timedelta(minutes=15)
"""How long a removed entry stays as a placeholder. Another beat with the same app name may report it again."""
DEPLOY_OVERLAP = timedelta(minutes=1)
"""How long the previous beat may still run, and report its entries, after a deploy has started the next."""
MAX_COUNTDOWN = timedelta(days=366)
BEAT_MARKER = "schedules reported"
"""The name of a `DueWork` row that is not a job. It exists once a beat that names its entries has started."""

_JOB = ("task", "message_type")
"""The fields of a `Schedule` whose change discards the facts about its runs."""
_TIMES = ("timing", "is_enabled")
"""The fields whose change makes it count from now."""
_DETAILS = ("is_placeholder", "queue", "is_reported", "reported_at", "digest")
_WATCH = ("source", "has_current_beat", "has_current_workers")


@dataclass(frozen=True)
class Entry:
    """An entry as it is defined now. `row_id` and `last_sent_at` come from its django-celery-beat row, if any."""

    schedule: Schedule
    timing: Timing
    row_id: int | None = None
    last_sent_at: datetime | None = None


class ReportTimes(NamedTuple):
    """When one beat has made its first and its latest report."""

    first: datetime
    latest: datetime

    def is_from_another_beat(self, reported_at: datetime) -> bool:
        return reported_at != self.latest and reported_at > self.first + DEPLOY_OVERLAP


def has_entries() -> bool:
    if Schedule.objects.filter(is_reported=True).exists():
        return True
    return apps.is_installed("django_celery_beat") and _select_rows().exists()


def list_entries(now: datetime) -> list[Entry]:
    """Return the entries, in two queries. A row's changes that `update` has not stored yet count from `now`."""
    stored = _load()
    reported = [Entry(each, Timing(**each.timing)) for each in stored.values() if each.is_reported]
    return [*reported, *_list_rows([entry.schedule for entry in reported], stored, now)]


@transaction.atomic
def update() -> None:
    """Store the changes of django-celery-beat's rows, and start to watch the entries whose runs can be recorded."""
    _lock()
    stored = _load()
    _replace([copy(each) for each in stored.values() if each.is_reported], stored, database_now())


def is_own_task(task: str) -> bool:
    """Return True for the periodic tasks of Celery and of Deadletters, which are not watched here."""
    return task.startswith(OWN_TASKS) and task != send.name


@transaction.atomic
def report(
    app: Celery, *, uses_rows: bool = False, disabled: Collection[str] = (), earlier: ReportTimes | None = None
) -> ReportTimes:
    """Replace the app's reported entries with its `beat_schedule`, or with none if beat `uses_rows`.

    `disabled` has the keys of the items that the scheduler has disabled in a store of its own. `earlier` is the result
    of this beat's previous report, which tells its entries from those of a second beat whose app has the same name.
    """
    _lock()
    now = database_now()
    DueWork.objects.bulk_create([DueWork(name=BEAT_MARKER, succeeded_at=now)], ignore_conflicts=True)
    stored = _load()
    app_name = get_app_name(app)
    own_names = {entry.name for entry in schedule.get_entries()}
    routes = list_routes(app)
    reported = {key: copy(each) for key, each in stored.items() if _is_of_another_beat(each, app_name, earlier, now)}
    for name, item in list(({} if uses_rows else app.conf.beat_schedule).items()):
        task = str(item["task"])
        if name in own_names or is_own_task(task):
            continue
        timing = Timing.from_schedule(maybe_schedule(item["schedule"], app=app))
        timing = replace(timing, countdown=_get_countdown(item.get("options") or {}))
        each = _build(name, task, item.get("args"), item.get("kwargs"), timing, now)
        each.app, each.is_reported, each.reported_at = app_name, True, now
        each.is_enabled = bool(item.get("enabled", True)) and name not in disabled  # RedBeat has this key.
        each.digest = calls.get_call_digest(item, app)
        each.queue = _get_queue(item.get("options") or {})
        if each.queue == "":
            each.queue = clean_name(routes.get(task, ""))
        reported[each.app, each.name] = _continue(each, stored)
    _replace([*reported.values()], stored, now)
    return ReportTimes(earlier.first if earlier else now, now)


def _is_of_another_beat(each: Schedule, app_name: str, earlier: ReportTimes | None, now: datetime) -> bool:
    # Only the entries that an earlier version has reported have no `reported_at`.
    if not (each.is_reported and each.reported_at) or _is_abandoned(each, each.reported_at, now):
        return False
    return each.app != app_name or (earlier is not None and earlier.is_from_another_beat(each.reported_at))


def _is_abandoned(each: Schedule, reported_at: datetime, now: datetime) -> bool:
    """Return True if the entry's beat has long been silent. An entry that can be missed counts from its due time."""
    seen_at = max(reported_at, each.beat_sent_at or reported_at)
    if seen_at > now - ABANDONED_AFTER:
        return False
    is_watched = each.is_enabled and each.source and each.has_current_workers
    due_at = Timing(**each.timing).get_due_time(seen_at) if is_watched else None
    return due_at is None or due_at <= now - ABANDONED_AFTER


def _lock() -> None:
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.schedules'))")


def _load() -> dict[tuple[str, str], Schedule]:
    return {(each.app, each.name): each for each in Schedule.objects.all()}


def _build(name: object, task: str, args: object, kwargs: object, timing: Timing, now: datetime) -> Schedule:
    """Return an unsaved `Schedule`. Of the arguments, only the message type of `queues.send` is kept."""
    each = Schedule(
        app=ROWS_APP, name=clean_name(name), task=clean_name(task), timing=dict(vars(timing)), counts_from=now
    )
    if task == send.name:
        message_type = args[0] if isinstance(args, list | tuple) and args else None
        if isinstance(kwargs, Mapping):
            message_type = kwargs.get("message_type", message_type)
        each.source = INBOX
        each.message_type = clean_name(message_type) if isinstance(message_type, str) else ""
    return each


def _get_queue(options: Mapping[str, object]) -> str | None:
    if queue := options.get("queue"):
        return clean_name(getattr(queue, "name", queue))
    return None if options.get("exchange") or options.get("routing_key") else ""


def _get_countdown(options: Mapping[str, object]) -> float:
    countdown = options.get("countdown")
    return countdown if isinstance(countdown, int | float) and 0 < countdown <= MAX_COUNTDOWN.total_seconds() else 0


def _differ(first: Schedule, second: Schedule, fields: Sequence[str]) -> bool:
    return any(getattr(first, field) != getattr(second, field) for field in fields)


def _continue(current: Schedule, stored: Mapping[tuple[str, str], Schedule]) -> Schedule:
    """Return a copy of the stored entry with the definition of `current`, or `current` if its job is new."""
    previous = stored.get((current.app, current.name))
    if previous is None or _differ(current, previous, ["task"] if previous.is_placeholder else _JOB):
        return current
    continued = copy(previous)
    continued.source = previous.source or current.source
    for field in (*_JOB, *_TIMES, *_DETAILS):
        setattr(continued, field, getattr(current, field))
    if _differ(current, previous, _TIMES):
        continued.counts_from = current.counts_from
    return continued


def _list_rows(reported: Sequence[Schedule], stored: Mapping[tuple[str, str], Schedule], now: datetime) -> list[Entry]:
    """Return the entries of django-celery-beat, without the rows that a reported entry has replaced."""
    jobs = {(each.name, each.task) for each in reported}
    keys = {(each.app, each.name) for each in reported}
    return [
        replace(entry, schedule=_continue(entry.schedule, stored))
        for entry in _read_rows(now)
        if (entry.schedule.name, entry.schedule.task) not in jobs and (ROWS_APP, entry.schedule.name) not in keys
    ]


def _replace(reported: Sequence[Schedule], stored: Mapping[tuple[str, str], Schedule], now: datetime) -> None:
    """Make the table equal to `reported` and the rows, without overwriting the facts that workers record meanwhile."""
    current = [*reported, *(entry.schedule for entry in _list_rows(reported, stored, now))]
    _watch(current, now)
    fields = [*_JOB, *_TIMES, *_DETAILS, *_WATCH, "counts_from"]
    keys = {(each.app, each.name) for each in current}
    current += _list_placeholders([each for key, each in stored.items() if key not in keys], now)
    changed = [each for each in current if not each.pk or _differ(each, stored[each.app, each.name], fields)]
    gone = {each.pk for each in stored.values()} - {each.pk for each in current}
    if gone or changed:  # Lock in the order of `deadletters_record_runs`.
        ids = [*gone, *(each.pk for each in changed if each.pk)]
        list(Schedule.objects.filter(pk__in=ids).order_by("pk").select_for_update().values("pk"))
        Schedule.objects.filter(pk__in=gone).delete()
        Schedule.objects.bulk_create(
            changed, update_conflicts=True, unique_fields=["name", "app"], update_fields=fields
        )


def _list_placeholders(unlisted: Sequence[Schedule], now: datetime) -> Iterator[Schedule]:
    """Yield the stored rows that are not entries, but whose facts are kept for a while."""
    for each in map(copy, unlisted):
        if each.reported_at and each.reported_at > now - REMOVED_LIFETIME:
            each.is_placeholder, each.is_reported = True, False
            yield each
        elif each.is_placeholder and not each.reported_at and each.counts_from > now - PLACEHOLDER_LIFETIME:
            yield each


def _watch(current: Sequence[Schedule], now: datetime) -> None:
    """Set the `_WATCH` fields. An entry whose fields change counts from now, because runs may have gone unrecorded."""
    if not current:
        return
    sources = _find_sources({get_task_name(each.task) for each in current if not each.source})
    has_beat_started = DueWork.objects.filter(name=BEAT_MARKER).exists()
    celery_workers = SourceWorker.objects.filter(source__in=get_capturing_connectors())
    runs_tasks = _are_current(celery_workers, celery_workers.live(), Q(checks__contains=[CAPABILITY]))
    drainers = ServiceInstance.objects.filter(metadata__has_key="generation")  # Other systems write rows too.
    runs_messages = _are_current(drainers, drainers.live(), Q(metadata__has_key=CAPABILITY))
    for each in current:
        previous = copy(each)
        each.source = each.source or sources.get(get_task_name(each.task), "")
        each.has_current_beat = each.reported_at is not None if each.is_reported else has_beat_started
        each.has_current_workers = runs_tasks and (runs_messages or each.source != INBOX)
        if _differ(each, previous, _WATCH):
            each.counts_from = now


def _are_current(workers: QuerySet[Model], live: QuerySet[Model], is_current: Q) -> bool:
    """Return False if a live worker is too old to record runs, or if every worker that has been seen is."""
    if not workers.exclude(is_current).exists():
        return True
    return workers.filter(is_current).exists() and not live.exclude(is_current).exists()


def get_capturing_connectors() -> dict[str, CeleryConnector]:
    """Return the connectors that capture this project's own Celery tasks, by name."""
    return {name: each for name, each in get_connectors().items() if isinstance(each, CeleryConnector)}


def _find_sources(tasks: set[str]) -> dict[str, str]:
    """Return the connector of each task that a capturing worker has registered, or has ever counted."""
    if not tasks or not (sources := get_capturing_connectors()):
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
            with suppress(ValueError, RecursionError):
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
