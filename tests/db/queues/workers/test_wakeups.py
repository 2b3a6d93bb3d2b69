"""Wake-ups are sent on commit, debounced, and published without blocking the sender."""

import threading
from dataclasses import replace
from queue import SimpleQueue

import pytest
from celery import Celery
from django.db import transaction
from kombu.exceptions import OperationalError
from structlog.testing import capture_logs

from deadletters.standalone.celery import app as workers_app
from queues import send
from queues.conf import conf
from queues.core.sources import INBOX, OUTBOX
from queues.models import InboxMessage
from queues.setup.checks import check_celery
from queues.workers import wakeups

pytestmark = pytest.mark.django_db(transaction=True)

HOUR_MS = 3_600_000
TIMEOUT = 20


@pytest.fixture(autouse=True)
def published(monkeypatch):
    """Use a new publisher. Return a queue that receives the source of each published drain task."""
    assert wakeups.flush(TIMEOUT)
    sources = SimpleQueue()
    monkeypatch.setattr(wakeups, "_publisher", wakeups._Publisher())
    monkeypatch.setattr("celery.Celery.send_task", lambda app, name, **options: sources.put(*options["args"]))
    yield sources
    assert wakeups.flush(TIMEOUT)


def test_burst_publishes_one_immediate_and_one_trailing_wakeup(configure, published):
    configure(WAKEUP_DEBOUNCE_MS=HOUR_MS)
    send("test.A", 0)
    assert published.get(timeout=TIMEOUT) == INBOX

    for number in range(20):
        send("test.A", number)
    assert published.empty()

    assert wakeups.flush(TIMEOUT)
    assert published.qsize() == 1


def test_copies_of_a_wakeup_are_not_debounced(configure, published):
    configure(WAKEUP_DEBOUNCE_MS=HOUR_MS)
    wakeups.send(replace(wakeups.DRAIN_WAKEUPS[INBOX], copies=3))

    assert [published.get(timeout=TIMEOUT) for _ in range(3)] == [INBOX] * 3


def test_nothing_is_published_without_celery_queues(configure, published):
    configure(CELERY_QUEUES=None)
    send("test.A", 0)
    wakeups.send(wakeups.DRAIN_WAKEUPS[OUTBOX])

    assert wakeups.flush(TIMEOUT)
    assert published.empty()
    assert conf().get_celery_queues() == ["inbox", "outbox", "perspective", "recovery"]


@pytest.mark.parametrize(("celery_queues", "warnings"), [({}, ["queues.W005"]), (None, [])])
def test_missing_broker_is_reported_only_if_wakeups_are_on(configure, monkeypatch, celery_queues, warnings):
    configure(CELERY_QUEUES=celery_queues)
    monkeypatch.delenv("CELERY_BROKER_URL")
    monkeypatch.setattr("queues.setup.checks.current_app", Celery(set_as_current=False))

    assert [message.id for message in check_celery()] == warnings


@pytest.fixture
def other_default_app(monkeypatch):
    """Return the app that new threads get, as if the project had created it before the workers' app."""
    monkeypatch.delenv("CELERY_BROKER_URL")  # It would apply to every app.
    with Celery("reports", set_as_current=False, fixups=[]) as app:
        app.set_default()
        workers_app.set_current()
        yield app
        workers_app.set_default()


@pytest.mark.parametrize("broker", [None, "memory://"])
def test_check_names_the_app_of_other_threads_if_its_broker_differs(other_default_app, broker):
    other_default_app.conf.broker_url = broker

    (warning,) = check_celery()

    assert warning.id == "queues.W005"
    assert "reports" in warning.msg
    assert "set_default()" in warning.hint


def test_check_accepts_two_apps_with_one_broker(other_default_app):
    other_default_app.conf.broker_url = workers_app.conf.broker_url

    assert check_celery() == []


def test_lost_wakeup_names_the_app_of_its_thread_and_the_remedy(other_default_app, monkeypatch):
    def refuse(app, name, **options):
        raise OperationalError("connection refused")

    monkeypatch.setattr("celery.Celery.send_task", refuse)
    request = threading.Thread(target=wakeups.send, args=[wakeups.DRAIN_WAKEUPS[INBOX]])
    with capture_logs() as events:
        request.start()
        request.join()
        assert wakeups.flush(TIMEOUT)

    (event,) = events
    assert event["app"] == "reports"
    assert "set_default()" in event["hint"]


def test_burst_uses_one_thread(configure):
    configure(WAKEUP_DEBOUNCE_MS=HOUR_MS)
    threads_before = threading.active_count()

    for _ in range(10_000):
        wakeups.wake(INBOX)

    assert threading.active_count() <= threads_before + 1


def test_debounced_wakeup_is_published_after_the_interval(configure, published):
    configure(WAKEUP_DEBOUNCE_MS=50)
    for _ in range(2):
        wakeups.wake(INBOX)
        assert published.get(timeout=TIMEOUT) == INBOX


def test_sources_are_debounced_separately(configure, published):
    configure(WAKEUP_DEBOUNCE_MS=HOUR_MS)
    for source in (INBOX, OUTBOX, INBOX, OUTBOX):
        wakeups.wake(source)

    assert [published.get(timeout=TIMEOUT) for _ in range(2)] == [INBOX, OUTBOX]
    assert published.empty()


def test_forked_process_publishes_only_its_own_wakeups(configure, published):
    configure(WAKEUP_DEBOUNCE_MS=HOUR_MS)
    wakeups.wake(INBOX)
    published.get(timeout=TIMEOUT)
    wakeups.wake(INBOX)
    parent = wakeups._publisher

    wakeups._reset_publisher()
    assert wakeups.flush(TIMEOUT)
    assert published.empty()
    wakeups.wake(INBOX)
    assert published.get(timeout=TIMEOUT) == INBOX

    assert parent.flush(TIMEOUT)
    assert published.qsize() == 1


def test_nested_transactions_wake_once_on_the_outermost_commit(published):
    with transaction.atomic():
        for number in range(2):
            with transaction.atomic():
                send("test.A", number)
        assert wakeups.flush(TIMEOUT)
        assert published.empty()

    assert wakeups.flush(TIMEOUT)
    assert published.qsize() == 1


def test_savepoint_rollback_does_not_suppress_a_later_wakeup(published):
    with transaction.atomic():
        with transaction.atomic():
            send("test.A", 1)
            transaction.set_rollback(True)
        send("test.A", 2)

    assert published.get(timeout=TIMEOUT) == INBOX


def test_send_returns_while_the_broker_hangs(monkeypatch):
    publishing, send_returned, results = threading.Event(), threading.Event(), SimpleQueue()

    def hang(app, name, **options):
        publishing.set()
        results.put(send_returned.wait(TIMEOUT))

    monkeypatch.setattr("celery.Celery.send_task", hang)
    send("test.A", 1)
    assert publishing.wait(TIMEOUT)
    send("test.A", 2)
    assert not wakeups.flush(timeout=0)
    send_returned.set()

    assert results.get(timeout=TIMEOUT) is True


@pytest.mark.parametrize("debug", [False, True])
def test_unreachable_broker_is_a_warning_only_in_production(settings, monkeypatch, debug):
    def refuse(app, name, **options):
        raise OperationalError("connection refused")

    settings.DEBUG = debug
    monkeypatch.setattr("celery.Celery.send_task", refuse)
    with capture_logs() as events:
        wakeups.send(wakeups.DRAIN_WAKEUPS["wh_inbox"])
        assert wakeups.flush(TIMEOUT)

    assert any(event["log_level"] == "warning" for event in events) is not debug


def test_unreachable_broker_is_not_retried_before_the_next_poll(configure, monkeypatch):
    attempts = []

    def refuse(app, name, **options):
        attempts.append(name)
        raise OperationalError("connection refused")

    monkeypatch.setattr("celery.Celery.send_task", refuse)
    for number in range(2):
        send("test.A", number)
        assert wakeups.flush(TIMEOUT)

    assert InboxMessage.objects.count() == 2
    assert len(attempts) == 1
