"""Pages and chat messages for single events, with the default settings, an old letter and unrelated traffic."""

from datetime import timedelta
from itertools import cycle

import pytest
from django.utils import timezone

from deadletters.contrib.alerts.models import AlertRule
from deadletters.live_queues.services import dead_letter
from deadletters.models import DeadLetter, FailureGroup, RecoveryStatus
from queues import Delay, append_event, projects
from queues.core.sources import PERSPECTIVES
from queues.models import InboxMessage, PerspectiveEvent
from queues.perspectives import subscribe
from tests.contrib.alerts.traffic import CHARGE, MAIL, ORDER, CardDeclined, GatewayError, Traffic, mentions
from tests.contrib.alerts.week import DAY, HOUR, PARCEL, STOCK

# In one transaction, each step of the clock would leave a version of every row for all later queries to read.
pytestmark = pytest.mark.django_db(transaction=True)

BUG = KeyError("total")


@pytest.fixture
def traffic(timeline, settings):
    """A shop with a letter that has been open for two days. The timeline starts after its notifications."""
    traffic = Traffic(settings, timeline)
    traffic.register(STOCK)
    traffic.send(STOCK, OverflowError("The quantity is too large"), max_attempts=1)
    run(traffic, 2 * DAY, step=DAY)
    timeline.sent.clear()
    timeline.minute = 0
    return traffic


def run(traffic, minutes, each_step=lambda: None, *, step=1):
    """Run the timeline, with one healthy message of an unrelated type in each step."""

    def prepare_step():
        traffic.send(STOCK)
        each_step()
        traffic.maintain()

    traffic.timeline.run(minutes, prepare_step, step=step)


def list_chat(timeline):
    return [notification for _minute, notification in timeline.sent["default"]]


def assert_reports_bug_within_six_minutes(page, traffic, message_type):
    second_failure = traffic.list_failure_times(KeyError)[1]
    assert second_failure <= page.opened_at <= second_failure + 6
    assert mentions(page.notification, message_type, "KeyError")
    assert page.notification.needs_person
    assert page.resolved_at is None


@pytest.mark.slow
def test_bad_deploy_opens_a_new_page_while_an_old_page_is_open(timeline, traffic):
    for _ in range(2):
        traffic.send(MAIL, ZeroDivisionError("division by zero"))
    run(traffic, HOUR, step=5)
    timeline.wait(DAY)

    traffic.deploy("1.1")
    traffic.errors[ORDER] = BUG
    run(traffic, 8, lambda: traffic.send(ORDER))

    old_page, new_page = timeline.list_opened_pages()
    assert old_page.resolved_at is None
    assert_reports_bug_within_six_minutes(new_page, traffic, ORDER)


def page_and_mute(traffic, minutes):
    """Let two mails page with a bug, and mute their group until `minutes` have passed."""
    for _ in range(2):
        traffic.send(MAIL, BUG, max_attempts=1)
    run(traffic, 1)
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(minutes=minutes))
    run(traffic, minutes, step=minutes)
    run(traffic, 1)


@pytest.mark.sweep
@pytest.mark.parametrize("threshold", [2, 1])
@pytest.mark.parametrize(("muted_for", "page_count"), [(23 * HOUR, 2), (DAY, 1)])
def test_letters_page_again_after_a_mute_only_within_a_day(timeline, traffic, threshold, muted_for, page_count):
    AlertRule.objects.filter(channel="pager").update(emergency_threshold=threshold)

    page_and_mute(traffic, muted_for)

    assert len(timeline.list_opened_pages()) == page_count


def test_new_failures_page_after_a_mute_of_a_day(timeline, traffic):
    page_and_mute(traffic, DAY)
    traffic.send(MAIL)
    run(traffic, 10, step=10)

    for _ in range(2):
        traffic.send(MAIL, BUG, max_attempts=1)
    run(traffic, 1)

    _muted_page, new_page = timeline.list_opened_pages()
    assert new_page.opened_at == timeline.minute - 1


@pytest.mark.slow
def test_bug_in_one_mail_of_three_pages_although_the_others_succeed(timeline, traffic):
    errors = cycle([BUG, None, None])

    run(traffic, 10, lambda: traffic.send(MAIL, next(errors)))
    run(traffic, 30, lambda: traffic.send(MAIL, next(errors)), step=5)

    (page,) = timeline.list_opened_pages()
    assert_reports_bug_within_six_minutes(page, traffic, MAIL)


@pytest.mark.slow
def test_three_hours_of_bad_gateway_errors_open_one_page(timeline, traffic):
    traffic.errors[CHARGE] = GatewayError(502)
    run(traffic, 3 * HOUR, lambda: traffic.send(CHARGE), step=5)
    traffic.errors.clear()
    run(traffic, 20, lambda: traffic.send(CHARGE), step=5)

    (page,) = timeline.list_opened_pages()
    assert HOUR <= page.opened_at <= HOUR + 5
    assert mentions(page.notification, CHARGE, "GatewayError")
    assert page.resolved_at is None or page.resolved_at >= traffic.get_finish_time(GatewayError)


@pytest.mark.slow
def test_declined_cards_page_only_when_120_arrive_at_once(timeline, traffic):
    def decline_card():
        traffic.send(CHARGE, CardDeclined("Insufficient funds"))

    run(traffic, 10 * HOUR, decline_card, step=2 * HOUR)
    assert timeline.list_opened_pages() == []

    for _ in range(120):
        decline_card()
    run(traffic, 2)
    run(traffic, 4 * HOUR, decline_card, step=2 * HOUR)

    (page,) = timeline.list_opened_pages()
    assert page.opened_at <= 10 * HOUR + 1
    assert mentions(page.notification, CHARGE, "CardDeclined")
    assert page.resolved_at is None


@pytest.mark.slow
def test_fifty_types_that_break_within_five_minutes_open_at_most_three_pages(timeline, traffic):
    message_types = [f"shop.Import{number}" for number in range(50)]
    traffic.register(*message_types)

    for minute in range(5):
        for message_type in message_types[minute::5]:
            traffic.send(message_type, BUG)
            traffic.send(message_type, BUG)
        run(traffic, 1)
    run(traffic, 6)
    run(traffic, 40, step=10)

    assert DeadLetter.objects.filter(message_type__in=message_types).exists()
    pages = timeline.list_opened_pages()
    assert 1 <= len(pages) <= 3
    assert_reports_bug_within_six_minutes(pages[0], traffic, "shop.Import")


@pytest.mark.slow
def test_chat_hears_once_of_events_that_wait_behind_a_letter_that_an_operator_removed(timeline, traffic, operator):
    projects("revenue", "shop.Sold", independent_streams=True)(lambda _message: None)
    subscribe()
    append_event("order-1", "shop.Sold", {})
    dead_letter(source=PERSPECTIVES, message_id=PerspectiveEvent.objects.get().pk, user=operator, reason="Wrong amount")

    run(traffic, 3 * DAY, lambda: append_event("order-1", "shop.Sold", {}), step=8 * HOUR)

    assert PerspectiveEvent.objects.count() == 9
    (notification,) = list_chat(timeline)
    assert mentions(notification, "revenue") or mentions(notification, "shop.Sold")
    assert not notification.is_success
    assert timeline.list_opened_pages() == []


def render_invoice(order):
    return order["total"]


@pytest.mark.slow
def test_deploy_that_breaks_a_django_task_pages(timeline, traffic, settings):
    from django.tasks import task

    settings.TASKS = {"default": {"BACKEND": "queues.task_backend.QueuesBackend"}}
    invoice_task = task(render_invoice)

    traffic.deploy("1.1")
    run(traffic, 8, lambda: invoice_task.enqueue({}))

    (page,) = timeline.list_opened_pages()
    assert mentions(page.notification, "render_invoice", "KeyError")
    assert page.resolved_at is None


@pytest.mark.slow
def test_deploy_that_breaks_a_run_once_handler_pages(timeline, traffic):
    traffic.register(PARCEL, atomic=False, max_attempts=1)

    traffic.deploy("1.1")
    run(traffic, 8, lambda: traffic.send(PARCEL, BUG))

    (page,) = timeline.list_opened_pages()
    assert_reports_bug_within_six_minutes(page, traffic, PARCEL)


@pytest.mark.slow
def test_deploy_that_breaks_a_type_with_one_message_every_two_hours_pages(timeline, traffic):
    run(traffic, 2 * HOUR, lambda: traffic.send(ORDER), step=2 * HOUR)

    traffic.deploy("1.1")
    traffic.send(ORDER, BUG)
    run(traffic, 2 * HOUR, step=10)
    traffic.send(ORDER, BUG)
    run(traffic, 7)

    (page,) = timeline.list_opened_pages()
    assert_reports_bug_within_six_minutes(page, traffic, ORDER)


@pytest.mark.slow
def test_failure_of_the_first_of_100_messages_in_a_stream_pages(timeline, traffic):
    traffic.register(PARCEL, after_death="hold")

    traffic.deploy("1.1")
    traffic.errors[PARCEL] = BUG
    for _ in range(100):
        traffic.send(PARCEL, stream="parcel-1")
    run(traffic, HOUR, step=5)

    assert InboxMessage.objects.filter(message_type=PARCEL).count() == 99
    (page,) = timeline.list_opened_pages()
    assert mentions(page.notification, PARCEL, "KeyError")
    assert page.resolved_at is None


@pytest.mark.sweep
@pytest.mark.parametrize("error", [BUG, CardDeclined("Insufficient funds")], ids=["bug", "terminal"])
def test_incident_that_goes_quiet_with_an_open_letter_is_not_announced_again(timeline, traffic, error):
    traffic.send(CHARGE, error, max_attempts=1)

    run(traffic, 2 * HOUR, step=40)
    run(traffic, 3 * DAY, step=DAY)

    assert DeadLetter.objects.get(message_type=CHARGE).recovery_status == RecoveryStatus.PENDING
    (notification,) = list_chat(timeline)
    assert mentions(notification, CHARGE, type(error).__name__)


@pytest.mark.slow
def test_notification_about_a_message_that_reaches_max_delays_names_the_limit(timeline, traffic):
    traffic.register(PARCEL, max_delays=2)
    traffic.send(PARCEL, Delay(60))

    run(traffic, 10, step=2)

    (notification,) = list_chat(timeline)
    assert mentions(notification, PARCEL, "max_delays")
    assert timeline.list_opened_pages() == []


def test_many_messages_that_reach_max_delays_do_not_page(timeline, traffic):
    traffic.register(PARCEL, max_delays=1)
    for _ in range(3):
        traffic.send(PARCEL, Delay(60))

    run(traffic, 12, step=4)

    assert DeadLetter.objects.filter(message_type=PARCEL).count() == 3
    assert timeline.list_opened_pages() == []


@pytest.mark.sweep
@pytest.mark.parametrize("max_attempts", [1, 10], ids=["letters", "retrying"])
def test_notification_adds_up_the_messages_of_all_blocked_streams(timeline, traffic, max_attempts):
    traffic.register(PARCEL, after_death="hold")
    traffic.errors[PARCEL] = BUG
    for stream, waiting in enumerate((4, 4, 3, 0)):
        for _ in range(1 + waiting):
            traffic.send(PARCEL, stream=f"parcel-{stream}", max_attempts=max_attempts)

    run(traffic, 20, step=2)

    assert "3 blocked streams: 11." in list_chat(timeline)[0].body
