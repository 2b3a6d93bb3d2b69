"""The Schedules tab and the metrics with many entries and types."""

import json
from datetime import timedelta
from functools import partial

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db.models.functions import Now
from django.test import Client, override_settings
from django_celery_beat.models import CrontabSchedule, PeriodicTask

from deadletters.models import Schedule
from queues import handles
from queues.core.registry import registry
from tests.bench.harness import Bench, Sample, execute, timed
from tests.support.factories import create_letter
from tests.support.queued import create_message
from tests.support.schedules import start_beat

TOKEN = "b" * 20
URLS = {"list": "/letters/", "tab": "/queues/schedules/", "metrics": "/metrics"}

# Every tenth entry stopped a day ago.
RECORD_SUCCESSES = """
UPDATE deadletters_schedules
   SET (succeeded_at, success_sent_at) = (SELECT at, at FROM (
       SELECT now() - CASE WHEN mod(id, 10) = 0 THEN interval '1 day' ELSE interval '0' END) last(at))
"""
# A week of hourly counts for each type.
INSERT_COUNTS = """
INSERT INTO deadletters_task_counts (source, hour, task, succeeded, failed, logged_error, succeeded_since_failure,
                                     last_success_at)
SELECT 'wh_inbox', date_trunc('hour', at), 'jobs.Job' || n, 1, 0, 0, 0, at
  FROM generate_series(0, %s - 1) n, generate_series(now() - interval '7 days', now(), '1 hour') at
"""


@override_settings(ALLOWED_HOSTS=["*"], DEADLETTERS={"METRICS_TOKEN": TOKEN})
def schedules(bench: Bench) -> None:
    """500 hourly entries of 500 types, each with a queued message, against a full page of the list."""
    call_command("flush", interactive=False, verbosity=0)
    client = Client(headers={"Authorization": f"Bearer {TOKEN}"})
    client.force_login(User.objects.create_superuser("bench"))
    crontabs = [CrontabSchedule.objects.create(minute=str(minute)) for minute in range(60)]

    def get(url: str) -> None:
        assert client.get(url).status_code == 200

    with registry.temporary():
        for number in range(count := bench.size(500)):
            name = f"jobs.Job{number}"
            handles(name)(print)
            kwargs = json.dumps({"message_type": name, "payload": {}})
            PeriodicTask.objects.create(name=name, task="queues.send", kwargs=kwargs, crontab=crontabs[number % 60])
            create_message(message_type=name)
            create_letter(message_type=name)
        start_beat({}, uses_rows=True)
        Schedule.objects.update(counts_from=Now() - timedelta(days=7))
        execute(RECORD_SUCCESSES)
        execute(INSERT_COUNTS, count)
        execute("VACUUM ANALYZE")
        for url in URLS.values():
            get(url)
        cases = {name: lambda url=url: Sample(timed(partial(get, url)) * 1_000) for name, url in URLS.items()}
        times = bench.measure("ms", cases)
    for name in ("tab", "metrics"):
        bench.check(f"{name} / list", times[name] / times["list"], at_most=3)
