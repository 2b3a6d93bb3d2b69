"""The edges of each rule for opening and resolving a page, in both directions, with the default settings."""

from dataclasses import replace

import pytest

from deadletters.alerts.channels import AlertNotSent
from deadletters.alerts.services import check_rules
from deadletters.common.exceptions import MessageTooLarge
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, Decision, Disposition, IncidentMessage, TaskCount
from deadletters.reports.backlog import get_backlog
from deadletters.triage.groups.refingerprint import update_groups
from queues import Terminal, append_event, projects, publish
from queues.core.exceptions import ExchangeRefused
from queues.core.registry import registry
from queues.models import InboxMessage
from queues.perspectives import subscribe
from queues.store.controls import database_now
from queues.transports.inbox import InboxTransport
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.queued import create_pause, lease_columns
from tests.support.traffic import CHARGE, MAIL, ORDER, CardDeclined, GatewayError, Traffic, mentions

BUG, OTHER_BUG, DECLINED = KeyError("total"), ZeroDivisionError(), CardDeclined("Insufficient funds")
REFUSED = ConnectionRefusedError()
PARCEL = "shop.SendParcel"
HOUR, DAY = 60, 24 * 60


@pytest.fixture
def traffic(timeline, settings):
    return Traffic(settings, timeline)


@pytest.fixture
def fail(timeline, traffic):
    """Return a function that creates dead letters, and then checks the rules."""

    def create_letters(error, count=1, message_type=ORDER, **options):
        for _ in range(count):
            traffic.send(message_type, error, max_attempts=1, **options)
        drain()
        timeline.check()

    return create_letters


def succeed(traffic, message_type=ORDER):
    traffic.send(message_type)
    drain()


def give_up(timeline, **filters):
    apply_event(list(DeadLetter.objects.filter(**filters).values_list("pk", flat=True)), Event.GIVE_UP)
    timeline.check()


def list_page_times(timeline):
    return [(page.opened_at, page.resolved_at) for page in timeline.list_opened_pages()]


@pytest.mark.parametrize(
    ("minutes", "has_success", "second_error", "second_type", "pages"),
    [
        (59, True, BUG, ORDER, 1),
        (59, True, OTHER_BUG, ORDER, 1),
        (61, True, BUG, ORDER, 0),
        (3 * DAY, False, BUG, ORDER, 1),
        (1, False, BUG, MAIL, 0),
        (1, False, DECLINED, ORDER, 0),
        (1, False, REFUSED, ORDER, 0),
    ],
)
def test_second_failure_pages_only_if_it_is_related(
    timeline, traffic, fail, minutes, has_success, second_error, second_type, pages
):
    fail(BUG)
    if has_success:
        succeed(traffic)
    timeline.wait(minutes)

    fail(second_error, message_type=second_type)

    assert len(timeline.list_opened_pages()) == pages


def test_old_letters_do_not_page_when_the_count_of_the_success_between_them_expires(timeline, traffic, fail):
    for _ in range(2):
        fail(BUG)
        succeed(traffic)
        timeline.wait(4 * DAY)

    TaskCount.objects.all().delete()
    timeline.check()

    assert timeline.get_pages() == []


@pytest.mark.parametrize(("minutes", "pages"), [(30, 1), (DAY, 0)])
def test_source_that_reports_no_successes_pages_only_within_the_hour(timeline, minutes, pages):
    for _ in range(2):
        create_letter(source_table="orders-dlq", cause="imported")
        timeline.check()
        timeline.wait(minutes)

    assert len(timeline.list_opened_pages()) == pages


def test_letters_that_do_not_page_are_listed_on_the_overview(timeline, fail):
    fail(BUG)
    fail(DECLINED, 3)
    timeline.run(3 * HOUR, step=HOUR)

    assert timeline.get_pages() == []
    assert sorted(row.share.letters for row in get_backlog(now=database_now()).needing_person) == [1, 3]


@pytest.mark.parametrize(
    ("minutes", "error", "message_type", "count", "pages"),
    [
        (4, BUG, MAIL, 2, 1),
        (6, BUG, MAIL, 2, 2),
        (6, OTHER_BUG, ORDER, 2, 2),
        (6, OTHER_BUG, ORDER, 1, 1),
        (3 * HOUR, BUG, ORDER, 2, 1),
        (2 * DAY, BUG, ORDER, 2, 2),
    ],
)
def test_only_a_later_emergency_opens_another_page(timeline, traffic, fail, minutes, error, message_type, count, pages):
    fail(BUG, 2)
    succeed(traffic)
    timeline.wait(minutes)

    fail(error, count, message_type)

    assert len(timeline.list_opened_pages()) == pages


def test_bug_that_is_deployed_again_pages_again_although_one_letter_is_left(timeline, traffic, fail):
    timeline.run(1, lambda: traffic.deploy("1.1"))
    traffic.errors[ORDER] = BUG
    fail(None, 2)
    fail(BUG)
    traffic.errors.clear()
    traffic.deploy("1.2")
    timeline.run(3, traffic.maintain)
    timeline.wait(2 * HOUR)

    fail(BUG, 2)

    assert list_page_times(timeline) == [(1, None), (124, None)]


def test_shared_page_resolves_with_its_last_emergency_despite_unrelated_letters(timeline, fail):
    fail(BUG, 2)
    fail(BUG, 2, MAIL)
    fail(DECLINED)
    fail(BUG, 1, CHARGE)

    give_up(timeline, message_type=ORDER, error_class="KeyError")
    timeline.wait(1)
    give_up(timeline, message_type=MAIL)

    assert list_page_times(timeline) == [(0, 1)]


def test_only_the_hold_of_an_operator_resolves_a_page(timeline, fail):
    fail(BUG, 2)
    apply_event(list(DeadLetter.objects.values_list("pk", flat=True)), Event.HOLD, Decision.EXHAUSTED)
    timeline.run(1)

    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    timeline.check()

    assert list_page_times(timeline) == [(0, 1)]


def test_paused_type_pages_only_after_it_is_resumed(timeline, traffic):
    for _ in range(2):
        traffic.send(ORDER, BUG)
    timeline.run(4, step=2)
    pause = create_pause(ORDER)
    timeline.run(20, step=10)
    assert timeline.sent == {}

    pause.delete()
    timeline.work()

    assert list_page_times(timeline) == [(24, None)]


def test_messages_that_failed_once_and_wait_behind_a_backlog_are_not_reported(timeline, traffic):
    for _ in range(2):
        traffic.send(ORDER, BUG)
    drain()
    traffic.send(ORDER)
    timeline.wait(10)
    InboxMessage.objects.filter(attempts=0).update(**lease_columns())

    timeline.check()

    assert IncidentMessage.objects.exists()
    assert timeline.sent == {}


def test_types_that_become_overdue_while_no_worker_runs_share_a_page(timeline, traffic):
    for message_type in (ORDER, MAIL):
        traffic.send(message_type)
        timeline.wait(20)
        timeline.check()

    timeline.work()

    assert list_page_times(timeline) == [(20, 40)]


def test_outage_with_several_errors_opens_one_page(timeline, fail):
    for error in (REFUSED, GatewayError(503), GatewayError(502), REFUSED, REFUSED):
        fail(error)
        timeline.wait(30)

    assert list_page_times(timeline) == [(60, None)]


def test_card_that_is_declined_after_an_outage_does_not_keep_its_page_open(timeline, traffic):
    charge = traffic.send(CHARGE, REFUSED)
    timeline.run(90, step=30)

    charge.error = DECLINED
    timeline.work()

    assert list_page_times(timeline) == [(60, 90)]
    assert mentions(timeline.sent["default"][-1][1], CHARGE, "CardDeclined")


@pytest.mark.parametrize(("has_ended", "expected"), [(True, []), (False, [(60, None)])])
def test_letters_of_a_handler_that_runs_once_page_only_if_the_outage_lasts(
    timeline, traffic, fail, has_ended, expected
):
    traffic.register(PARCEL, atomic=False, max_attempts=1)
    fail(REFUSED, 2, PARCEL)
    if has_ended:
        succeed(traffic, PARCEL)

    timeline.run(90, step=30)

    assert timeline.sent["default"][0][1].needs_person
    assert list_page_times(timeline) == expected


@pytest.mark.parametrize(("error", "pages"), [(BUG, 1), (DECLINED, 0), (Terminal(KeyError("card")), 0)])
def test_handler_that_is_not_repeatable_pages_unless_it_has_raised_terminal(timeline, fail, error, pages):
    registry.add(replace(registry.get(ORDER), type=PARCEL, is_repeatable=False))  # As for `django.tasks`.

    fail(error, 2, PARCEL)

    assert DeadLetter.objects.filter(cause="terminal").count() == 2
    assert len(timeline.list_opened_pages()) == pages


@pytest.mark.parametrize(("error_class", "pages"), [(ExchangeRefused, 1), (MessageTooLarge, 1), (Terminal, 0)])
def test_refusal_of_a_broker_pages_although_it_is_stored_as_terminal(timeline, monkeypatch, error_class, pages):
    def refuse(_transport, _message):
        raise error_class

    monkeypatch.setattr(InboxTransport, "publish", refuse)
    for _ in range(2):
        publish("shop.Shipped", {}, destination="here", max_attempts=1)

    timeline.work()

    assert DeadLetter.objects.filter(cause="terminal").count() == 2
    assert len(timeline.list_opened_pages()) == pages


def test_recurring_terminal_error_is_announced_once_a_day_and_never_ends(timeline, fail):
    for _ in range(6):
        fail(DECLINED)
        give_up(timeline, recovery_status=0)
        timeline.wait(9 * HOUR)

    assert [minute for minute, _notification in timeline.sent["default"]] == [0, 27 * HOUR]


@pytest.mark.slow
@pytest.mark.parametrize(("minutes", "count", "pages"), [(50, 49, 0), (50, 50, 1), (70, 50, 0)])
def test_terminal_letters_page_at_100_within_an_hour(timeline, fail, minutes, count, pages):
    fail(DECLINED, 50)
    timeline.wait(minutes)

    fail(DECLINED, count)

    assert len(timeline.list_opened_pages()) == pages


@pytest.mark.slow
def test_page_about_terminal_letters_covers_only_its_burst(timeline, fail):
    for _ in range(2):
        fail(DECLINED, 100)
        timeline.wait(40)
    burst_ids = list(DeadLetter.objects.values_list("pk", flat=True))
    timeline.wait(30)
    fail(DECLINED)

    give_up(timeline, pk__in=burst_ids)

    assert list_page_times(timeline) == [(0, 110)]


@pytest.mark.slow
def test_terminal_letter_pages_once_its_stream_has_grown_to_100_messages(timeline, traffic, fail):
    traffic.register(PARCEL, after_death="hold")
    fail(DECLINED, 1, PARCEL, stream="parcel-1")
    for _ in range(98):
        traffic.send(PARCEL, stream="parcel-1")
    timeline.run(2 * DAY, step=DAY)

    timeline.run(1, lambda: traffic.send(PARCEL, stream="parcel-1"))
    give_up(timeline)

    assert list_page_times(timeline) == [(2 * DAY, 2 * DAY + 1)]


@pytest.mark.parametrize(
    ("error", "is_sequential", "pages"), [(BUG, True, 1), (DECLINED, True, 1), (REFUSED, True, 0), (BUG, False, 0)]
)
def test_one_failure_pages_if_it_blocks_a_whole_perspective(timeline, error, is_sequential, pages):
    @projects("revenue", "shop.Sold", independent_streams=not is_sequential)
    def apply(_message):
        raise error.with_traceback(None)

    subscribe()
    append_event("order-1", "shop.Sold", {})

    timeline.run(10, step=5)

    assert len(timeline.get_titles()) == 1
    assert len(timeline.list_opened_pages()) == pages


def test_check_that_fails_loses_neither_a_page_nor_its_resolution(timeline, traffic):
    def check_with_failing_channels():
        def refuse(_channel, _notification):
            raise AlertNotSent

        update_groups()
        assert check_rules(refuse) == (0, 2)
        timeline.wait(1)

    for _ in range(2):
        traffic.send(ORDER, BUG, max_attempts=1)
    drain()
    check_with_failing_channels()
    timeline.check()
    apply_event(list(DeadLetter.objects.values_list("pk", flat=True)), Event.GIVE_UP)
    check_with_failing_channels()
    timeline.check()

    assert list_page_times(timeline) == [(1, 2)]
    assert len(timeline.get_titles()) == 2
