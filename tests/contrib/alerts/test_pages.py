"""The edges of each rule for opening and resolving a page, in both directions, with the default settings."""

from dataclasses import replace

import pytest

from deadletters.common.exceptions import MessageTooLarge
from deadletters.contrib.alerts.channels import AlertNotSent
from deadletters.contrib.alerts.models import IncidentMessage
from deadletters.contrib.alerts.services import check_rules
from deadletters.groups.refingerprint import update_groups
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import DeadLetter, Decision, Disposition, TaskCount
from deadletters.web.overview.backlog import get_backlog
from queues import Terminal, append_event, projects, publish
from queues.core.exceptions import ExchangeRefused, NotReady
from queues.core.registry import registry
from queues.models import InboxMessage
from queues.perspectives import subscribe
from queues.store.controls import database_now
from queues.transports.inbox import InboxTransport
from tests.contrib.alerts.traffic import CHARGE, MAIL, ORDER, CardDeclined, GatewayError, Traffic, mentions
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.queued import create_pause, create_worker, lease_columns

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
    assert sorted(row.share.letters for row in get_backlog(now=database_now()).needing_attention) == [1, 3]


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


@pytest.mark.parametrize(
    ("is_fixed", "is_deployed", "minutes", "pages"),
    [
        (True, True, 30, 2),
        (True, False, 30, 1),
        (False, True, 30, 1),
        (True, False, 2 * HOUR, 2),
        (False, True, 2 * HOUR, 1),
        (False, False, 2 * HOUR, 1),
    ],
)
def test_bug_with_an_open_page_pages_again_if_it_had_gone(
    timeline, traffic, fail, is_fixed, is_deployed, minutes, pages
):
    timeline.run(1, lambda: traffic.deploy("1.1"))
    fail(BUG, 2)
    retrying = traffic.send(ORDER, BUG)
    timeline.run(4, step=2)
    if is_fixed:
        retrying.error = None
    if is_deployed:
        traffic.deploy("1.2")
    timeline.run(2, lambda: traffic.send(ORDER))
    timeline.wait(minutes)

    drain()
    fail(BUG, 2)

    assert [page.resolved_at for page in timeline.list_opened_pages()] == [None] * pages


@pytest.mark.parametrize(
    ("other_error", "error", "batches"),
    [
        (OTHER_BUG, BUG, [2]),
        (OTHER_BUG, BUG, [1, 1]),
        pytest.param(Terminal("Invalid address"), DECLINED, [99, 1], marks=pytest.mark.slow),
    ],
)
def test_earlier_letter_with_another_error_does_not_keep_a_page_open(timeline, fail, other_error, error, batches):
    fail(other_error)
    timeline.wait(40)
    for count in batches:
        fail(error, count)
    timeline.run(1)

    give_up(timeline, error_class__endswith=type(error).__name__)
    timeline.check()

    assert list_page_times(timeline) == [(40, 41)]
    assert len([title for title in timeline.get_titles() if "ended" in title]) == 1


@pytest.mark.slow
def test_bad_build_that_returns_after_its_rollback_pages_again_although_one_letter_is_left(timeline, traffic, fail):
    timeline.run(1, lambda: traffic.deploy("1.0"))
    timeline.run(1, lambda: traffic.deploy("1.1"))
    traffic.errors[ORDER] = BUG
    fail(None, 2)
    fail(BUG)
    traffic.errors.clear()
    traffic.deploy("1.0")
    timeline.run(3, traffic.maintain)
    timeline.wait(30)

    traffic.deploy("1.1")
    timeline.run(1)
    fail(BUG, 2)

    assert list_page_times(timeline) == [(2, None), (36, None)]


def test_page_about_two_different_errors_waits_for_both(timeline, fail):
    fail(BUG)
    fail(OTHER_BUG)

    give_up(timeline, error_class="KeyError")
    timeline.check()

    assert list_page_times(timeline) == [(0, None)]


def test_one_odd_error_during_a_short_outage_does_not_page(timeline, traffic):
    charges = [traffic.send(CHARGE, REFUSED) for _ in range(2)]
    timeline.run(10, step=5)
    for charge in charges:
        charge.error, charge.transient_error = None, ValueError("The reply is not JSON")

    timeline.run(10, step=5)

    assert not InboxMessage.objects.exists()
    assert timeline.get_pages() == []


@pytest.mark.parametrize(("minutes", "outage_pages"), [(15, []), (90, [(60, 90)])])
def test_bug_that_follows_an_outage_gets_its_own_page(timeline, traffic, minutes, outage_pages):
    traffic.errors[CHARGE] = REFUSED
    for _ in range(2):
        traffic.send(CHARGE, max_attempts=4)
    timeline.run(minutes, step=minutes // 3)

    traffic.errors[CHARGE] = BUG
    drain()
    assert check_rules() == (0, 0)  # The letters have no group yet.
    timeline.check()

    assert list_page_times(timeline) == [*outage_pages, (minutes, None)]
    assert "KeyError" in timeline.list_opened_pages()[-1].notification.title


def test_outage_that_has_cleared_during_a_pause_does_not_page_at_the_resume(timeline, traffic):
    charge = traffic.send(CHARGE, REFUSED)
    timeline.run(15, step=5)
    pause = create_pause(CHARGE)
    timeline.run(90, step=90)
    charge.error = None
    create_worker()

    pause.delete()
    timeline.check()
    timeline.run(2)

    assert timeline.get_pages() == []


def test_isolated_failures_of_a_handler_that_runs_once_are_no_long_outage(timeline, traffic, fail):
    traffic.register(PARCEL, atomic=False, max_attempts=1)
    for _ in range(3):
        succeed(traffic, PARCEL)
        fail(GatewayError(503), 1, PARCEL)
        timeline.wait(40)

    timeline.run(2 * HOUR, step=HOUR)

    assert timeline.get_pages() == []


@pytest.mark.sweep
@pytest.mark.parametrize("error", [BUG, DECLINED])
def test_chat_hears_once_of_messages_behind_a_held_letter(timeline, traffic, fail, error):
    traffic.register(PARCEL, after_death="hold")
    fail(error, 1, PARCEL, stream="parcel-1")
    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    timeline.run(2 * HOUR, step=2 * HOUR)
    timeline.sent.clear()

    timeline.run(3 * DAY, lambda: traffic.send(PARCEL, stream="parcel-1"), step=DAY)

    (title,) = timeline.get_titles()
    assert title.startswith("Action needed. Incident blocked a stream")
    assert timeline.get_pages() == []


@pytest.mark.slow
def test_chat_hears_that_a_backlog_of_retries_has_grown(timeline, traffic):
    traffic.send(CHARGE, REFUSED)
    timeline.run(10, step=5)
    for _ in range(120):
        traffic.send(CHARGE, REFUSED)

    timeline.run(6, step=2)

    _start, growth = (notification for _minute, notification in timeline.sent["default"])
    assert "Messages queued: 121." in growth.body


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


@pytest.mark.slow
def test_unreachable_destination_keeps_one_page_when_its_messages_become_letters(timeline, monkeypatch):
    def refuse(_transport, _message):
        raise NotReady("Connection refused")

    monkeypatch.setattr(InboxTransport, "publish", refuse)
    timeline.run(2 * HOUR, lambda: publish("shop.Shipped", {}, destination="here", max_attempts=1), step=HOUR)

    timeline.wait(3 * DAY)
    timeline.run(4 * HOUR, step=HOUR)

    assert DeadLetter.objects.count() == 2
    assert list_page_times(timeline) == [(HOUR, None)]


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
    registry.add(replace(registry.get(ORDER), type=PARCEL, allows_automatic_recovery=False))  # As for `django.tasks`.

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


@pytest.mark.slow
def test_recurring_terminal_error_is_announced_once_a_day_and_never_ends(timeline, fail):
    for _ in range(6):
        fail(DECLINED)
        give_up(timeline, recovery_status=0)
        timeline.wait(9 * HOUR)

    assert [minute for minute, _notification in timeline.sent["default"]] == [0, 27 * HOUR]


@pytest.mark.slow
@pytest.mark.parametrize(("minutes", "count", "pages"), [(50, 49, 0), (50, 50, 1), (70, 50, 0)])
def test_terminal_letters_page_at_100_within_an_hour(timeline, traffic, fail, minutes, count, pages):
    fail(DECLINED, 50)
    succeed(traffic)
    timeline.wait(minutes)

    fail(DECLINED, count)

    assert len(timeline.list_opened_pages()) == pages


@pytest.mark.slow
def test_page_about_terminal_letters_covers_only_its_burst(timeline, traffic, fail):
    for _ in range(2):
        fail(DECLINED, 100)
        timeline.wait(40)
    burst_ids = list(DeadLetter.objects.values_list("pk", flat=True))
    timeline.wait(30)
    succeed(traffic)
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
