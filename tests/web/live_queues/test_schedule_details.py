"""The Schedules tab's account of a silent beat, of unfinished runs, and of entries that share a name."""

import pytest
from celery import Celery

from deadletters.common.scheduled_runs import RunEvent, Step
from deadletters.lifecycle.schedules import create_run, record
from deadletters.models import Schedule
from deadletters.monitoring.schedules import entries
from queues.maintenance import beat_watch
from queues.store.controls import database_now
from tests.support.clock import advance
from tests.support.html import get_text, select
from tests.support.schedules import sends, start_beat

pytestmark = pytest.mark.django_db

URL = "/queues/schedules/"


def record_steps(*steps, **fields):
    run = create_run(Schedule.objects.get(), database_now())
    record([RunEvent(run, step, run.sent_at, **fields) for step in steps])


def predicts_next_run(page):
    response = page.get(URL)
    has_time = bool(select(response, "[data-label='Next run'] time"))
    assert has_time != bool(select(response, "#beat-silent"))
    return has_time


def test_silent_beat_has_no_next_run_even_if_no_worker_stands_in(page):
    start_beat({"carts": sends(schedule=30)})
    beat_watch.record_tick()
    assert predicts_next_run(page)

    advance(minutes=6)
    assert not predicts_next_run(page)
    assert "beat has stopped, or" in get_text(page.get(URL), "#beat-silent")

    beat_watch.record_stand_in()
    advance(minutes=2)
    assert "beat has stopped." in get_text(page.get(URL), "#beat-silent")

    beat_watch.record_tick()
    assert predicts_next_run(page)


def test_beat_that_records_its_sends_is_not_silent_while_its_ticks_wait(page):
    start_beat({"carts": sends(schedule=30)})
    beat_watch.record_tick()
    advance(minutes=6)

    record_steps(Step.SENT_MANUALLY)
    assert not predicts_next_run(page)

    record_steps(Step.SENT)
    assert predicts_next_run(page)


@pytest.mark.parametrize(
    ("steps", "words"),
    [
        ([Step.SENT], "Sent to “reports”"),
        ([Step.SENT, Step.QUEUED], "not started"),
        ([Step.SENT, Step.STARTED], "Running since"),
        ([Step.SENT, Step.STARTED, Step.RETRYING], "Retrying since"),
    ],
)
def test_unfinished_run_is_described_before_and_after_the_entry_is_missed(page, steps, words):
    start_beat({"carts": sends()})
    advance(hours=1)
    record_steps(*steps, queue="reports")
    assert words in get_text(page.get(URL), "[data-status]")

    advance(days=2)

    text = get_text(page.get(URL), "[data-status]")
    assert text.startswith("Missed")
    assert words in text


def test_failed_send_shows_its_error(page):
    start_beat({"carts": sends()})
    advance(hours=1)

    record_steps(Step.NOT_SENT, error="TypeError: unexpected keyword <payloads>")

    assert get_text(page.get(URL), "[data-error]") == "TypeError: unexpected keyword <payloads>"


def test_only_entries_that_share_a_name_show_their_app(page):
    for name, items in {"billing": {"sync": sends(), "carts": sends()}, "shop": {"sync": sends()}}.items():
        app = Celery(name, set_as_current=False)
        app.conf.beat_schedule = items
        entries.report(app)

    assert sorted(get_text(app) for app in select(page.get(URL), "[data-app]")) == ["billing", "shop"]
