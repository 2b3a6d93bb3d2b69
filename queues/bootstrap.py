"""Create the log partitions, periodic tasks and subscriptions that the queues need after `migrate`."""

import json
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.apps import apps as global_apps
from django.apps.registry import Apps
from django.utils import timezone

from queues import hooks, perspectives
from queues.conf import conf
from queues.core.sources import INBOX
from queues.store import partitions
from queues.wakeups import CELERY_QUEUES, DRAIN_TASK


def after_migrate(*, apps: Apps = global_apps, **_: Any) -> None:
    """Handle `post_migrate`, which is also sent after migrating backwards, when the tables may not exist."""
    try:
        apps.get_model("queues", "DeliveryLogEntry")
    except LookupError:
        return
    partitions.create_upcoming(conf().delivery_log_months_ahead)
    create_periodic_tasks()
    perspectives.subscribe()
    hooks.subscribe()


def create_periodic_tasks() -> None:
    """Schedule polling of each source, the counter roll-up and the hourly cleanup."""
    interval, inbox_queue = conf().poll_interval_seconds, CELERY_QUEUES[INBOX]
    for source, queue in CELERY_QUEUES.items():
        create_periodic_task(f"queues: poll {queue}", DRAIN_TASK, seconds=interval, args=[source], queue=queue)
    create_periodic_task("queues: roll up counters", "queues.roll_up_counters", seconds=interval, queue=inbox_queue)
    create_periodic_task("queues: cleanup", "queues.cleanup", seconds=3600, queue=inbox_queue)


def create_periodic_task(name: str, task: str, *, seconds: float, queue: str, args: Sequence[str] = ()) -> None:
    """Create a django-celery-beat task, if that app is installed. The interval is rounded to whole seconds.

    An existing task with this name is left unchanged, so an administrator's edits survive migrations.
    """
    if not global_apps.is_installed("django_celery_beat"):
        return
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    if PeriodicTask.objects.filter(name=name).exists():
        return
    period = max(round(seconds), 1)
    # IntervalSchedule has no unique constraint, so get_or_create() fails if the host project has duplicates.
    lookup = {"every": period, "period": IntervalSchedule.SECONDS}
    schedule = IntervalSchedule.objects.filter(**lookup).first() or IntervalSchedule.objects.create(**lookup)
    PeriodicTask.objects.get_or_create(
        name=name,
        defaults={
            "task": task,
            "interval": schedule,
            "args": json.dumps(args),
            "queue": queue,
            "expire_seconds": period,
            "start_time": timezone.now() - timedelta(seconds=period),
        },
    )
