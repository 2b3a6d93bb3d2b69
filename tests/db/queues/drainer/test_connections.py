"""Handlers share the connections that MAX_CONNECTIONS leaves them, and nothing else waits for those connections."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from asgiref.sync import sync_to_async
from django.db import connection

from deadletters.contrib.alerts import channels
from deadletters.contrib.alerts.models import ALERT_PREFIX, AlertRule
from deadletters.models import DeadLetter
from queues import NewMessage, handles, publish, send, send_many
from queues.core import tuning
from queues.core.sources import SOURCES
from queues.db import fetch_value
from queues.drainer import database, drain, loop, threads, worker_threads
from queues.models import InboxMessage, OutboxMessage
from queues.transports.routes import RESERVED_PREFIXES
from tests.support.notifications import receive_webhooks
from tests.support.rows import send_numbers
from tests.support.threads import TIMEOUT, drain_threaded
from tests.support.workers import eventually

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


@pytest.fixture
def kept_threads():
    """Let the test call `drain` several times, as one worker process does."""
    yield
    threads.close_threads()


@pytest.fixture
def add_transport(monkeypatch):
    def add(prefix, function):
        monkeypatch.setitem(RESERVED_PREFIXES, prefix, SimpleNamespace(atomic=False, publish=function))

    return add


@contextmanager
def drain_beside_slow_handler(*, atomic=True, **drain_options):
    """Drain during the block, while a handler keeps a connection. The drain must then end without an error."""
    has_connection, may_finish = threading.Event(), threading.Event()

    @handles("test.Slow", atomic=atomic, time_limit=600)
    def slow(message):
        connection.ensure_connection()
        has_connection.set()
        may_finish.wait()

    send("test.Slow", 0)
    with ThreadPoolExecutor(1) as executor:
        report = executor.submit(drain_threaded, **drain_options)
        try:
            assert has_connection.wait(TIMEOUT)
            yield
        finally:
            may_finish.set()
    report.result()


def count_other_sessions():
    return fetch_value(
        "SELECT count(*) FROM pg_stat_activity"
        " WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
    )


def test_default_limit_allows_ten_atomic_handlers_of_a_type_and_one_of_another():
    ten_are_running, other_has_run = threading.Barrier(11, timeout=TIMEOUT), threading.Event()
    handles("test.Other")(lambda message: other_has_run.set())

    @handles("test.N", concurrency=10, max_attempts=1)
    def handler(message):
        ten_are_running.wait()
        assert other_has_run.wait(TIMEOUT)

    send_numbers(10)
    with ThreadPoolExecutor(1) as executor:
        report = executor.submit(drain_threaded)
        ten_are_running.wait()
        send("test.Other", 0)

    assert report.result().counts == {"success": 11}


def test_pool_of_the_project_replaces_the_limit(configure, monkeypatch):
    configure(MAX_CONNECTIONS=4)
    barrier = threading.Barrier(5, timeout=TIMEOUT)
    handles("test.N", concurrency=5, max_attempts=1)(lambda message: barrier.wait())
    send_numbers(5)

    with monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict["OPTIONS"], "pool", {"min_size": 0, "max_size": 6})
        patch.setitem(connection.settings_dict, "CONN_MAX_AGE", 0)
        report = drain_threaded()

    assert report.counts == {"success": 5}


@pytest.mark.usefixtures("kept_threads")
def test_idle_connections_close_and_the_next_drain_reconnects(monkeypatch):
    for module in (database, threads):
        monkeypatch.setattr(module, "IDLE_SECONDS", 0.5)
    sessions_before = count_other_sessions()
    barrier = threading.Barrier(10, timeout=TIMEOUT)
    handles("test.N", concurrency=10)(lambda message: barrier.wait())

    for _ in range(2):
        send_numbers(10)
        assert drain(*SOURCES).counts == {"success": 10}
        eventually(lambda: count_other_sessions() <= sessions_before, "the idle connections are closed")


@pytest.mark.parametrize("limit", [4, 15, 100])
def test_pool_shrinks_fast_enough_to_be_empty_within_30_seconds(configure, limit):
    configure(MAX_CONNECTIONS=limit)

    options = database.create_pooled_connection().settings_dict["OPTIONS"]["pool"]

    assert options["max_idle"] * (options["max_size"] + 1) < 30


def test_lease_is_renewed_while_a_handler_has_the_only_connection(configure):
    configure(MAX_CONNECTIONS=4, RENEWAL_SECONDS=0.05)
    expiry = InboxMessage.objects.values_list("lease_expiry", flat=True)

    with drain_beside_slow_handler():
        first_expiry = expiry.get()
        eventually(lambda: expiry.get() > first_expiry, "the lease is renewed")


@pytest.mark.parametrize("prefix", [ALERT_PREFIX, "broker:"])
def test_stream_is_published_and_retried_while_a_handler_has_the_only_connection(configure, add_transport, prefix):
    configure(MAX_CONNECTIONS=4, BACKOFF_BASE_SECONDS=0.001)
    calls = []

    def fail_the_third_call(message):
        calls.append(int(message.event_data))
        if len(calls) == 3:
            raise ValueError

    add_transport(prefix, fail_the_third_call)
    with drain_beside_slow_handler():
        for number in range(5):
            publish("test.N", number, destination=f"{prefix}pager", stream="pager")
        eventually(lambda: not OutboxMessage.objects.exists(), "every message is published")

    assert calls == [0, 1, 2, 2, 3, 4]


def test_pager_gets_each_alert_once_while_a_handler_has_the_only_connection(configure, settings):
    configure(MAX_CONNECTIONS=4)
    titles = ["First", "Second", "Third"]

    with receive_webhooks() as (url, received):
        settings.DEADLETTERS = {"BASE_URL": "https://shop.example", "ALERT_CHANNELS": {"pager": url}}
        rule = AlertRule.objects.create(name="Pager", channel="pager")
        with drain_beside_slow_handler():
            for title in titles:
                channels.enqueue("pager", channels.Notification(title=title, body="Orders are failing"))
            eventually(lambda: not OutboxMessage.objects.exists(), "every alert is sent")

    assert [notification["title"] for notification in received] == titles
    rule.refresh_from_db()
    assert rule.channel_worked_at is not None


def test_alert_is_sent_while_other_destinations_occupy_every_publishing_thread(add_transport, monkeypatch):
    monkeypatch.setattr(worker_threads, "MAX_PARALLEL_DESTINATIONS", 1)
    alert_sent = threading.Event()

    def wait_for_alert(message):
        publish("test.N", 0, destination=f"{ALERT_PREFIX}pager")
        assert alert_sent.wait(TIMEOUT)

    add_transport("broker:", wait_for_alert)
    add_transport(ALERT_PREFIX, lambda message: alert_sent.set())
    publish("test.N", 0, destination="broker:orders", max_attempts=1)

    assert drain_threaded().counts == {"success": 2}


@pytest.mark.slow
def test_wait_for_a_connection_uses_neither_an_attempt_nor_the_time_limit(configure, caplog):
    configure(MAX_CONNECTIONS=4, TIME_LIMIT_SECONDS=3)  # The pool's timeout has the same value.
    attempts = []
    handles("test.N", max_attempts=1, time_limit=0.5)(lambda message: attempts.append(message.meta.attempts))

    with drain_beside_slow_handler(atomic=False):
        send("test.N", 0)
        eventually(lambda: "drain_resumed" in caplog.text, "the first wait for a connection has timed out")
        assert attempts == []

    assert attempts == [1]
    assert not DeadLetter.objects.exists()


def count_waiting_for_a_connection():
    return database.create_pooled_connection().pool.get_stats()["requests_waiting"]


def test_message_is_left_to_other_processes_while_its_worker_waits_for_a_connection(configure, monkeypatch):
    configure(MAX_CONNECTIONS=4)
    monkeypatch.setattr(tuning, "RELEASE_UNSTARTED_SECONDS", 0.5)
    calls = []
    handles("test.N")(lambda message: calls.append(message.meta.attempts))

    with drain_beside_slow_handler(atomic=False):
        message = InboxMessage.objects.filter(pk=send("test.N", 0).message_id)
        eventually(count_waiting_for_a_connection, "a worker waits for the connection")
        eventually(message.filter(lease_token=None).exists, "the message is released")

    assert calls == [1]


@pytest.mark.slow
def test_atomic_type_gets_its_turn_among_slow_non_atomic_handlers(configure, monkeypatch):
    configure(MAX_CONNECTIONS=4)
    monkeypatch.setattr(tuning, "RELEASE_UNSTARTED_SECONDS", 0.2)
    calls = []
    handles("test.N")(lambda message: calls.append("atomic"))

    @handles("test.Report", atomic=False, concurrency=2)
    def report(message):
        connection.ensure_connection()
        if not calls:
            send("test.N", 0)
        calls.append("report")
        time.sleep(0.6)  # Longer than a claimed message waits for its worker.

    send_many([NewMessage(type="test.Report", payload=number) for number in range(8)])

    assert drain_threaded().counts == {"success": 9}
    assert calls[-1] == "report"


@pytest.mark.slow
def test_non_atomic_handler_that_gets_no_connection_is_not_started_beyond_its_cap(configure):
    configure(MAX_CONNECTIONS=4, TIME_LIMIT_SECONDS=1)  # The pool's timeout has the same value.
    sent_mails = []

    @handles("test.Mail", atomic=False, max_attempts=2, backoff=0.01, time_limit=600)
    def send_mail(message):
        sent_mails.append(message.id)
        InboxMessage.objects.count()

    with drain_beside_slow_handler():
        send("test.Mail", 0)
        eventually(DeadLetter.objects.exists, "both waits for a connection have timed out")

    assert len(sent_mails) == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("own_seconds", "failures"), [(0, 0), (1.2, 1)])
def test_time_limit_of_a_non_atomic_handler_counts_only_its_own_time(configure, is_async, own_seconds, failures):
    configure(MAX_CONNECTIONS=4, BACKOFF_BASE_SECONDS=300)
    has_connection, has_started = threading.Event(), threading.Event()

    @handles("test.Report")
    def report(message):
        has_connection.set()
        assert has_started.wait(TIMEOUT)
        time.sleep(1.5)

    def query():
        has_started.set()
        InboxMessage.objects.count()

    def mail(message):
        query()
        time.sleep(own_seconds)

    async def mail_asynchronously(message):
        await sync_to_async(query)()
        await asyncio.sleep(own_seconds and 3600)

    handles("test.Mail", atomic=False, time_limit=1)(mail_asynchronously if is_async else mail)
    send("test.Report", 0)
    with ThreadPoolExecutor(1) as executor:
        result = executor.submit(drain_threaded)
        assert has_connection.wait(TIMEOUT)
        send("test.Mail", 0)

    assert len(result.result().timeouts) == failures
    assert result.result().counts["success"] == 2 - failures


@pytest.mark.usefixtures("kept_threads")
def test_types_take_turns_when_each_handler_outlasts_a_drain(configure):
    configure(MAX_CONNECTIONS=4)
    types = [f"test.Type{number}" for number in range(6)]
    calls, has_started = [], threading.Event()
    for name in types:
        handles(name)(lambda message: (calls.append(message.type), has_started.set()))
    send_many([NewMessage(type=name, payload=number) for name in types for number in range(6)])

    for _ in types:
        has_started.clear()
        drain(*SOURCES, should_stop=has_started.is_set)

    assert sorted(calls) == types


@pytest.mark.slow
def test_quick_type_gets_more_than_one_message_per_turn_of_a_slow_type(configure):
    configure(MAX_CONNECTIONS=4)
    calls = []
    handles("test.N")(lambda message: calls.append("quick"))
    handles("test.Slow")(lambda message: (calls.append("slow"), time.sleep(1)))
    send_many([NewMessage(type="test.Slow", payload=number) for number in range(4)])
    send_numbers(20)

    assert drain_threaded().counts == {"success": 24}
    assert calls[-1] == "slow"


def test_drain_ends_after_the_message_that_exceeds_the_memory_limit(monkeypatch):
    calls = []
    monkeypatch.setattr(loop, "mem_rss", lambda: 100 * len(calls))
    handles("test.N")(calls.append)
    send_numbers(30)

    report = drain_threaded(max_memory_kb=1_000)

    assert report.counts == {"success": 11}
    assert report.more
    assert list(InboxMessage.objects.values_list("attempts", "lease_token")) == [(0, None)] * 19


def test_drain_below_the_memory_limit_delivers_everything():
    handles("test.N")(lambda message: None)
    send_numbers(30)

    report = drain_threaded(max_memory_kb=2**40)

    assert report.counts == {"success": 30}
    assert not report.more


def test_process_that_starts_above_the_memory_limit_still_makes_progress():
    calls = []
    for name in ("test.N", "test.Crashed"):
        handles(name)(lambda message: calls.append(message.type))
    send_numbers(3)
    InboxMessage.objects.filter(pk=send("test.Crashed", 0).message_id).update(suspect=True, attempts=1)

    drain_threaded(max_memory_kb=1)

    assert calls.count("test.Crashed") == 1
    assert calls.count("test.N") <= 1


def test_only_alerts_are_sent_while_a_process_above_the_memory_limit_waits_for_a_handler(add_transport):
    handles("test.N")(lambda message: None)
    add_transport(ALERT_PREFIX, lambda message: None)

    with drain_beside_slow_handler(max_memory_kb=1):
        for _ in range(3):
            publish("test.Alert", 0, destination=f"{ALERT_PREFIX}pager")
            eventually(lambda: not OutboxMessage.objects.exists(), "the alert is sent")
            send("test.N", 0)

    assert InboxMessage.objects.filter(message_type="test.N", attempts=0).count() == 3
