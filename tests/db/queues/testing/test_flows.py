"""`queues.testing.drain()` runs a flow through all queues, and lets nothing leave the database."""

from datetime import timedelta
from uuid import uuid4

import pytest
from celery import Celery

from deadletters.connectors.transport import ConnectorTransport
from queues import Delay, append_event, handles, perspectives, projects, publish, send, testing
from queues.core.sources import INBOX, OUTBOX, STOPPED_UNTIL
from queues.models import InboxMessage, OutboxMessage, PerspectiveSubscription, SourcePause
from queues.store import controls
from queues.transports.routes import get_transport
from queues.workers import wakeups
from tests.support import draining

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

HOUR = timedelta(hours=1)


@pytest.fixture(autouse=True)
def routes(configure):
    configure(ROUTES={"local": "inbox", "bank": {"transport": "kombu", "url": "redis://127.0.0.1:1"}})


@pytest.fixture
def notes(handlers):
    payloads = []
    handles("test.Note")(lambda message: payloads.append(message.payload))
    return payloads


def test_flow_runs_through_all_queues():
    handles("test.Order")(lambda message: append_event("order-1", "test.Ordered", message.payload))
    projects("orders", "test.Ordered", independent_streams=True)(
        lambda event: publish("test.Bill", event.payload, destination="local")
    )

    @handles("test.Bill")
    def bill(message):
        publish("test.Charge", message.payload, destination="bank", headers={"tenant": "a"}, stream="order-1")

    send("test.Order", {"note": "a\x00b"})
    report = testing.drain()

    assert report.counts == {"success": 5}
    assert report.unhandled == set()
    assert report.published == [
        testing.Published(
            type="test.Charge",
            payload={"note": "a\x00b"},
            destination="bank",
            headers={"tenant": "a"},
            stream="order-1",
        )
    ]
    assert testing.drain().published == []


@pytest.mark.parametrize("destination", ["bank", "alert:ops", "connector:orders"])
def test_named_outbox_collects_instead_of_publishing(destination):
    stream = uuid4()
    publish("test.Charge", 1, destination=destination, stream=stream)

    report = testing.drain(OUTBOX)

    assert report.counts == {"success": 1}
    assert [(each.destination, each.stream) for each in report.published] == [(destination, str(stream))]


def test_named_queue_leaves_the_others_alone():
    send("test.Unknown", 1)
    publish("test.Charge", 1, destination="bank", delay=HOUR)

    assert testing.drain(INBOX, skip_delays=True).messages == 0
    report = testing.drain(OUTBOX)
    assert (report.messages, report.unhandled) == (0, set())


def test_missing_route_fails_as_in_production():
    publish("test.Charge", 1, destination="nowhere")
    expected = draining.drain(OUTBOX).counts
    OutboxMessage.objects.all().delete()
    publish("test.Charge", 1, destination="nowhere")

    report = testing.drain()

    assert (report.counts, report.published) == (expected, [])


@pytest.mark.django_db(transaction=True)
def test_wakeups_are_dropped_only_during_the_drain(monkeypatch, notes):
    tasks = []
    monkeypatch.setattr(Celery, "send_task", lambda _app, name, **_: tasks.append(name))
    monkeypatch.setattr(wakeups, "_publisher", wakeups._Publisher())

    @handles("test.Order")
    def order(message):
        send("test.Note", 1)
        wakeups.send(wakeups.DRAIN_WAKEUPS[OUTBOX])

    with wakeups.suppressed():
        send("test.Order", 1)
    testing.drain()
    assert wakeups.flush(60)
    assert (notes, tasks) == ([1], [])

    send("test.Note", 2)
    assert wakeups.flush(60)
    assert tasks == [wakeups.DRAIN_TASK]


def test_drain_leaves_no_wakeup_for_a_later_commit(django_capture_on_commit_callbacks, notes):
    publish("test.Note", 1, destination="local")

    with django_capture_on_commit_callbacks() as callbacks:
        testing.drain()

    assert (notes, callbacks) == ([1], [])


@pytest.mark.parametrize("stream", [None, "order-1"])
def test_delays_are_skipped_in_due_order(notes, stream):
    handles("test.Remind")(lambda message: send("test.Note", 4, delay=2 * HOUR))
    send("test.Note", 5, delay=5 * HOUR, stream=stream)
    send("test.Remind", {}, delay=2 * HOUR)
    publish("test.Note", 3, destination="local", delay=3 * HOUR)
    send("test.Note", 1, delay=HOUR)

    assert testing.drain().messages == 0
    testing.drain(skip_delays=True)

    assert notes == [1, 3, 4, 5]


def test_handler_delays_and_backoff_are_skipped():
    def fail(message):
        raise ConnectionError if message.meta.delays else Delay(HOUR)

    handles("test.Order", max_attempts=3)(fail)
    projects("orders", "test.Ordered", independent_streams=True, max_attempts=3)(fail)
    perspectives.subscribe()
    send("test.Order", 1)
    append_event("order-1", "test.Ordered", 1)

    assert testing.drain(skip_delays=True).counts == {"delayed": 2, "failure": 6}


def test_stopped_and_paused_messages_wait(notes):
    stopped = send("test.Note", "stopped", stream="a").message_id
    controls.stop(INBOX, stopped)
    send("test.Note", "behind", stream="a", delay=HOUR)
    send("test.Note", "free", delay=2 * HOUR)
    SourcePause.objects.create(source=OUTBOX, kind="source", paused_by="ann")
    publish("test.Note", "paused", destination="local", delay=HOUR)

    testing.drain(skip_delays=True)

    assert notes == ["free"]
    assert InboxMessage.objects.get(pk=stopped).scheduled_for == STOPPED_UNTIL


@pytest.mark.parametrize("skip_delays", [False, True])
def test_unhandled_types_are_reported(skip_delays):
    projects("orders", "test.Ordered", independent_streams=True)(lambda event: None)
    perspectives.subscribe()
    PerspectiveSubscription.objects.create(perspective_name="orders", event_type="test.Refunded")
    PerspectiveSubscription.objects.create(perspective_name="removed", event_type="test.Shipped")
    for event_type in ("test.Refunded", "test.Ordered", "test.Shipped", "test.Unsubscribed"):
        append_event("order-1", event_type, 1)
    send("test.Typo", 1, delay=HOUR)

    report = testing.drain(skip_delays=skip_delays, max_deliveries=20)

    assert report.unhandled == {"test.Typo", "test.Refunded", "test.Shipped"}


@pytest.mark.parametrize("delay", [timedelta(0), HOUR])
def test_endless_flow_fails(delay):
    handles("test.Again")(lambda message: send("test.Again", 1, delay=delay))
    send("test.Again", 1)

    with pytest.raises(AssertionError, match=r"test\.Again"):
        testing.drain(skip_delays=True, max_deliveries=5)

    assert isinstance(get_transport("connector:orders"), ConnectorTransport)


def test_flow_may_use_every_allowed_delivery(notes):
    send("test.Note", 1)
    send("test.Note", 2, delay=HOUR)

    assert testing.drain(skip_delays=True, max_deliveries=2).messages == 2
