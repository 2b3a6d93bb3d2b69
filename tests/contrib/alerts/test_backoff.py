"""Alerts about a handler whose own backoff lasts for hours, with the default rules and an old letter of its type."""

from datetime import timedelta

import pytest

from deadletters.contrib.alerts.incidents import lanes
from deadletters.contrib.alerts.models import AlertRule
from deadletters.models import TaskCount
from queues.core.sources import INBOX
from queues.drainer import drain_inline
from queues.store.controls import database_now
from tests.contrib.alerts.traffic import GatewayError, Traffic
from tests.contrib.alerts.week import DAY, HOUR
from tests.support.draining import drain
from tests.support.html import get_text
from tests.support.isolation import fresh_tables

WEBHOOK = "shop.DeliverWebhook"
OUTAGE = GatewayError(503)
TITLE = f"GatewayError [HTTP 503] in {WEBHOOK}"
STARTED = f"Retrying automatically. Incident started: {TITLE}"


@pytest.fixture
def traffic(timeline, settings):
    """A type with a first delay of an hour. One of its messages has just succeeded."""
    traffic = Traffic(settings, timeline)
    traffic.register(WEBHOOK, backoff=[timedelta(hours=1), timedelta(hours=2)])
    traffic.send(WEBHOOK, OverflowError("The body is too large"), max_attempts=1)
    timeline.run(2 * DAY, step=DAY)
    run(traffic, 1, None, step=1)
    timeline.sent.clear()
    timeline.minute = 0
    return traffic


def run(traffic, minutes, *errors, step, **send_options):
    """Run the timeline. In each step, send one webhook for each of `errors`, where None is a healthy endpoint."""

    def send_webhooks():
        for error in errors:
            traffic.send(WEBHOOK, error, **send_options)

    traffic.timeline.run(minutes, send_webhooks, step=step)


@pytest.mark.parametrize("stream", [None, "endpoint-1"])
def test_long_delay_is_reported_after_five_minutes(timeline, traffic, admin_client, stream):
    traffic.send(WEBHOOK, OUTAGE, stream=stream)

    run(traffic, 9, None, step=3)

    ((minute, notification),) = timeline.sent["default"]
    assert (minute, notification.title) == (6, STARTED)
    assert "will become an emergency" not in notification.body
    assert WEBHOOK in get_text(admin_client.get("/?list=retrying"), "#overview-retrying")


@pytest.mark.slow
def test_endpoint_that_is_down_for_hours_pages_nobody_even_in_a_quiet_night(timeline, traffic):
    run(traffic, 3 * HOUR, OUTAGE, None, step=20)
    traffic.send(WEBHOOK, OUTAGE)  # The last message of the day happens to be for that endpoint.
    run(traffic, 6 * HOUR, step=HOUR)
    for delivery in traffic.deliveries.values():
        delivery.error = None
    run(traffic, 4 * HOUR, None, step=HOUR)

    assert timeline.get_titles() == [STARTED, f"No action needed. Incident ended: {TITLE}"]
    assert timeline.get_pages() == []


@pytest.mark.slow
@pytest.mark.parametrize("stream", [None, "endpoint-1"])
def test_few_messages_for_one_endpoint_just_before_a_quiet_night_page_nobody(timeline, traffic, stream):
    run(traffic, HOUR, None, step=30)
    run(traffic, 1, OUTAGE, OUTAGE, OUTAGE, step=1, stream=stream)

    run(traffic, 4 * HOUR, step=HOUR)

    assert timeline.get_titles() == [STARTED]
    assert timeline.get_pages() == []


@pytest.mark.slow
def test_only_message_of_a_quiet_night_pages_nobody(timeline, traffic):
    timeline.wait(3 * HOUR)
    traffic.send(WEBHOOK, OUTAGE)

    run(traffic, 3 * HOUR, step=HOUR)

    assert timeline.get_pages() == []


@pytest.mark.slow
def test_page_resolves_when_other_messages_succeed_again(timeline, traffic):
    run(traffic, 80, OUTAGE, step=10)
    assert timeline.get_pages() == [(HOUR, "trigger")]
    announced = timeline.get_titles()

    run(traffic, 30, None, step=10)
    run(traffic, 3 * HOUR, step=HOUR)

    assert [action for _minute, action in timeline.get_pages()] == ["trigger", "resolve"]
    assert timeline.get_titles() == announced  # The incident goes on, because its messages are still waiting.


@pytest.mark.slow
@pytest.mark.parametrize("stream", [None, "all"])
def test_outage_of_the_whole_type_pages_after_an_hour_although_an_endpoint_was_already_down(timeline, traffic, stream):
    run(traffic, 2 * HOUR, OUTAGE, None, step=30)

    run(traffic, 80, OUTAGE, step=10, stream=stream)

    assert timeline.get_pages() == [(3 * HOUR, "trigger")]


@pytest.mark.slow
def test_outage_of_a_busy_type_pages_after_an_hour(timeline, traffic):
    run(traffic, 65, *[OUTAGE] * 50, step=5)

    assert timeline.get_pages() == [(HOUR, "trigger")]


@pytest.mark.slow
def test_single_message_of_an_idle_type_pages_after_an_hour(timeline, traffic):
    timeline.wait(DAY)
    traffic.send(WEBHOOK, OUTAGE)

    run(traffic, 90, step=30)

    assert timeline.get_pages() == [(DAY + HOUR, "trigger")]


@pytest.mark.slow
@pytest.mark.parametrize(("task", "pages"), [("", 0), (WEBHOOK, 1)])
@pytest.mark.parametrize("error", [OUTAGE, GatewayError(404)], ids=["503", "404"])
def test_letters_of_a_broken_endpoint_page_only_if_every_message_matters(timeline, traffic, error, task, pages):
    AlertRule.objects.filter(channel="pager").update(emergency_threshold=1, message_type=task)
    for _ in range(2):
        traffic.send(WEBHOOK, error, max_attempts=3)

    run(traffic, 350, None, step=70)

    assert len([page for page in timeline.list_opened_pages() if "GatewayError" in page.notification.title]) == pages


@pytest.mark.slow
@pytest.mark.parametrize("max_attempts", [1, 10], ids=["letters", "queued"])
def test_http_errors_of_the_whole_type_page_after_an_hour(timeline, traffic, max_attempts):
    run(traffic, 80, GatewayError(401), step=10, max_attempts=max_attempts)

    assert timeline.get_pages() == [(HOUR, "trigger")]


@pytest.mark.slow
@pytest.mark.parametrize("errors", [[KeyError("url")], [KeyError("url"), OUTAGE, None]], ids=["all", "some"])
def test_bug_pages_before_its_first_retry(timeline, traffic, errors):
    traffic.deploy("2.0")

    run(traffic, 8, *errors, step=1)

    assert timeline.get_pages() == [(6, "trigger")]


@pytest.mark.parametrize("minutes", [10, 58], ids=["retry far ahead", "retry soon"])
@pytest.mark.parametrize("has_due_message", [False, True])
@pytest.mark.slow
def test_waiting_retry_neither_hides_nor_imitates_missing_workers(timeline, traffic, minutes, has_due_message):
    run(traffic, 1, OUTAGE, None, step=1)
    if has_due_message:
        traffic.send(WEBHOOK)
    timeline.wait(minutes)

    timeline.check()

    pages = timeline.list_opened_pages()
    assert len(pages) == int(has_due_message)
    assert all("no worker runs them" in page.notification.body for page in pages)


def test_backlog_that_is_failing_slowly_is_not_blamed_on_the_workers(timeline, traffic):
    for _ in range(3):
        traffic.send(WEBHOOK, OUTAGE)
    timeline.wait(10)
    drain_inline(INBOX, should_stop=lambda: bool(traffic.list_failure_times(GatewayError)))
    timeline.wait(2)

    timeline.check()

    assert timeline.sent == {}


def test_failure_from_hours_ago_is_found_in_a_type_that_has_only_succeeded_since(timeline, traffic):
    traffic.send(WEBHOOK, OUTAGE)
    drain()
    TaskCount.objects.all().delete()  # The stepped clock does not move the hours of the counts.
    timeline.wait(30)

    run(traffic, 1, None, step=1)

    assert timeline.get_titles() == [STARTED]


def test_scheduled_messages_are_neither_read_nor_reported(timeline, traffic, sql):
    rows_read = """
        SELECT sum(pg_stat_get_xact_tuples_returned(indexrelid)) + pg_stat_get_xact_tuples_returned(indrelid) AS n
          FROM pg_index WHERE indrelid = 'wh_inbox'::regclass GROUP BY indrelid
    """
    with fresh_tables("wh_inbox"):
        sql("TRUNCATE wh_inbox")
        sql(
            "INSERT INTO wh_inbox (message_id, message_type, event_data, scheduled_for)"
            " SELECT gen_random_uuid(), %s, '1', now() + interval '20 minutes' + n * interval '2 seconds'"
            " FROM generate_series(1, 3000) n",
            WEBHOOK,
        )
    traffic.send(WEBHOOK, OUTAGE)
    run(traffic, 10, step=5)
    before = sql(rows_read)[0]["n"]

    lanes.find_lanes(INBOX, database_now())

    assert sql(rows_read)[0]["n"] - before < 100
    assert timeline.get_titles() == [STARTED]


@pytest.mark.slow
def test_long_queue_behind_an_outage_pages_only_after_a_day_without_a_success(timeline, traffic):
    for _ in range(100):
        traffic.send(WEBHOOK, OUTAGE, stream="endpoint-1", max_attempts=100)
    run(traffic, 40, None, step=40)
    for _ in range(2):  # A quiet night has one other webhook every two hours.
        run(traffic, 80, step=40)
        run(traffic, 40, None, step=40)
    run(traffic, DAY - 4 * HOUR, step=4 * HOUR)
    assert timeline.get_pages() == []

    run(traffic, 6 * HOUR, step=2 * HOUR)

    assert [action for _minute, action in timeline.get_pages()] == ["trigger"]


@pytest.mark.slow
def test_outage_of_the_whole_type_with_several_errors_opens_one_page(timeline, traffic):
    run(traffic, 20, GatewayError(502), GatewayError(503), TimeoutError(), step=10)

    run(traffic, 2 * HOUR, step=20)

    assert len(timeline.list_opened_pages()) == 1
