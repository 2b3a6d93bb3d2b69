"""A channel that is down delays no recovery, and gets its notifications in order when it returns."""

import socket
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.db.models.functions import Now

from deadletters.contrib.alerts import channels
from deadletters.letters.services import recover
from deadletters.live_queues import pauses
from deadletters.live_queues.queries import pauses as pause_queries
from deadletters.live_queues.queries.depth import get_depth
from deadletters.models import DeadLetter
from queues import publish, send
from queues.core.sources import INBOX, OUTBOX
from queues.db import execute, fetch_all
from queues.models import InboxMessage, OutboxMessage
from queues.store.controls import database_now
from tests.support.budgets import AMPLE_SECONDS
from tests.support.connectors import configure_memory_connector
from tests.support.draining import drain
from tests.support.notifications import intercept_services, receive_webhooks
from tests.support.threads import drain_threaded
from tests.support.workers import TIMEOUT, eventually


def use_channel(settings, url):
    settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"chat": url}}


def notify(title, **fields):
    channels.enqueue("chat", channels.Notification(title=title, body="Text", **fields))


def retry_now():
    OutboxMessage.objects.update(scheduled_for=Now())
    execute("UPDATE wh_streams SET due_at = now()")
    drain("wh_outbox")


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("scope", "paused", "titles"),
    [({"kind": "source"}, "here", ["Start"]), ({"kind": "destination", "value": "alert:chat"}, "alert:chat", [])],
)
def test_only_a_pause_of_its_own_destination_stops_a_notification(settings, operator, scope, paused, titles):
    settings.QUEUES = {"ROUTES": {"here": "inbox"}}
    destinations = {"here", "alert:chat"}
    with receive_webhooks() as (url, received):
        use_channel(settings, url)
        notify("Start")
        publish("test.N", 1, destination="here")
        pauses.pause(source=OUTBOX, user=operator, **scope)

        now = database_now()
        assert get_depth(OUTBOX, now=now).paused == 1
        assert OutboxMessage.objects.get(pause_queries.is_paused(OUTBOX, now)).destination == paused
        assert pause_queries.exclude_paused(OUTBOX, destinations, now) == destinations - {paused}
        drain(OUTBOX)

    assert [webhook["title"] for webhook in received] == titles
    assert OutboxMessage.objects.get(processed_at=None).destination == paused


@pytest.mark.django_db
def test_polling_finds_a_notification_in_the_paused_outbox(operator):
    pauses.pause(source=OUTBOX, kind="source", user=operator)
    publish("deadletters.Alert", {}, destination="alert:chat")

    rows = fetch_all("SELECT lane FROM queues_waiting_lanes_wh_outbox('wh_outbox', interval '0')")

    assert [row.lane for row in rows] == ["alert:chat"]


@pytest.mark.django_db
def test_pause_of_the_inbox_covers_a_type_that_is_named_like_a_channel(operator):
    send("alert:chat", 1)
    pauses.pause(source=INBOX, kind="source", user=operator)

    now = database_now()
    assert get_depth(INBOX, now=now).paused == 1
    assert InboxMessage.objects.filter(pause_queries.is_paused(INBOX, now)).exists()
    assert not pause_queries.exclude_paused(INBOX, {"alert:chat"}, now)


@pytest.mark.django_db
def test_notifications_outlast_a_night_and_keep_their_order(settings):
    with receive_webhooks() as (url, received):
        use_channel(settings, f"{url}/broken")
        notify("Start")
        drain("wh_outbox")
        assert OutboxMessage.objects.exclude(error=None).update(attempts=12 * 24)  # At least twelve hours.
        OutboxMessage.objects.update(created_at=Now() - timedelta(hours=12))
        retry_now()

        use_channel(settings, url)
        notify("More", needs_person=False)
        notify("End", is_success=True)
        drain("wh_outbox")
        retry_now()

    assert [webhook["title"] for webhook in received] == ["Start", "More", "End"]
    assert [webhook["type"] for webhook in received] == ["failure", "info", "success"]


@pytest.mark.django_db
@pytest.mark.parametrize(
    "url",
    [
        f"pagerduty://{'a' * 32}@{'b' * 20}?action=trigger&dedup=mine",
        f"pagertree://int_{'a' * 12}",
        f"signl4://{'a' * 8}",
        f"splunk://team@{'a' * 32}",
        f"https://alert.victorops.com/integrations/generic/20131114/alert/{'a' * 32}/team",
    ],
    ids=lambda url: url.partition(":")[0],
)
def test_pager_opens_and_resolves_an_incident_by_its_key(settings, monkeypatch, url):
    use_channel(settings, url)
    with intercept_services(monkeypatch) as received:
        notify("Page", key="incident-7")
        notify("Over", key="incident-7", is_success=True)
        drain("wh_outbox")

    page, resolution = received
    assert "incident-7" in page.values()
    assert "incident-7" in resolution.values()
    assert not {"resolve", "resolved", "RECOVERY"} & set(map(str, page.values()))
    assert {"resolve", "resolved", "RECOVERY"} & set(map(str, resolution.values()))


@pytest.mark.django_db
def test_rejected_notification_is_replaced_by_its_link_and_does_not_block_the_next(settings):
    with receive_webhooks() as (url, received):
        use_channel(settings, url)
        notify("Rejected", link="https://shop.example/group")
        notify("Next")
        drain("wh_outbox")
        assert received == []

        OutboxMessage.objects.update(created_at=Now() - timedelta(minutes=5))
        retry_now()

    assert [webhook["message"] for webhook in received] == ["https://shop.example/group", "Text"]
    assert DeadLetter.objects.get().destination == "alert:chat"


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_channel_that_hangs_delays_no_recovery(settings, operator, monkeypatch):
    monkeypatch.setattr(channels, "TIMEOUT_SECONDS", AMPLE_SECONDS)
    with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT)
        use_channel(settings, f"json://127.0.0.1:{server.getsockname()[1]}?rto={AMPLE_SECONDS}")
        connector = configure_memory_connector(settings)
        for number in range(20):
            notify(f"Alert {number}")
        draining = pool.submit(drain_threaded)

        with server.accept()[0]:
            recover(dead_letter_id=connector.add().pk, user=operator)
            eventually(lambda: connector.redelivered, "the same drainer has sent the recovery")
            assert not OutboxMessage.objects.exclude(error=None).exists()
    draining.result()

    assert OutboxMessage.objects.exclude(error=None).count() == 1
