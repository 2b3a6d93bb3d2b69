"""The Schedules tab, each type's health on Queues, and their gauges."""

import secrets
from datetime import UTC, datetime

import pytest
from celery.schedules import crontab
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django_celery_beat.models import ClockedSchedule, CrontabSchedule, IntervalSchedule, SolarSchedule

from deadletters.connectors.celery.task_counts import add_counts
from deadletters.models import TaskCount
from deadletters.monitoring.metrics import DatabaseCollector
from queues import handles, send
from queues.core.messages import stream_uuid
from queues.models import InboxMessage, Stream
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.factories import create_user
from tests.support.html import get_links, get_text, select, select_one
from tests.support.queued import block_stream, create_message, create_pause, from_now, lease_columns
from tests.support.schedules import (
    CARTS,
    count_success,
    create_row,
    create_run_letter,
    record_success,
    sends,
    start_beat,
)

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

URL = "/queues/schedules/"


def read_gauge(name):
    (metric,) = [metric for metric in DatabaseCollector().collect() if metric.name == f"deadletters_{name}"]
    return {next(iter(sample.labels.values())): sample.value for sample in metric.samples}


def test_tab_exists_only_for_a_project_with_entries(page):
    assert URL not in get_links(page.get("/queues/"))

    create_row()

    assert URL in get_links(page.get("/queues/"))


def test_faults_come_first_and_each_row_describes_its_entry(page):
    nightly = sends("a.Works", crontab(minute=0, hour=6))
    unknown = {"task": "shop.report", "schedule": type("Workdays", (crontab,), {})()}
    start_beat({"a": nightly, "b": unknown, "c": sends("c.Fails"), "d": sends()}, "Europe/Oslo")
    advance(hours=3)
    record_success("a")
    create_run_letter("c")

    rows = select(page.get(URL), ".schedules tbody tr")

    assert [get_text(row, ".cell-title") for row in rows] == ["d", "c", "b", "a"]
    assert [get_text(row, ".chip") for row in rows] == ["Missed", "Failed", "Not watched", "On time"]
    assert get_text(rows[3], "[data-schedule]") == "At 06:00 (Europe/Oslo)"
    assert get_text(rows[3], "[data-label='Last success']") == "just now"
    assert select_one(rows[3], "[data-label='Next run'] time")["datetime"][11:16] in ("04:00", "05:00")
    assert "c.Fails" in get_text(page.get(get_links(rows[1])[-1]), "main table")


def test_row_links_to_the_admin_for_users_who_may_edit_it(client, admin_client):
    row = create_row()
    url = f"/admin/django_celery_beat/periodictask/{row.pk}/change/"

    assert url in get_links(admin_client.get(URL))
    assert admin_client.get(url).status_code == 200

    client.force_login(create_user("vera", "Viewers", is_staff=True))
    assert url not in get_links(client.get(URL))


def test_rows_that_are_never_due_are_listed(page):
    never = datetime(9999, 12, 31, 23, 59, 30, tzinfo=UTC)
    create_row("starts never", start_time=never, crontab=CrontabSchedule.objects.create(minute="0"))
    create_row("clocked", one_off=True, clocked=ClockedSchedule.objects.create(clocked_time=never))
    create_row("long interval", interval=IntervalSchedule.objects.create(every=2_000_000_000, period="days"))
    create_row("30 February", crontab=CrontabSchedule.objects.create(day_of_month="30", month_of_year="2"))
    create_row("sunrise", solar=SolarSchedule.objects.create(event="sunrise", latitude=1, longitude=2))
    create_row("bad arguments", kwargs="{not JSON")
    start_beat({}, uses_rows=True)

    chips = [get_text(chip) for chip in select(page.get(URL), ".schedules .chip")]

    assert chips == ["Not watched"] * 2 + ["Not due yet"] * 4


def test_names_are_masked_and_stay_text(page):
    secret = secrets.token_hex(12)
    start_beat({f"<b>sync</b> password={secret}": sends(f"sync password={secret}", options={"queue": "<i>q</i>"})})
    advance(hours=3)

    response = page.get(URL)

    assert secret not in response.text
    assert "<b>sync</b>" in get_text(response, ".cell-title")
    assert "<i>q</i>" in get_text(response, "[data-status]")
    assert secret not in str(read_gauge("schedule_missed"))


def test_500_entries_take_as_many_queries_as_two(page):
    def count_queries(size):
        start_beat({f"job {n}": sends(f"jobs.Job{n}", crontab(minute=n % 60)) for n in range(size)})
        advance(hours=3)
        for number in range(0, size, 25):
            create_run_letter(f"job {number}", sent_at=from_now(minutes=-170))
        with CaptureQueriesContext(connection) as queries:
            assert page.get(URL).status_code == 200
            assert len(read_gauge("schedule_missed")) == size
        return len(queries)

    page.get(URL)
    assert count_queries(2) == count_queries(500)
    assert "500 missed" in get_text(page.get(URL), "#schedule-counts")
    assert len(select(page.get(URL + "?after=10"), ".schedules tbody tr")) == 50


def test_gauge_covers_the_watched_entries():
    create_row("missed")
    create_row("disabled", enabled=False)
    create_row("not watched", task="shop.report")
    start_beat({}, uses_rows=True)
    advance(hours=3)
    create_row("new")

    assert read_gauge("schedule_missed") == {"missed": 1, "new": 0}


def test_drainer_times_its_handlers():
    handles(CARTS)(lambda message: None)
    send(CARTS, {})
    send(CARTS, {})

    drain()

    assert TaskCount.objects.get().timed_attempts == 2


def test_queues_shows_the_mean_time_and_the_last_success_even_of_a_monthly_type(page):
    handles("a.Monthly")(lambda message: None)
    count_success(from_now(days=-20), "a.Monthly")
    TaskCount.objects.update(timed_attempts=1, duration_ms=90_000)
    add_counts("wh_inbox", {"b.Busy": {"succeeded": 8}})  # From a build that does not time its handlers.
    add_counts("wh_inbox", {"b.Busy": {"succeeded": 2, "timed_attempts": 2, "duration_ms": 50}})

    rows = {get_text(row, ".cell-title"): row for row in select(page.get("/queues/"), "#idle-types tbody tr")}

    assert get_text(rows["a.Monthly"], "[data-label='Mean time']") == "2 min"
    assert get_text(rows["a.Monthly"], "[data-label='Last success']") == "20 d ago"
    assert get_text(rows["b.Busy"], "[data-label='Mean time']") == "25 ms"


def test_handlers_gauges_have_no_label_from_a_message():
    handles(CARTS)(lambda message: None)
    create_message(message_type="from.Sender", scheduled_for=from_now(minutes=-9))
    assert read_gauge("handler_last_success_timestamp_seconds")[CARTS] == 0

    count_success(at := from_now(days=-20))

    assert read_gauge("handler_last_success_timestamp_seconds")[CARTS] == at.timestamp()
    assert "from.Sender" not in read_gauge("handler_wait_seconds")


def test_wait_counts_only_messages_that_wait_for_a_worker():
    handles(CARTS)(lambda message: None)
    letter = block_stream()
    create_message(message_type=CARTS, scheduled_for=from_now(hours=-4), stream_id=letter.stream_id)
    create_message(message_type=CARTS, scheduled_for=from_now(hours=-3), **lease_columns())
    for _ in range(2):
        send(CARTS, {}, stream="running")
    InboxMessage.objects.filter(scheduled_for__gt=from_now(hours=-1)).update(scheduled_for=from_now(hours=-2))
    Stream.objects.create(queue="wh_inbox", stream_id=stream_uuid("running"), due_at=from_now(), **lease_columns())
    assert read_gauge("handler_wait_seconds")[CARTS] == 0

    create_message(message_type=CARTS, scheduled_for=from_now(minutes=-10))
    assert read_gauge("handler_wait_seconds")[CARTS] == pytest.approx(600, abs=60)

    create_pause(CARTS)
    assert read_gauge("handler_wait_seconds")[CARTS] == 0
