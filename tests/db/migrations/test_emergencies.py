"""The upgrade to emergencies announces nothing again, and the open pages still resolve."""

from datetime import timedelta

import pytest

from deadletters.alerts.findings import Finding, build_notification
from deadletters.connectors.celery.task_counts import add_counts
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import apply_event
from deadletters.models import AlertRule, DeadLetter
from queues import Terminal, handles, send
from queues.core.sources import INBOX
from queues.store.controls import database_now
from tests.db.alerts.conftest import timeline as timeline
from tests.db.migrations.old_incidents import create_old_incidents, old_incident_tables
from tests.support.deploys import BUG, ORDER, Shop
from tests.support.waiting import create_policy

pytestmark = pytest.mark.slow


def get_pager_key(key):
    return build_notification(AlertRule.objects.get(channel="pager"), Finding(key=key, summary="")).key


def list_pager_events(timeline):
    return [(notification.key, notification.is_success) for _minute, notification in timeline.sent["pager"]]


def create_paged_stalls(apps):
    since = database_now() - timedelta(minutes=10)
    times = dict.fromkeys(["started_at", "first_seen_at", "called_at"], since)
    for rule in apps.get_model("deadletters", "AlertRule").objects.filter(kind="incident"):
        rule.stalls.create(source=INBOX, lane=ORDER, is_announced=True, **times)


@pytest.mark.essential
def test_open_pages_resolve_with_their_own_work_and_nothing_is_repeated(timeline, settings):
    @handles("test.Charge")
    def charge(_message):
        raise Terminal("declined")

    shop = Shop(settings, timeline)
    send("test.Charge", {})
    shop.deploy("1.1", BUG)
    shop.order()
    timeline.run(9, lambda: send(ORDER, 1), step=3)
    declined = DeadLetter.objects.filter(message_type="test.Charge")
    with old_incident_tables() as apps:
        old = create_old_incidents(apps, declined, named_tasks=["test.Charge"], has_ended=True)
        create_old_incidents(
            apps, DeadLetter.objects.filter(message_type=ORDER), named_tasks=[ORDER], paged_queue=INBOX
        )
        create_paged_stalls(apps)
    timeline.sent.clear()

    timeline.run(12, lambda: send(ORDER, 2), step=3)
    assert timeline.sent == {}

    shop.deploy("1.0", minutes=7)
    assert list_pager_events(timeline) == [(get_pager_key("stall-wh_inbox"), True)]

    add_counts(INBOX, {"test.Charge": {"succeeded": 1}})
    timeline.run(1, lambda: send("test.Charge", {}))  # A later letter does not keep the old page open.
    apply_event([declined.earliest("dead_lettered_at").pk], Event.GIVE_UP)
    timeline.check()
    assert list_pager_events(timeline)[1:] == [(get_pager_key(f"incident-{old['pager'].pk}"), True)]


def test_page_about_overdue_messages_resolves_when_they_are_drained(timeline):
    handles(ORDER)(lambda _message: None)
    send(ORDER, {})
    timeline.wait(10)
    with old_incident_tables() as apps:
        create_paged_stalls(apps)

    timeline.check()
    assert timeline.sent == {}

    timeline.work()
    assert list_pager_events(timeline) == [(get_pager_key("stall-wh_inbox"), True)]


def test_existing_rule_still_pages_for_one_message_that_it_had_yet_to_announce(timeline, settings):
    shop = Shop(settings, timeline)
    shop.deploy("1.1", BUG)
    shop.order()
    timeline.check()
    assert timeline.get_pages() == []
    with old_incident_tables() as apps:
        create_old_incidents(apps, DeadLetter.objects.all(), is_announced=False)

    timeline.check()

    assert len(timeline.list_opened_pages()) == 1
    assert AlertRule.objects.create(channel="pager").emergency_threshold == 2


def test_unannounced_stall_gets_the_rest_of_its_five_minutes(timeline):
    handles(ORDER)(lambda _message: None)
    send(ORDER, {})
    timeline.wait(30)
    now = database_now()

    with old_incident_tables() as apps:
        for rule in apps.get_model("deadletters", "AlertRule").objects.filter(kind="incident"):
            rule.stalls.create(source=INBOX, lane=ORDER, started_at=now, first_seen_at=now)
    for _ in range(2):
        timeline.check()
        timeline.wait(5)

    assert timeline.get_pages() == [(35, "trigger")]


def test_postponed_incident_is_announced_when_it_is_due(timeline):
    policy = create_policy(message_type="shop.*", first_delay_seconds=6 * 3600)
    handles("shop.Notify", max_attempts=1)(lambda _message: 1 / 0)
    for _ in range(100):
        send("shop.Notify", {})
    timeline.run(120, step=120)
    timeline.sent.clear()
    policy.delete()
    DeadLetter.objects.update(next_recovery_at=None)

    with old_incident_tables() as apps:
        due_at = database_now() + timedelta(hours=1)
        create_old_incidents(apps, DeadLetter.objects.all(), announced_letters=100, due_at=due_at)
    timeline.run(90, step=30)

    assert timeline.get_pages() == [(180, "trigger")]
    assert [minute for minute, _notification in timeline.sent["default"]] == [180]
