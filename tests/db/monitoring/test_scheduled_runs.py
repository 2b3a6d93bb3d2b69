"""Each beat entry stores the steps of its own runs, in whatever order they are reported."""

from datetime import timedelta
from itertools import permutations

import pytest
from celery import Celery

from deadletters.common.scheduled_runs import RUNS_KEY, RunEvent, Step
from deadletters.lifecycle.schedules import create_run, record
from deadletters.models import DeadLetter, Schedule
from deadletters.monitoring.schedules import entries
from deadletters.monitoring.schedules.letters import find_open_letters, load_errors
from queues.db import fetch_value
from queues.models import InboxMessage
from queues.store.controls import database_now

pytestmark = pytest.mark.django_db

MINUTE, DAY = timedelta(minutes=1), timedelta(days=1)
SYNC = {"task": "shop.sync", "schedule": 3600}
CARTS = {"task": "queues.send", "schedule": 3600, "args": ["carts.ClearOld", {}]}


def report(items, app="shop"):
    celery_app = Celery(app, set_as_current=False)
    celery_app.conf.beat_schedule = items
    entries.report(celery_app)
    return list(Schedule.objects.filter(app=app).order_by("name"))


def reload(schedule):
    return Schedule.objects.get(pk=schedule.pk)


def test_order_of_reports_does_not_matter():
    monday = database_now() - 4 * DAY
    (schedule,) = report({"sync": SYNC})
    run = create_run(schedule, monday)
    steps = [Step.SENT, Step.STARTED, Step.RETRYING, Step.RETRYING]
    events = [RunEvent(run, step, monday + number * MINUTE) for number, step in enumerate(steps)]

    for ordered in permutations(events):
        schedule.save()
        for event in ordered:
            record([event])

        stored = reload(schedule)
        assert (stored.sent_at, stored.beat_sent_at, stored.started_at) == (monday, monday, monday + MINUTE)
        assert (stored.run_state, stored.run_state_since) == ("retrying", monday + 2 * MINUTE)


def test_letter_belongs_to_its_entry_only():
    carts, other = report({"carts": CARTS, "other": CARTS})
    run = create_run(carts, database_now())._replace(message_type="carts.ClearOld")
    message = InboxMessage.objects.create(
        message_id="00000000-0000-0000-0000-000000000001",
        message_type="carts.ClearOld",
        event_data="{}",
        metadata={RUNS_KEY: [run.as_json()]},
        position=1,
    )
    letter_id = fetch_value(
        "SELECT move_to_dead_letters(NULL, 'wh_inbox', %s, 1, 'ValueError: no cart', NULL, 'build')", [message.pk]
    )

    carts, other = reload(carts), reload(other)
    assert (carts.failure_sent_at, carts.failure_letter_id) == (run.sent_at, letter_id)
    assert find_open_letters([carts, other]) == {carts.pk: (1, letter_id)}
    assert load_errors([carts, other]) == {carts.pk: ("ValueError: no cart", letter_id)}
    assert DeadLetter.objects.count() == 1
