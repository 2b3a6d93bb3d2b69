"""An ordinary week with the default settings, a chat channel and a pager. `week` has its events."""

import pytest

from queues.models import InboxMessage
from tests.contrib.alerts.traffic import CHARGE, MAIL, ORDER, GatewayError, Traffic, mentions
from tests.contrib.alerts.week import DAY, HOUR, STOCK, Week

# In one transaction, each step of the clock would leave a version of every row for all later queries to read.
pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

MAX_CHAT_MESSAGES = 40


@pytest.mark.parametrize(
    ("seed", "emergencies_overlap"),
    [pytest.param(1, True, marks=pytest.mark.essential), (2, False), (3, True), (4, False), (5, True)],
)
def test_week_pages_only_for_the_bad_deploy_and_the_long_outage(
    timeline, settings, operator, seed, emergencies_overlap
):
    traffic = Traffic(settings, timeline)

    Week(traffic, operator, seed=seed, emergencies_overlap=emergencies_overlap).run()

    print_notifications(timeline)
    assert_healthy_work_is_done(traffic)
    assert len(timeline.list_opened_pages()) == 2
    assert_bad_deploy_pages_within_six_minutes(timeline, traffic)
    assert_outage_pages_after_an_hour(timeline, traffic)
    assert_chat_hears_of_single_failures(timeline, traffic)
    assert_notifications_name_a_type_and_its_error(timeline, traffic)
    assert len(timeline.sent["default"]) + len(timeline.summaries) <= MAX_CHAT_MESSAGES


def print_notifications(timeline):
    """Print the week's notifications, which pytest shows after a failure."""
    lines = []
    for channel, notifications in timeline.sent.items():
        lines.append(f"{channel}: {len(notifications)} notifications")
        for minute, notification in notifications:
            time = f"day {minute // DAY}, {minute % DAY // HOUR:02}:{minute % HOUR:02}"
            lines.append(f"{minute:>6} ({time}) {notification.title}")
    print("\n".join(lines))  # noqa: T201


def assert_healthy_work_is_done(traffic):
    for delivery in traffic.deliveries.values():
        assert delivery.error or delivery.handled_at is not None
    assert not InboxMessage.objects.exists()


def assert_bad_deploy_pages_within_six_minutes(timeline, traffic):
    (page,) = [page for page in timeline.list_opened_pages() if mentions(page.notification, ORDER, "KeyError")]
    second_failure = traffic.list_failure_times(KeyError)[1]
    finished_at = traffic.get_finish_time(KeyError)
    assert second_failure <= page.opened_at <= second_failure + 6
    assert page.resolved_at is not None
    assert finished_at <= page.resolved_at <= finished_at + 5


def assert_outage_pages_after_an_hour(timeline, traffic):
    (page,) = [page for page in timeline.list_opened_pages() if mentions(page.notification, CHARGE, "GatewayError")]
    first_failure = traffic.list_failure_times(GatewayError)[0]
    finished_at = traffic.get_finish_time(GatewayError)
    # Real time passes too, so the stored times can be a minute older than the timeline says.
    assert first_failure + HOUR - 1 <= page.opened_at <= first_failure + HOUR + 5
    assert page.resolved_at is not None
    assert finished_at <= page.resolved_at <= finished_at + 5


def assert_chat_hears_of_single_failures(timeline, traffic):
    for message_type, error_class in [(STOCK, ZeroDivisionError), (MAIL, IndexError)]:
        (failed_at,) = traffic.list_failure_times(error_class)
        chat = [notification for minute, notification in timeline.sent["default"] if minute <= failed_at + 15]
        assert any(mentions(notification, message_type, error_class.__name__) for notification in chat), message_type


def assert_notifications_name_a_type_and_its_error(timeline, traffic):
    failures = set()
    for delivery in traffic.deliveries.values():
        for error_class in delivery.first_failures:
            failures.add((delivery.message_type, error_class.__name__))
    for _minute, notification in timeline.sent["default"] + timeline.sent["pager"]:
        assert any(mentions(notification, message_type, error) for message_type, error in failures), notification
