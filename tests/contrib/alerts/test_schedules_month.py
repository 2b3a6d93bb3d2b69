"""In a simulated month, each entry that stops alerts once, and no other does.

All entries share one task. Runs are slow, retry and fail at random, and a daily deploy holds up beat and the workers.
The clocks go back on 2 November.
"""

from datetime import UTC, datetime, timedelta
from itertools import product
from random import Random
from typing import NamedTuple
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest
from celery.schedules import crontab

from deadletters.common.scheduled_runs import RunEvent, Step
from deadletters.connectors.celery.task_counts import add_counts
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.contrib.alerts.schedules import CONFIRM_AFTER, check_schedules
from deadletters.lifecycle.schedules import create_run, record
from deadletters.models import Schedule
from tests.support.schedules import CAPTURE, count_from, start_beat

pytestmark = pytest.mark.django_db

DAY, HOUR, MINUTE = timedelta(days=1), timedelta(hours=1), timedelta(minutes=1)
ZONE = ZoneInfo("America/New_York")
START = datetime(2025, 10, 14, 0, 30, tzinfo=ZONE).astimezone(UTC)
HOURS = [START + 30 * MINUTE + number * HOUR for number in range(31 * 24)]
TASK = "shop.sync"


class Plan(NamedTuple):
    """A schedule, the times at which beat sends it, and how long an unfinished run postpones a miss."""

    schedule: object
    due_times: list[datetime]
    postponement: timedelta


def list_hours(hour, weekdays=range(7)):
    return [at for at in HOURS if at.astimezone(ZONE).hour == hour and at.astimezone(ZONE).weekday() in weekdays]


PLANS = {
    "interval": Plan(6 * 3600, [START + number * 6 * HOUR for number in range(1, 31 * 4)], 6 * HOUR),
    "nightly": Plan(crontab(minute=0, hour=2), list_hours(2), DAY),
    "weekly": Plan(crontab(minute=0, hour=16, day_of_week="mon"), list_hours(16, [0]), DAY),
}
FAULTS = {
    "is not sent": [],
    "cannot be sent": [Step.NOT_SENT],
    "is lost": [Step.SENT],
    "hangs": [Step.SENT, Step.STARTED],
    "is delayed": [Step.SENT, Step.STARTED, Step.RETRYING],
}
"""The steps of each run once an entry has stopped."""


def simulate_run(random, schedule, plan, due_at):
    """Yield the events of a run that ends in time. A run that fails is recovered within a week."""
    is_deploy = due_at.astimezone(ZONE).hour in (16, 18)
    run = create_run(schedule, due_at + is_deploy * random.uniform(0, 10) * MINUTE)
    started_at = run.sent_at + random.uniform(0, 40 if is_deploy else 1) * MINUTE
    ended_at = started_at + random.choice([0.001, 0.5, 1]) * (plan.postponement - HOUR)
    yield RunEvent(run, Step.SENT, run.sent_at)
    yield RunEvent(run, Step.STARTED, started_at)
    if random.random() < 0.3:
        yield RunEvent(run, Step.RETRYING, started_at + (ended_at - started_at) / 2)
    if random.random() < 0.3:
        yield RunEvent(run, Step.FAILED, ended_at)
        ended_at += random.uniform(0, 7) * DAY
        yield RunEvent(run, Step.STARTED, ended_at - MINUTE)
    yield RunEvent(run, Step.SUCCEEDED, ended_at)


def simulate_month(random):
    """Return the events, newest first, and the time at which each entry that stops is missed."""
    events, missed_times = [], {}
    for schedule in Schedule.objects.order_by("name"):
        kind, fault = schedule.name.split(" ", 1)
        plan = PLANS[kind]
        healthy = len(plan.due_times)
        if fault in FAULTS:
            healthy = random.randrange(healthy * 3 // 4)
            allowance = plan.postponement if Step.STARTED in FAULTS[fault] else HOUR
            missed_times[schedule.name] = plan.due_times[healthy] + allowance
        for due_at in plan.due_times[:healthy]:
            events += simulate_run(random, schedule, plan, due_at)
        for due_at in plan.due_times[healthy:]:
            events += [RunEvent(create_run(schedule, due_at), step, due_at) for step in FAULTS[fault]]
    return sorted(events, key=lambda event: event.at, reverse=True), missed_times


@pytest.mark.sweep
@pytest.mark.parametrize(("seed", "check_count"), [(1, 10), (2, 200)])
def test_each_stopped_entry_alerts_once_and_no_other_does(settings, seed, check_count):
    random = Random(seed)
    settings.DEADLETTERS = {"CONNECTORS": CAPTURE}
    add_counts("celery", {TASK: {"succeeded": 1}})
    names = product(PLANS, [*FAULTS, "works", "works too"])
    items = {f"{kind} {fault}": {"task": TASK, "schedule": PLANS[kind].schedule} for kind, fault in names}
    start_beat(items, str(ZONE))
    count_from(START)
    rule = AlertRule.objects.create(name="Schedules", kind=AlertKind.SCHEDULE_MISSED, channel="default")
    events, missed_times = simulate_month(random)
    check_times = [at + random.uniform(0, 60) * MINUTE for at in random.sample(HOURS[:-1], check_count)]
    check_times += [at + 11 * MINUTE for at in missed_times.values()]  # A deploy can delay an interval this long.
    alerts = []

    for now in sorted(at + delay for at in check_times for delay in (timedelta(0), CONFIRM_AFTER)):
        arrived = []
        while events and events[-1].at <= now:
            arrived.append(events.pop())
        record(arrived)
        # A run that fails here is recovered later, so it has a letter.
        Schedule.objects.filter(is_send_failure=False).exclude(failed_at=None).update(failure_letter_id=uuid4())
        if now.astimezone(ZONE).hour in (16, 18):
            start_beat(items, str(ZONE))
        for finding in check_schedules(rule, now, is_pager=False):
            assert not finding.is_success
            alerts += [(name, now) for name in items if f"“{name}”" in finding.detail]

    assert sorted(name for name, _at in alerts) == sorted(missed_times)
    for name, alerted_at in alerts:
        # If the run before a failed send has failed too, the grace since the last success has already passed.
        earliest = -HOUR if name.endswith("cannot be sent") else timedelta(0)
        assert earliest <= alerted_at - missed_times[name] <= 11 * MINUTE + CONFIRM_AFTER, name
