"""The periodic tasks, and their registration with Celery beat."""

import json
from collections.abc import Collection
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from celery.beat import Service
from django.apps import apps
from django.utils import timezone

from queues.conf import conf
from queues.core.sources import INBOX
from queues.wakeups import CELERY_QUEUES, DRAIN_TASK


@dataclass(frozen=True, kw_only=True)
class PeriodicTask:
    """A Celery task that beat sends at a fixed interval, and once when it starts. It must be safe to repeat."""

    name: str
    task: str
    queue: str
    args: tuple[str, ...] = ()
    seconds: float | None = None
    """The interval, or None for POLL_INTERVAL_SECONDS."""

    @property
    def interval_seconds(self) -> float:
        return self.seconds or conf().poll_interval_seconds


PERIODIC_TASKS = [
    *(
        PeriodicTask(name=f"queues: poll {queue}", task=DRAIN_TASK, queue=queue, args=(source,))
        for source, queue in CELERY_QUEUES.items()
    ),
    PeriodicTask(name="queues: roll up counters", task="queues.roll_up_counters", queue=CELERY_QUEUES[INBOX]),
    PeriodicTask(name="queues: cleanup", task="queues.cleanup", queue=CELERY_QUEUES[INBOX], seconds=3600),
]
"""Every periodic task. Other apps extend this list while Django starts, as `deadletters.tasks` does."""


def add_to_beat(sender: Service, **_: Any) -> None:
    """Handle `beat_init`: add the tasks to the scheduler, unless `beat_schedule` already has their names."""
    scheduler = sender.scheduler
    if apps.is_installed("django_celery_beat"):
        from django_celery_beat.schedulers import DatabaseScheduler

        if isinstance(scheduler, DatabaseScheduler):
            create_database_entries()
            return
    scheduler.update_from_dict(
        {
            task.name: {
                "task": task.task,
                "args": task.args,
                "schedule": task.interval_seconds,
                "options": {"queue": task.queue, "expires": task.interval_seconds},
                "last_run_at": sender.app.now() - timedelta(seconds=task.interval_seconds),
            }
            for task in PERIODIC_TASKS
            if task.name not in sender.app.conf.beat_schedule
        }
    )


def create_database_entries(*, exclude_apps: Collection[str] = ()) -> None:
    """Create the missing django-celery-beat rows, if that app is installed. Intervals are rounded to whole seconds.

    Existing rows are left unchanged, so an administrator's edits survive upgrades.
    """
    if not apps.is_installed("django_celery_beat"):
        return
    from django_celery_beat import models

    existing = set(models.PeriodicTask.objects.values_list("name", flat=True))
    for task in PERIODIC_TASKS:
        if task.name in existing or task.task.partition(".")[0] in exclude_apps:
            continue
        seconds = max(round(task.interval_seconds), 1)
        # IntervalSchedule has no unique constraint, so get_or_create() fails if the host project has duplicates.
        intervals, lookup = models.IntervalSchedule.objects, {"every": seconds, "period": "seconds"}
        models.PeriodicTask.objects.get_or_create(
            name=task.name,
            defaults={
                "task": task.task,
                "interval": intervals.filter(**lookup).first() or intervals.create(**lookup),
                "args": json.dumps(task.args),
                "queue": task.queue,
                "expire_seconds": seconds,
                "start_time": timezone.now() - timedelta(seconds=seconds),
            },
        )


def delete_database_entries(app_label: str) -> None:
    """Delete the django-celery-beat rows that run an app's tasks, and their intervals unless they are still in use."""
    from django_celery_beat import models

    entries = models.PeriodicTask.objects.filter(task__startswith=f"{app_label}.")
    intervals = list(entries.values_list("interval", flat=True))
    entries.delete()
    unused = {f"{relation.name}__isnull": True for relation in models.IntervalSchedule._meta.related_objects}
    models.IntervalSchedule.objects.filter(pk__in=intervals, **unused).delete()
