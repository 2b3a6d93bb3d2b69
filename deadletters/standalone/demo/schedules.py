"""The demo shop's entries in django-celery-beat."""

import json
from functools import partial

from django_celery_beat.models import CrontabSchedule, PeriodicTask

from deadletters.standalone.demo.handlers.carts import CLEAR_CARTS
from deadletters.standalone.demo.tasks import build_sales_report, refresh_exchange_rate
from deadletters.standalone.environment import DEMO_QUEUE, DEMO_SCHEDULE_DESCRIPTION
from queues.tasks import send
from queues.workers.schedule import get_or_create_interval


def create_schedules() -> None:
    """Add a frequent message, an hourly Celery task and a nightly one."""
    hourly = partial(CrontabSchedule.objects.create, minute="0", hour="*", timezone="UTC")
    nightly = partial(CrontabSchedule.objects.create, minute="30", hour="2", timezone="Europe/Zurich")
    carts = {"message_type": CLEAR_CARTS.name, "payload": {"older_than": "P30D"}}
    for name, task, kwargs, schedule in [
        ("clear old carts", send, carts, {"interval": get_or_create_interval(300)}),
        ("refresh the exchange rate", refresh_exchange_rate, {"currency": "NOK"}, {"crontab": hourly}),
        ("build the sales report", build_sales_report, {"country": "CH"}, {"crontab": nightly}),
    ]:
        fields = {"task": task.name, "kwargs": json.dumps(kwargs), "queue": DEMO_QUEUE, **schedule}
        PeriodicTask.objects.get_or_create(name=name, defaults={**fields, "description": DEMO_SCHEDULE_DESCRIPTION})
