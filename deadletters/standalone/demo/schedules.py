"""The demo shop's entries in django-celery-beat.

Most are overdue when they are created, so beat sends them as it starts, and their statuses come from real runs.
"""

import json
from datetime import timedelta
from functools import partial

from celery.app import app_or_default
from django.db import transaction
from django_celery_beat.models import CrontabSchedule, PeriodicTask

from deadletters.models import Schedule
from deadletters.monitoring.schedules import entries
from deadletters.standalone.demo import celery_queues
from deadletters.standalone.demo.handlers.carts import CLEAR_CARTS
from deadletters.standalone.demo.tasks import build_sales_report, refresh_exchange_rate
from deadletters.standalone.environment import DEMO_QUEUE, DEMO_SCHEDULE_DESCRIPTION
from queues.store.controls import database_now
from queues.tasks import send
from queues.workers.schedule import get_or_create_interval

MISSED = "build the Norwegian report"
"""Goes to a queue that no worker consumes."""
OVERDUE = timedelta(hours=27)


@transaction.atomic
def create_schedules() -> None:
    """Add the entries that do not exist. Call this after `create_history`, whose counts give the tasks a source."""
    last_run_at = database_now() - OVERDUE
    hourly = partial(CrontabSchedule.objects.create, minute="0", hour="*", timezone="UTC")
    nightly = partial(CrontabSchedule.objects.create, minute="30", hour="2", timezone="Europe/Zurich")
    daily = get_or_create_interval(24 * 3600)
    carts = {"message_type": CLEAR_CARTS.name, "payload": {"older_than": "P30D"}}
    is_new = not PeriodicTask.objects.filter(name=MISSED).exists()
    for name, task, kwargs, options in [
        ("clear old carts", send, carts, {"interval": get_or_create_interval(300)}),
        ("refresh the exchange rate", refresh_exchange_rate, {"currency": "NOK"}, {"crontab": hourly}),
        # This entry fails, because the bank has no such rate, while the other entry of its task succeeds.
        ("refresh the yen rate", refresh_exchange_rate, {"currency": "JPY"}, {"interval": daily}),
        ("build the sales report", build_sales_report, {"country": "CH"}, {"crontab": nightly, "last_run_at": None}),
        (MISSED, build_sales_report, {"country": "NO"}, {"interval": daily, "queue": celery_queues.QUEUE}),
    ]:
        fields = {"task": task.name, "kwargs": json.dumps(kwargs), "queue": DEMO_QUEUE, "last_run_at": last_run_at}
        defaults = {**fields, **options, "description": DEMO_SCHEDULE_DESCRIPTION}
        PeriodicTask.objects.get_or_create(name=name, defaults=defaults)
    if is_new:
        entries.report(app_or_default(), uses_rows=True)  # Otherwise the entry would count from beat's start.
        Schedule.objects.filter(name=MISSED).update(counts_from=last_run_at)
