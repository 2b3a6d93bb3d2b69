"""The beat rows: made once, so that what an administrator edits stays."""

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
    """Make the rows that are missing: one tick for each source, one for folding counters, one for keeping house."""
    for source, queue in CELERY_QUEUES.items():
        create_periodic_task(
            f"queues: tick {queue}", DRAIN_TASK, seconds=conf().poll_interval_seconds, args=[source], queue=queue
        )
    create_periodic_task(
        "queues: fold counters",
        "queues.fold_counters",
        seconds=conf().poll_interval_seconds,
        queue=CELERY_QUEUES[INBOX],
    )
    create_periodic_task("queues: keep house", "queues.keep_house", seconds=3600, queue=CELERY_QUEUES[INBOX])


def create_periodic_task(name: str, task: str, *, seconds: float, queue: str, args: Sequence[str] = ()) -> None:
    """Make a beat row unless there is one of this name, or no django_celery_beat; rounded to whole seconds."""
    if not global_apps.is_installed("django_celery_beat"):
        return
    from django_celery_beat.models import IntervalSchedule, PeriodicTask

    if PeriodicTask.objects.filter(name=name).exists():
        return
    period = max(round(seconds), 1)
    every, _ = IntervalSchedule.objects.get_or_create(every=period, period=IntervalSchedule.SECONDS)
    PeriodicTask.objects.get_or_create(
        name=name,
        defaults={
            "task": task,
            "interval": every,
            "args": json.dumps(args),
            "queue": queue,
            "expire_seconds": period,
            "start_time": timezone.now() - timedelta(seconds=period),
        },
    )
