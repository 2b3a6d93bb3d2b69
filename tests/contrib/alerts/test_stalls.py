"""Work that fails or waits is reported before it has letters.

Attempts, delays and policies are the defaults. The rules page for a single message; `test_emergencies` has the default.
"""

from datetime import timedelta
from uuid import uuid4

import pytest
from django.db.models import Sum

from deadletters.contrib.alerts.incidents import lanes
from deadletters.contrib.alerts.models import AlertRule, Incident, IncidentScope
from deadletters.groups.refingerprint import update_groups
from deadletters.groups.services import change_group
from deadletters.models import DeadLetter, Disposition, FailureGroup, TaskCount
from queues import Delay, Terminal, append_event, handles, projects, publish, send
from queues.core.exceptions import NotReady
from queues.core.sources import INBOX, OUTBOX, STOPPED_UNTIL
from queues.drainer import drain_inline
from queues.maintenance import beat_watch
from queues.models import InboxMessage, Stream
from queues.perspectives import subscribe
from queues.transports.inbox import InboxTransport
from tests.support.admin_rows import admin_url
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.html import get_form_data
from tests.support.queued import create_pause, create_worker, lease_columns
from tests.support.waiting import create_policy

ORDER = "shop.PlaceOrder"


class Orders:
    """A handler that raises `error`, unless that is None."""

    def __init__(self):
        self.error = KeyError("total")
        handles(ORDER, after_death="hold")(self.handle)

    def handle(self, message):
        if self.error:
            raise self.error.with_traceback(None)

    def place(self, **options):
        send(ORDER, {}, **options)


@pytest.fixture(autouse=True)
def page_for_one_message(timeline):
    AlertRule.objects.update(emergency_threshold=1)


@pytest.fixture
def orders(timeline):
    return Orders()


def test_bug_pages_within_six_minutes_and_names_the_type_the_build_and_the_backlog(timeline, orders):
    timeline.run(7, orders.place)

    ((minute, notification),) = timeline.sent["default"]
    assert minute == 5
    assert notification.title == f"Emergency. Incident started: KeyError in {ORDER}"
    assert notification.needs_person
    assert "build 1.0" in notification.body
    assert "Messages queued: 6." in notification.body
    assert "KeyError" in notification.body
    assert notification.link == "https://shop.example/queues/inbox/"
    assert timeline.get_pages() == [(5, "trigger")]


@pytest.mark.slow
def test_blocked_perspective_is_named_once_before_it_has_a_letter(timeline):
    @projects("revenue", "shop.Sold", independent_streams=True)
    def apply(message):
        raise KeyError("total")

    subscribe()
    # With the longest jitter, and rounded up to these steps, the ten attempts take over half an hour.
    timeline.run(36, lambda: append_event(f"order-{uuid4()}", "shop.Sold", {}), step=2)

    ((_minute, start),) = timeline.sent["default"]
    assert DeadLetter.objects.exists()
    assert start.title.endswith("KeyError in revenue")
    assert "Messages queued: 4." in start.body
    assert "Perspective: revenue\nMessage type: shop.Sold" in start.body
    assert timeline.get_pages() == [(6, "trigger")]


def test_incident_ends_when_its_messages_succeed(timeline, orders):
    timeline.run(6, orders.place)
    orders.error = None
    timeline.run(2, orders.place)
    timeline.run(10, step=5)

    assert timeline.get_titles()[1:] == [f"No action needed. Incident ended: KeyError in {ORDER}"]
    assert [action for _minute, action in timeline.get_pages()] == ["trigger", "resolve"]
    assert len({notification.key for _minute, notification in timeline.sent["pager"]}) == 1
    assert not Incident.objects.exclude(due_at=None).exists()


@pytest.mark.slow
def test_page_stays_open_when_the_messages_become_letters_and_until_those_are_dealt_with(timeline, orders):
    orders.place()
    timeline.run(60, step=5)
    assert not InboxMessage.objects.exists()
    assert timeline.get_pages() == [(5, "trigger")]

    orders.error = None
    timeline.run(2, orders.place)
    assert timeline.get_pages() == [(5, "trigger")]

    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    timeline.run(1)
    assert timeline.get_pages() == [(5, "trigger"), (62, "resolve")]


@pytest.mark.slow
def test_later_emergency_gets_one_page_of_its_own(timeline, orders):
    orders.place()
    timeline.run(70, step=5)
    handles("shop.Refund")(lambda _message: 1 / 0)
    send("shop.Refund", {})
    timeline.run(55, step=5)

    first, second = (notification for _minute, notification in timeline.sent["pager"])
    assert second.key != first.key


@pytest.mark.slow
def test_pausing_a_failing_type_leaves_its_page_open(timeline, orders):
    timeline.run(6, orders.place)
    create_pause(ORDER)
    timeline.run(1)

    assert len(timeline.get_titles()) == 1
    assert timeline.get_pages() == [(5, "trigger")]


@pytest.mark.parametrize("is_own_policy", [False, True])
@pytest.mark.slow
def test_outage_is_announced_with_its_next_retry_and_pages_nobody(timeline, orders, is_own_policy):
    if is_own_policy:
        create_policy(message_type=ORDER, error_class="KeyError")
    else:
        orders.error = ConnectionRefusedError()
    timeline.run(10, orders.place)

    ((_minute, notification),) = timeline.sent["default"]
    assert notification.title == f"Retrying automatically. Incident started: {type(orders.error).__name__} in {ORDER}"
    assert notification.body.startswith("A retry is due at ")
    assert not notification.needs_person
    assert timeline.get_pages() == []


@pytest.mark.slow
def test_bug_during_an_outage_pages(timeline, orders):
    orders.error = ConnectionRefusedError()
    timeline.run(6, orders.place)
    orders.error = KeyError()
    timeline.run(8, orders.place)

    (page,) = timeline.list_opened_pages()
    assert page.opened_at <= 11
    assert "KeyError" in page.notification.title


@pytest.mark.parametrize(("minutes", "called_at"), [(60, 60), (20, 20)])
@pytest.mark.slow
def test_broker_that_is_down_names_its_destination_and_calls_after_the_rules_time(
    timeline, monkeypatch, minutes, called_at
):
    def refuse(_transport, _message):
        raise NotReady("Connection refused")

    monkeypatch.setattr(InboxTransport, "publish", refuse)
    AlertRule.objects.update(outage_minutes=minutes)
    publish("shop.Shipped", {}, destination="here")
    timeline.run(70, step=5)
    timeline.run(420, step=60)

    start, call = (notification for _minute, notification in timeline.sent["default"])
    assert start.title == "Retrying automatically. Incident started: Destination unreachable in here"
    assert "Connection refused" in start.body
    assert call.title == "Emergency. Incident escalated: Destination unreachable in here"
    assert timeline.get_pages() == [(called_at, "trigger")]

    monkeypatch.undo()
    timeline.run(10, step=5)
    assert timeline.get_pages()[1][1] == "resolve"
    assert TaskCount.objects.get(source=OUTBOX, task="here", succeeded=1).last_success_at


@pytest.mark.slow
def test_fifty_types_in_two_batches_give_two_notifications_and_one_page(timeline):
    names = [f"shop.Task{number}" for number in range(50)]
    for name in names:
        handles(name)(lambda _message: 1 / 0)
    for batch in (names[:20], names[20:]):
        for name in batch:
            send(name, {})
        timeline.run(1)
    timeline.run(9, step=3)

    first, second = (notification.body for _minute, notification in timeline.sent["default"])
    assert [name for name in names if name not in first + second] == []
    assert len(timeline.list_opened_pages()) == 1


@pytest.mark.parametrize("stream", [None, "order-1"])
def test_overdue_work_is_reported_without_any_worker(timeline, orders, stream):
    orders.place(stream=stream)
    timeline.wait(6)

    timeline.check()

    ((_minute, notification),) = timeline.sent["pager"]
    assert "no worker runs them" in notification.body
    assert "No worker is running." in notification.body


@pytest.mark.parametrize("stream", [None, "report-1"])
def test_dedicated_queue_without_a_worker_pages_while_the_inbox_is_drained(timeline, stream):
    handles("shop.Report", celery_queue="reports")(lambda message: None)
    send("shop.Report", {}, stream=stream)
    build = {"types": ["shop.Report"], "dedicated_types": {"shop.Report": "reports"}}

    for minutes in (6, 2):
        timeline.wait(minutes)
        create_worker(metadata=build | {"celery_queues": ["inbox"]})
        timeline.check()

    ((_minute, notification),) = timeline.sent["pager"]
    assert "shop.Report" in notification.title


def test_outage_whose_retries_nobody_makes_pages(timeline, orders):
    orders.error = ConnectionRefusedError()
    timeline.run(1, orders.place)
    timeline.wait(6)

    timeline.check()

    assert "no worker runs them" in timeline.sent["pager"][0][1].body


def test_resumed_work_gets_time_to_be_drained(timeline, orders):
    orders.error = None
    pause = create_pause(ORDER)
    timeline.run(30, orders.place, step=10)
    pause.delete()
    create_worker()

    timeline.check()
    timeline.run(2)

    assert timeline.sent == {}


def test_message_that_keeps_failing_is_reported_although_others_succeed(timeline):
    handles(ORDER)(lambda message: 1 / message.payload)
    send(ORDER, 0)

    timeline.run(8, lambda: send(ORDER, 1), step=2)

    assert timeline.get_pages() == [(6, "trigger")]
    assert TaskCount.objects.aggregate(total=Sum("failed_attempts")) == {"total": 4}


@pytest.mark.slow
def test_message_that_never_runs_out_of_attempts_keeps_its_page_until_it_is_gone(timeline):
    handles(ORDER)(lambda message: 1 / message.payload)
    send(ORDER, 0, max_attempts=100)

    timeline.run(80, lambda: send(ORDER, 1), step=10)
    InboxMessage.objects.all().delete()
    timeline.check()

    assert timeline.get_pages() == [(10, "trigger"), (80, "resolve")]


@pytest.mark.slow
def test_one_bad_message_among_rare_successes_does_not_reopen_its_page(timeline):
    handles(ORDER)(lambda message: 1 / message.payload)
    send(ORDER, 0)
    for _ in range(3):
        timeline.run(9, step=3)
        send(ORDER, 1)

    assert {action for _minute, action in timeline.get_pages()} == {"trigger"}


@pytest.mark.slow
def test_new_error_gets_its_own_page_although_an_old_stall_of_its_type_is_open(timeline, orders):
    orders.place()
    timeline.run(50, step=5)
    timeline.wait(3 * 24 * 60)
    orders.error = ZeroDivisionError()

    timeline.run(1, lambda: orders.place(max_attempts=1))

    old, new = (notification for _minute, notification in timeline.sent["pager"])
    assert new.key != old.key


@pytest.mark.parametrize(
    "changes", [{"muted_until": STOPPED_UNTIL}, {"operator_disposition": Disposition.HOLD_INDEFINITELY}]
)
def test_error_whose_group_is_set_aside_is_no_stall(timeline, orders, operator, changes):
    orders.place(max_attempts=1)
    drain()
    update_groups()
    change_group(group_id=FailureGroup.objects.get().pk, user=operator, changes=changes)

    timeline.run(10, orders.place, step=5)

    assert timeline.get_pages() == []


def test_muting_the_error_of_a_stall_resolves_its_page(timeline, orders, operator):
    timeline.run(10, orders.place, step=5)
    timeline.run(1, lambda: orders.place(max_attempts=1))

    change_group(group_id=FailureGroup.objects.get().pk, user=operator, changes={"muted_until": STOPPED_UNTIL})
    timeline.check()

    assert timeline.get_pages() == [(5, "trigger"), (11, "resolve")]


def test_destination_without_a_route_is_no_outage(timeline):
    publish("shop.Shipped", {}, destination="hree")

    timeline.run(10, step=5)

    assert timeline.get_pages() == [(5, "trigger")]
    assert "no route" in timeline.sent["pager"][0][1].body


@pytest.mark.slow
def test_new_message_is_not_overdue_because_its_type_has_long_been_stalled(timeline, orders):
    orders.error = ConnectionRefusedError()
    orders.place(max_attempts=3)
    timeline.run(15, step=5)
    assert not InboxMessage.objects.exists()

    orders.place()
    timeline.check()

    assert timeline.get_pages() == []


def test_scheduled_stopped_and_blocked_work_is_not_stalled(timeline, orders):
    orders.error = Terminal("Declined")
    orders.place(stream="order-1")
    drain()
    assert Stream.objects.get().held_by
    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    orders.place(stream="order-1")
    orders.error = KeyError()
    orders.place()
    drain()
    InboxMessage.objects.filter(stream_id=None).update(scheduled_for=STOPPED_UNTIL)
    orders.place(delay=timedelta(minutes=12))

    timeline.run(12, step=3)

    assert not Incident.objects.exclude(category="terminal").exists()
    assert timeline.get_pages() == []


@pytest.mark.slow
def test_letter_behind_a_held_one_names_it_when_it_escalates(timeline):
    @handles("shop.Pay", coalesce=True)  # Its stream continues, but the letters are recovered in order.
    def pay(message):
        raise Terminal("Declined")

    @handles("shop.Ship")
    def ship(message):
        raise ConnectionRefusedError

    send("shop.Pay", {}, stream="order-1")
    drain()
    DeadLetter.objects.update(operator_disposition=Disposition.HOLD_INDEFINITELY)
    send("shop.Ship", {}, stream="order-1")
    timeline.run(65, step=5)

    (blocked,) = [each for _minute, each in timeline.sent["default"] if each.title.startswith("Emergency")]
    assert "shop.Ship" in blocked.title
    assert "shop.Pay" in blocked.body
    assert timeline.get_pages() == [(60, "trigger")]


def test_message_that_fails_once_and_then_postpones_itself_is_not_stalled(timeline, orders):
    timeline.run(1, orders.place)
    orders.error = Delay(30)

    timeline.run(8, step=2)

    assert timeline.sent == {}


@pytest.mark.parametrize(("failures", "pages"), [(0, 0), (1, 0), (2, 1)])
def test_work_behind_a_running_message_is_stalled_only_if_that_keeps_failing(timeline, orders, failures, pages):
    orders.place()
    for _ in range(failures):
        drain()
        advance(minutes=5)
    running = InboxMessage.objects.get()
    orders.place()
    timeline.wait(10)
    InboxMessage.objects.filter(pk=running.pk).update(**lease_columns())

    timeline.check()

    assert len(timeline.get_pages()) == pages


@pytest.mark.parametrize("has_streams", [False, True])
def test_slow_outage_behind_a_backlog_is_seen_and_not_blamed_on_the_workers(timeline, orders, monkeypatch, has_streams):
    monkeypatch.setattr(lanes, "SCAN_LIMIT", 2)
    orders.error = ConnectionResetError()
    for number in range(6):
        orders.place(stream=f"order-{number}" if has_streams else None)
    timeline.wait(10)
    drain_inline(INBOX, should_stop=iter([False, False, *[True] * 100]).__next__)
    assert InboxMessage.objects.filter(attempts=1).count() == 1
    timeline.wait(2)
    timeline.check()
    assert timeline.sent == {}

    timeline.wait(3)
    drain_inline(INBOX, should_stop=iter([False, False, *[True] * 100]).__next__)
    timeline.check()

    assert timeline.get_titles() == [f"Retrying automatically. Incident started: ConnectionResetError in {ORDER}"]


@pytest.mark.slow
def test_page_is_resolved_when_its_rule_no_longer_covers_the_queue(timeline, orders):
    timeline.run(10, orders.place, step=5)

    AlertRule.objects.update(source=OUTBOX)
    timeline.check()

    assert timeline.get_pages() == [(5, "trigger"), (10, "resolve")]


@pytest.mark.slow
def test_type_without_a_handler_gets_its_hour_and_then_needs_attention(timeline):
    send("shop.PlaceOdrer", {})

    timeline.run(70, step=10)

    assert timeline.get_pages() == [(60, "trigger")]
    assert timeline.get_titles()[0].endswith(" in shop.PlaceOdrer")


def test_notification_hides_the_secrets_of_the_payload(timeline):
    secret = uuid4().hex[:12]

    @handles(ORDER)
    def handle(message):
        raise ValueError(f"cannot use {message.payload['password']}")

    send(ORDER, {"password": secret})
    timeline.run(10, step=5)

    ((_minute, notification),) = timeline.sent["default"]
    assert "cannot use" in notification.body
    assert secret not in notification.body


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"source": INBOX, "message_type": "shop."}, 1),
        ({"source": OUTBOX}, 0),
        ({"message_type": "billing."}, 0),
        ({"scope": IncidentScope.NEW}, 0),
    ],
)
def test_rule_reports_only_its_own_stalls(timeline, orders, fields, expected):
    AlertRule.objects.filter(channel="pager").update(**fields)

    timeline.run(10, orders.place, step=5)

    assert len(timeline.get_pages()) == expected


def test_channel_that_fails_is_no_stall(timeline):
    publish("deadletters.Alert", {"title": "Hello", "body": ""}, destination="alert:unknown")

    timeline.run(10, step=5)

    assert timeline.sent == {}


def test_rule_that_gets_another_channel_calls_there_for_its_stalls(timeline, orders, admin_client):
    AlertRule.objects.filter(channel="pager").delete()
    timeline.run(10, orders.place, step=5)
    url = admin_url(AlertRule, "change", AlertRule.objects.get(kind="incident").pk)

    admin_client.post(url, get_form_data(admin_client.get(url), "#alertrule_form") | {"channel": "pager"})
    timeline.run(2)

    assert timeline.get_pages() == [(10, "trigger")]


def test_stopped_beat_is_reported_until_it_ticks_again(timeline):
    beat_watch.record_tick()
    for _ in range(5):
        timeline.wait(1)
        beat_watch.record_stand_in()
        timeline.check()
    beat_watch.record_tick()
    timeline.check()

    assert timeline.get_pages() == [(3, "trigger"), (5, "resolve")]
    assert timeline.get_titles()[0].endswith("Celery beat has stopped")


def test_ticks_that_wait_for_a_busy_worker_are_not_blamed_on_beat(timeline):
    beat_watch.record_tick()
    timeline.wait(30)
    timeline.check()
    beat_watch.record_tick()  # The worker's own ticks are behind those of beat.
    beat_watch.record_stand_in()
    timeline.wait(1)
    timeline.check()

    assert timeline.sent == {}
