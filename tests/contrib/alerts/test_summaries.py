"""The daily summary of unfinished work, and the notice about a long pause."""

import re
from datetime import timedelta

import pytest
from django.utils import timezone

from deadletters.connectors.celery.task_counts import add_counts
from deadletters.contrib.alerts import channels, periodic_work
from deadletters.contrib.alerts.models import AlertKind, AlertRule
from deadletters.contrib.alerts.services import check_rules
from deadletters.groups import rollup
from deadletters.letters.services import change_letter
from deadletters.live_queues import pauses
from deadletters.models import FailureGroup, RecoveryStatus
from queues import Delay, Terminal, append_event, projects, publish, send
from queues.core.registry import registry
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES
from queues.models import InboxMessage, OutboxMessage, PauseKind, Perspective, SourcePause
from queues.perspectives import subscribe
from tests.contrib.alerts.traffic import CHARGE, MAIL, ORDER, GatewayError, Traffic
from tests.contrib.alerts.week import DAY, HOUR, PARCEL, STOCK
from tests.support.admin_rows import admin_url
from tests.support.factories import create_letter
from tests.support.html import get_form_data, get_invalid_fields
from tests.support.projecting import create_perspectives_in_many_states, remove_handlers
from tests.support.queued import lease_columns


@pytest.fixture
def traffic(timeline, settings):
    """A shop whose first summary found nothing, and whose next summary is due in two hours."""
    traffic = Traffic(settings, timeline)
    timeline.run(22 * HOUR, step=22 * HOUR)
    return traffic


def read_summary(timeline):
    """Work until the summary is due, and return its lines about types."""
    timeline.run(3 * HOUR, step=HOUR)
    ((_minute, summary),) = timeline.summaries
    return summary.body.partition("\n\n")[0].splitlines()


def check_summary(timeline):
    """Check the rules without running any message, and return the summary's lines about types and perspectives."""
    timeline.check()
    ((_minute, summary),) = timeline.summaries
    return summary.body.partition("\n\n")[0].splitlines()


def create_old_letter(days=3, **fields):
    letter = create_letter(dead_lettered_at=timezone.now() - timedelta(days=days), cause="terminal", **fields)
    rollup.roll_up()
    return letter


def pause_orders(operator, **fields):
    pauses.pause(source=INBOX, kind=PauseKind.TYPE, value=ORDER, user=operator, **fields)


def test_summary_lists_each_kind_of_stuck_work_with_blocked_and_paused_first(timeline, traffic, operator):
    traffic.register(STOCK)
    traffic.register(PARCEL)
    change_letter(dead_letter_id=create_old_letter(message_type="shop.Refund").pk, user=operator, action="hold")
    traffic.send(CHARGE, GatewayError(503))
    timeline.work()
    traffic.send(PARCEL, Delay(timedelta(hours=5)))
    timeline.work()
    traffic.send(STOCK, Terminal("No such product"), stream="stock")
    traffic.send(STOCK, stream="stock")
    timeline.work()
    pause_orders(operator)
    traffic.send(ORDER)

    assert read_summary(timeline) == [
        f"1 paused in {ORDER} (inbox), the oldest for 2 hours",
        f"1 blocked, 1 dead-lettered in {STOCK} (inbox), the oldest for 2 hours",
        f"1 delayed in {PARCEL} (inbox), the oldest for 2 hours",
        f"1 retrying in {CHARGE} (inbox), the oldest for 2 hours",
        "1 held in shop.Refund (inbox), the oldest for 3 days",
    ]
    assert timeline.summaries[0][1].link.split() == ["https://shop.example/groups/", "https://shop.example/queues/"]


def test_summary_covers_perspectives_and_the_outbox(timeline, traffic):
    projects("revenue", "shop.Sold", independent_streams=True)(lambda _message: 1 / 0)
    subscribe()
    for _ in range(3):
        append_event("order-1", "shop.Sold", {})
    publish("shop.Shipped", {}, destination="nowhere")

    assert read_summary(timeline) == [
        "2 blocked, 1 retrying in revenue (perspectives), the oldest for 2 hours",
        "1 retrying in shop.Shipped (outbox), the oldest for 2 hours",
    ]


def test_finished_young_muted_and_scheduled_work_causes_no_summary(timeline, traffic, operator):
    create_old_letter(error="OSError: muted")
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(days=9))
    create_old_letter(status=RecoveryStatus.PERMANENTLY_FAILED)
    pause_orders(operator)
    traffic.send(ORDER, delay=timedelta(days=3))
    traffic.send(MAIL, Delay(timedelta(hours=5)), delay=timedelta(minutes=90))
    timeline.wait(90)
    traffic.send(CHARGE, Terminal("Declined"))

    timeline.run(HOUR, step=30)

    assert timeline.summaries == []


def test_summary_lists_a_backlog_that_a_worker_is_slowly_draining(timeline, traffic, sql):
    create_old_letter(message_type="shop.Refund")
    sql(
        "INSERT INTO wh_inbox (message_id, message_type, event_data)"
        f" SELECT gen_random_uuid(), '{ORDER}', '1' FROM generate_series(1, 2000)"
    )
    timeline.wait(2 * HOUR - 4)
    traffic.send(ORDER)  # Too recent to be listed.
    add_counts(INBOX, {ORDER: {"succeeded": 1}})
    timeline.wait(4)

    assert check_summary(timeline) == [
        f"2,000 waiting in {ORDER} (inbox), the oldest for 2 hours",
        "1 dead-lettered in shop.Refund (inbox), the oldest for 3 days",
    ]


def test_waiting_messages_are_listed_for_each_queue_and_block_no_stream(timeline, traffic):
    projects("revenue", "shop.Sold", independent_streams=True)(lambda _message: None)
    subscribe()
    for _ in range(2):
        traffic.send(ORDER, stream="order-1")
        append_event("order-1", "shop.Sold", {})
        publish("shop.Shipped", {}, destination="here", stream="order-1")
    timeline.wait(2 * HOUR)

    assert set(check_summary(timeline)) == {
        f"2 waiting in {ORDER} (inbox), the oldest for 2 hours",
        "2 waiting in revenue (perspectives), the oldest for 2 hours",
        "2 waiting in shop.Shipped (outbox), the oldest for 2 hours",
    }


def test_message_is_waiting_only_after_an_hour_of_being_due_and_unclaimed(timeline, traffic):
    traffic.send(ORDER, delay=timedelta(minutes=59))
    traffic.send(MAIL, delay=timedelta(minutes=61))
    traffic.send(CHARGE)
    channels.enqueue("default", channels.Notification(title="Start", body=""))
    timeline.wait(2 * HOUR)
    InboxMessage.objects.filter(message_type=CHARGE).update(**lease_columns())

    assert check_summary(timeline) == [f"1 waiting in {ORDER} (inbox), the oldest for 1 hour"]


def add_type_with_an_earlier_event(timeline):
    """Make the perspective `revenue` miss an event, beside a perspective that is up to date."""
    for name in ("revenue", "visits"):
        projects(name, "shop.Sold", independent_streams=True)(lambda _message: None)
    subscribe()
    append_event("order-1", "shop.Sold", {})
    append_event("order-1", "shop.Refunded", {})
    timeline.work()
    remove_handlers(registry)
    projects("visits", "shop.Sold", independent_streams=True)(lambda _message: None)
    projects("revenue", "shop.Sold", "shop.Refunded", independent_streams=True)(lambda _message: None)
    subscribe()


def test_summary_names_a_perspective_each_day_until_it_is_rebuilt(timeline, traffic):
    add_type_with_an_earlier_event(timeline)

    timeline.run(2 * DAY, step=DAY // 2)
    Perspective.objects.update(rebuild_reason="")
    timeline.run(2 * DAY, step=DAY // 2)

    assert len(timeline.summaries) == 2
    for _minute, summary in timeline.summaries:
        assert "revenue (needs rebuild)" in summary.body
        assert "visits" not in summary.body
        assert summary.link == "https://shop.example/queues/"
    assert timeline.get_pages() == []


def test_summary_names_only_the_perspectives_that_wait_for_an_operator(timeline, traffic):
    create_perspectives_in_many_states()
    create_old_letter()
    timeline.wait(2 * HOUR)

    perspective_line, *type_lines = check_summary(timeline)

    assert re.findall(r"(\w+) \(", perspective_line) == ["clients", "customers", "invoices", "stock"]
    assert any("dead-lettered" in line for line in type_lines)


@pytest.mark.parametrize(
    ("limit", "is_named"),
    [
        ({"source": PERSPECTIVES}, True),
        ({"source": INBOX}, False),
        ({"message_type": "revenue"}, True),
        ({"message_type": "shop.Refunded"}, True),
        ({"message_type": "billing."}, False),
    ],
)
def test_summary_names_a_perspective_only_if_its_rule_covers_it(timeline, traffic, limit, is_named):
    AlertRule.objects.filter(kind=AlertKind.SUMMARY).update(**limit)
    add_type_with_an_earlier_event(timeline)

    timeline.run(3 * HOUR, step=HOUR)

    assert bool(timeline.summaries) is is_named


def test_muted_letters_are_only_a_total(timeline, traffic):
    create_old_letter(message_type="shop.Muted", error="OSError: muted")
    FailureGroup.objects.update(muted_until=timezone.now() + timedelta(days=9))
    create_old_letter()

    _listed, muted = read_summary(timeline)

    assert muted == "Muted letters, which are not listed: 1."


@pytest.mark.slow
def test_one_summary_is_sent_each_day(timeline, traffic):
    create_old_letter()

    timeline.run(3 * DAY, timeline.check, step=2 * HOUR)

    assert [minute for minute, _summary in timeline.summaries] == [DAY, 2 * DAY, 3 * DAY]


def test_failed_check_loses_no_summary(timeline, traffic):
    create_old_letter()
    timeline.wait(2 * HOUR)

    assert check_rules(lambda *_args: 1 / 0, kinds=[AlertKind.SUMMARY]) == (0, 1)

    assert len(read_summary(timeline)) == 1


def test_summary_is_left_to_its_own_job_and_goes_through_the_outbox(timeline, traffic):
    create_old_letter()
    timeline.wait(2 * HOUR)
    jobs = {job.name: job.function for job in periodic_work.list_jobs()}
    summaries = OutboxMessage.objects.filter(event_data__title__startswith="Daily summary")

    jobs["check alerts"]()
    assert not summaries.exists()

    jobs["send summaries"]()
    assert summaries.count() == 1


@pytest.mark.parametrize("limit", [{"source": "billing"}, {"message_type": "billing."}])
def test_summary_follows_the_filters_of_its_rule(timeline, traffic, limit):
    AlertRule.objects.filter(kind=AlertKind.SUMMARY).update(**limit)
    create_old_letter(source_table="billing", message_type="billing.charge")
    create_old_letter()
    traffic.send(CHARGE, GatewayError(503))

    assert read_summary(timeline) == ["1 dead-lettered in billing.charge (billing), the oldest for 3 days"]


def test_summary_of_500_types_fits_a_chat_message_and_counts_them_all(timeline, traffic, sql):
    sql(
        "INSERT INTO wh_inbox (message_id, message_type, event_data, failing_since, scheduled_for)"
        " SELECT gen_random_uuid(), 'shop.reset_password' || n, '1', now(), now() + interval '1 day'"
        " FROM generate_series(1, 500) n"
    )
    Perspective.objects.bulk_create(Perspective(key=f"totals{n}", names=[f"totals{n}"]) for n in range(100))
    timeline.wait(2 * HOUR)

    check_rules(timeline.receive, kinds=[AlertKind.SUMMARY])

    ((_minute, summary),) = timeline.summaries
    listed = summary.body.count("1 retrying in shop.reset_password")
    assert f"Further types: {500 - listed}." in summary.body
    assert "100 perspectives" in summary.body
    assert len(summary.title + summary.body + summary.link) < 2_000


def test_summary_cannot_be_sent_to_a_pager(timeline, admin_client):
    url = admin_url(AlertRule, "change", AlertRule.objects.get(kind=AlertKind.SUMMARY).pk)
    data = get_form_data(admin_client.get(url), "#alertrule_form") | {"channel": "pager"}

    assert get_invalid_fields(admin_client.post(url, data)) == {"channel"}


def test_chat_hears_once_of_each_pause_that_has_kept_a_message_waiting_for_an_hour(timeline, traffic, operator):
    for _ in range(2):
        pause_orders(operator)
        timeline.run(2 * HOUR, step=HOUR)
        traffic.send(ORDER)
        timeline.run(4 * HOUR, step=40)
        SourcePause.objects.all().delete()
        timeline.work()

    assert [minute - 22 * HOUR for minute, _notification in timeline.sent["default"]] == [200, 560]
    assert set(timeline.get_titles()) == {f"Action needed. {ORDER} is still paused"}
    assert timeline.get_pages() == []


def test_pause_with_an_end_or_outside_the_rule_is_not_announced(timeline, traffic, operator):
    AlertRule.objects.filter(kind=AlertKind.INCIDENT).update(message_type=ORDER)
    pause_orders(operator, until=timezone.now() + timedelta(days=1))
    pauses.pause(source=OUTBOX, kind=PauseKind.SOURCE, user=operator)
    traffic.send(ORDER)
    publish("shop.Shipped", {}, destination="here")

    timeline.run(3 * HOUR, step=HOUR)

    assert timeline.get_titles() == []


def test_summary_leaves_out_messages_behind_one_that_was_sent_for_later(timeline, traffic):
    traffic.register(STOCK)
    send(STOCK, 1, stream="stock", delay=timedelta(days=7))
    send(STOCK, 2, stream="stock")
    create_old_letter(message_type="shop.Refund")

    assert read_summary(timeline) == ["1 dead-lettered in shop.Refund (inbox), the oldest for 3 days"]
