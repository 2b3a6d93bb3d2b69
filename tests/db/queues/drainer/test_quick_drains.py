"""The drains that follow wake-ups under a steady load, and skip what a thorough drain has just done."""

import threading
from datetime import timedelta

import pytest
from django.db.models import Sum

from deadletters.models import TaskCount
from queues import NewMessage, append_event, handles, on_dead_letter, projects, publish, send, send_many
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SOURCES
from queues.drainer import drain
from queues.drainer.counts import HandlerCounter
from queues.drainer.threads import close_threads, flush_counts
from queues.models import DeadLetterSubscription, InboxMessage, OutboxMessage
from tests.support.rows import send_numbers
from tests.support.threads import TIMEOUT

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


@pytest.fixture(autouse=True)
def after_thorough_drain(monkeypatch, configure, handlers):
    configure(ROUTES={"here": "inbox"})
    monkeypatch.setattr("queues.drainer.quick.THOROUGH_SECONDS", 600)
    monkeypatch.setattr("queues.drainer.loop.POLL_SECONDS", 600)
    monkeypatch.setattr("queues.drainer.loop.FULL_POLL_SECONDS", 600)
    handles("test.N")(lambda message: None)
    send_numbers(1)
    drain(*SOURCES)
    yield
    close_threads()


def wake(*sources):
    return drain(*(sources or SOURCES), may_be_quick=True)


def count_successes():
    return TaskCount.objects.aggregate(total=Sum("succeeded"))["total"]


@pytest.mark.parametrize("stream", [None, "cart"])
def test_quick_drain_runs_the_whole_backlog_of_its_source_only(stream, monkeypatch):
    monkeypatch.setattr("queues.core.tuning.CLAIM_BATCH", 4)
    send_many([NewMessage(type="test.N", payload=number, stream=stream) for number in range(10)])
    publish("test.N", 1, destination="here")

    assert wake().counts == {"success": 10}
    assert (InboxMessage.objects.count(), OutboxMessage.objects.count()) == (0, 1)


def test_quick_drain_follows_a_stream_through_its_types():
    handles("test.Other")(lambda message: None)
    send_many([NewMessage(type=name, payload=1, stream="cart") for name in ("test.N", "test.Other", "test.N")])

    assert wake().counts == {"success": 3}


def test_quick_drain_follows_a_stream_through_its_destinations(configure):
    configure(ROUTES={"here": "inbox", "there": "inbox"})
    for destination in ("here", "there", "here"):
        publish("test.N", 1, destination=destination, stream="cart")

    assert wake(OUTBOX, INBOX, PERSPECTIVES).by_source[OUTBOX] == {"success": 3}


def test_quick_drain_follows_streams_that_cross_each_other():
    handles("test.Other", atomic=False, concurrency=2)(lambda message: None)
    for stream, names in {"a": ("test.N", "test.Other"), "b": ("test.Other", "test.N")}.items():
        send_many([NewMessage(type=name, payload=1, stream=stream) for name in names * 2])

    assert wake().counts == {"success": 8}


def test_quick_drain_applies_all_events():
    projects("totals", "test.Added", independent_streams=True)(lambda event: None)
    drain(*SOURCES)
    for number in range(6):
        append_event(f"cart-{number % 2}", "test.Added", number)

    assert wake(PERSPECTIVES, INBOX, OUTBOX).counts == {"success": 6}


def test_drain_that_becomes_thorough_stores_the_subscriptions():
    handles("test.Fails", backoff=600)(lambda message: 1 / 0)
    on_dead_letter("test.Fails")(lambda letter: None)
    send("test.Fails", 1)
    wake()

    assert DeadLetterSubscription.objects.filter(message_type="test.Fails").exists()


def test_quick_drain_publishes_the_whole_outbox():
    for number in range(5):
        publish("test.N", number, destination="here")

    assert wake(OUTBOX, INBOX, PERSPECTIVES).by_source[OUTBOX] == {"success": 5}


@pytest.mark.parametrize("name", ["quick.THOROUGH_SECONDS", "loop.POLL_SECONDS"])
def test_drain_is_thorough_if_the_last_such_drain_is_old_or_if_it_lasts(name, monkeypatch):
    monkeypatch.setattr(f"queues.drainer.{name}", 0)
    publish("test.N", 1, destination="here")

    assert wake().by_source[OUTBOX] == {"success": 1}


def test_drain_is_thorough_unless_a_sender_has_woken_it():
    publish("test.N", 1, destination="here")

    assert drain(*SOURCES).by_source[OUTBOX] == {"success": 1}


def test_drain_of_other_sources_is_thorough():
    publish("test.N", 1, destination="here")

    assert wake(INBOX, OUTBOX).by_source[OUTBOX] == {"success": 1}


def test_message_that_is_due_again_at_once_needs_no_further_wake_up(monkeypatch):
    @handles("test.Twice")
    def handler(message):
        if message.meta.attempts == 1:
            raise KeyError

    monkeypatch.setattr("queues.drainer.record.choose_delay", lambda result: timedelta(0))
    monkeypatch.setattr("queues.drainer.lanes.Lane.get_claim_limit", lambda lane, new_workers: 10 * new_workers)
    send("test.Twice", 1)

    assert wake().counts == {"failure": 1, "success": 1}


@pytest.mark.parametrize("end_process", [lambda: flush_counts(TIMEOUT), close_threads])
def test_counts_are_saved_before_the_process_ends(end_process):
    send_numbers(3)
    wake()
    assert count_successes() == 1

    end_process()

    assert count_successes() == 4


def test_counts_are_saved_although_no_drain_follows(monkeypatch):
    is_saved = threading.Event()
    save = HandlerCounter.save
    monkeypatch.setattr(HandlerCounter, "save", lambda counter: (save(counter), is_saved.set()))
    handles("test.Last")(lambda message: monkeypatch.setattr("queues.drainer.quick.THOROUGH_SECONDS", 0))
    send("test.Last", 1)
    wake()

    assert is_saved.wait(TIMEOUT)
    assert count_successes() == 2
