"""A poll wakes only the sources in which a worker could make progress."""

import math
import time
from collections import Counter
from ctypes import c_bool, c_double
from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db.models import F
from django.db.models.functions import Now

from queues import append_event, drainer, handles, projects, publish, send, tasks
from queues.conf import conf
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SOURCES
from queues.drainer import DrainReport
from queues.drainer.threads import Threads, close_threads
from queues.maintenance import due_messages, main_process, poller, redundant_wakeups
from queues.maintenance.due_messages import find_due_sources
from queues.models import (
    Destination,
    InboxMessage,
    PendingWakeup,
    PerspectiveSubscription,
    ServiceInstance,
    SourcePause,
)
from queues.perspectives import subscribe
from queues.workers import heartbeat, shared_state, wakeups
from tests.support.queued import create_worker

pytestmark = pytest.mark.django_db

PAST, FUTURE = Now() - timedelta(hours=2), Now() + timedelta(hours=2)


@pytest.fixture(autouse=True)
def handler(handlers):
    handles("test.Known")(lambda message: None)


@pytest.fixture
def sent(monkeypatch):
    wakeups = []
    monkeypatch.setattr("queues.workers.wakeups.send", wakeups.append)
    return wakeups


@pytest.mark.parametrize("column", ["scheduled_for", "lease_expiry"])
def test_delayed_or_leased_message_is_due_when_its_time_has_passed(column):
    send("test.Known", 1)
    InboxMessage.objects.update(lease_token=uuid4(), lease_expiry=PAST, instance_id=uuid4())
    for value, expected in ((FUTURE, set()), (PAST, {INBOX})):
        InboxMessage.objects.update(**{column: value})
        assert find_due_sources() == expected


def test_new_streams_are_due():
    projects("totals", "test.Added", independent_streams=True)(lambda message: None)
    subscribe()
    send("test.Known", 1, stream="s")
    append_event("s", "test.Added", 1)

    assert find_due_sources() == {INBOX, PERSPECTIVES}


@pytest.mark.parametrize("pause", [{"kind": "source"}, {"kind": "type", "value": "test.Known"}])
def test_paused_message_is_due_when_the_pause_ends(pause):
    send("test.Known", 1)
    SourcePause.objects.create(source=INBOX, paused_by="olga", **pause)
    assert find_due_sources() == set()

    SourcePause.objects.update(until=PAST)

    assert find_due_sources() == {INBOX}


def test_open_circuit_is_due_when_it_may_be_probed(configure):
    configure(ROUTES={"here": "inbox"})
    publish("test.Known", 1, destination="here")
    Destination.objects.create(name="here", state="open", opened_at=PAST, retry_at=FUTURE)
    assert find_due_sources() == set()

    Destination.objects.update(retry_at=PAST)

    assert find_due_sources() == {OUTBOX}


def test_unknown_type_is_due_after_its_grace_period_or_if_another_worker_handles_it():
    send("test.Other", 1)
    assert find_due_sources() == set()

    worker = ServiceInstance.objects.create(instance_id=uuid4(), process_id=1, metadata={"types": ["test.Other"]})
    assert find_due_sources() == {INBOX}

    worker.delete()
    InboxMessage.objects.update(scheduled_for=PAST)
    assert find_due_sources() == {INBOX}


def test_unanswered_wakeup_is_repeated_at_growing_intervals(sent):
    due_messages.wake(INBOX)
    PendingWakeup.objects.update(first_sent_at=F("first_sent_at") - timedelta(days=1))
    for _ in range(5):
        due_messages.wake(INBOX)
    assert len(sent) == 2

    PendingWakeup.objects.update(resend_at=F("resend_at") - due_messages.MAX_RESEND_DELAY)
    due_messages.wake(INBOX)
    assert len(sent) == 3

    due_messages.acknowledge(INBOX)
    due_messages.wake(INBOX)
    assert len(sent) == 4


@pytest.mark.parametrize(("age_seconds", "expected_drains"), [(60, 1), (0, 20), (-60, 20)])
def test_old_wakeups_are_merged_although_messages_keep_arriving(sent, monkeypatch, age_seconds, expected_drains):
    drains = []
    monkeypatch.setattr(drainer, "drain", lambda *sources, **_: drains.append(sources) or DrainReport(more=True))
    monkeypatch.setattr(redundant_wakeups, "_since_drain_start", {})
    monkeypatch.setattr(redundant_wakeups, "STALE_SECONDS", 30)
    monkeypatch.setattr(due_messages, "wake", lambda target: None)  # Its thread would commit a row for later tests.
    monkeypatch.setattr(redundant_wakeups, "_empty_drains", Counter())

    for _ in range(20):
        tasks.drain.apply([INBOX], headers={wakeups.SENT_AT_HEADER: time.time() - age_seconds}, throw=True)

    assert len(drains) == expected_drains


def test_backlog_of_wakeups_is_merged_into_a_later_one(sent, monkeypatch):
    drains = []
    monkeypatch.setattr(drainer, "drain", lambda *sources, **_: drains.append(sources) or DrainReport())
    monkeypatch.setattr(redundant_wakeups, "MERGE_SECONDS", 3600)
    monkeypatch.setattr(redundant_wakeups, "_empty_drains", Counter())

    for _ in range(100):
        tasks.drain(INBOX)

    assert len(drains) == redundant_wakeups.MAX_EMPTY_DRAINS
    assert {(wakeup.args, wakeup.delay_seconds) for wakeup in sent} == {((INBOX,), 3600)}


@pytest.mark.parametrize(
    ("metadata", "is_repeated"),
    [({}, True), ({"is_busy": True}, False), ({"has_broker": False}, False), ({"celery_queues": ["other"]}, False)],
)
def test_wakeup_that_a_free_worker_has_not_received_is_repeated_by_the_next_poll(sent, metadata, is_repeated):
    send("test.Known", 1)
    due_messages.wake(INBOX)
    PendingWakeup.objects.update(first_sent_at=PAST, resend_at=FUTURE)
    free = {"celery_queues": conf().get_celery_queues(), "is_busy": False, "has_broker": True}
    create_worker(service_name=conf().service, metadata=free | metadata)
    create_worker(service_name="a service with another broker", metadata=free)
    sent.clear()

    due_messages.wake_due_targets([INBOX])

    assert bool(sent) == is_repeated


def test_only_work_that_this_build_can_run_is_runnable(configure):
    create_worker(metadata={"types": ["test.Other"], "perspectives": {"other": ["test.Added"]}})
    PerspectiveSubscription.objects.create(perspective_name="other", event_type="test.Added")
    send("test.Other", 1)
    send("test.Known", 1, delay=timedelta(hours=1))
    publish("test.Known", 1, destination="there")
    append_event("s", "test.Added", 1)
    assert find_due_sources() == set(SOURCES)
    assert due_messages.find_runnable_targets(SOURCES) == []

    handles("test.Other")(lambda message: None)
    configure(ROUTES={"th*": "inbox"})
    projects("other", "test.Added", independent_streams=True)(lambda message: None)

    assert due_messages.find_runnable_targets(SOURCES) == sorted(SOURCES)
    assert due_messages.find_runnable_targets([OUTBOX]) == [OUTBOX]


@pytest.fixture
def receive_tick(monkeypatch):
    """Return a function that runs the tick like a worker that consumes the given Celery queues."""
    monkeypatch.setattr(redundant_wakeups, "MERGE_SECONDS", 0)
    monkeypatch.setattr("queues.maintenance.periodic.find_due", lambda *_, **__: [])

    def receive(*celery_queues):
        state = shared_state.WorkerState(is_consuming={name: c_bool(True) for name in celery_queues})
        monkeypatch.setattr(shared_state, "current", state)
        tasks.tick.push_request(called_directly=False)
        try:
            tasks.tick.run()
        finally:
            tasks.tick.pop_request()
            close_threads()

    return receive


@pytest.mark.django_db(transaction=True)
def test_tick_runs_due_work_only_from_the_queues_of_its_worker(sent, work, receive_tick):
    work.put("due")
    receive_tick("recovery")
    assert work.payloads == []

    receive_tick(*conf().get_celery_queues())

    assert work.payloads == ["due"]


@pytest.mark.django_db(transaction=True)
def test_tick_only_wakes_others_for_a_type_that_its_build_lacks(sent, receive_tick):
    create_worker(metadata={"types": ["test.Other"]})
    send("test.Other", 1)
    sent.clear()
    started_at = time.monotonic()

    receive_tick(*conf().get_celery_queues())

    assert [(wakeup.args, wakeup.copies) for wakeup in sent] == [((INBOX, True), 1)]
    assert ServiceInstance.objects.count() == 1  # A drain would have saved a heartbeat.
    assert poller.has_task_looked_since(started_at)


@pytest.fixture
def worker(monkeypatch, configure):
    """An idle Celery worker, whose main process does not wait between two polls."""
    configure(POLL_INTERVAL_SECONDS=600)
    monkeypatch.setattr(main_process.time, "sleep", lambda seconds: None)
    monkeypatch.setattr(shared_state, "current", shared_state.WorkerState(looked_at=c_double(-math.inf)))
    monkeypatch.setattr(heartbeat.CeleryWorker, "current", SimpleNamespace(is_busy=False))
    return heartbeat.CeleryWorker.current


def test_idle_worker_wakes_every_consumer_if_one_wakeup_was_not_enough(sent, worker):
    consumer = {"celery_queues": ["inbox"], "has_broker": True}
    for metadata in ({"is_busy": True}, {}, {"celery_queues": ["outbox"]}, {"is_stopped": True}):
        create_worker(service_name=conf().service, metadata=consumer | metadata)
    send("test.Known", 1)

    main_process._wake_if_idle(SOURCES)

    assert [(wakeup.queue, wakeup.copies) for wakeup in sent] == [("inbox", 1), ("inbox", 2 + 5), ("inbox", 2 + 100)]


def test_worker_that_a_wakeup_has_reached_sends_no_more_although_messages_stay_due(sent, worker, monkeypatch):
    monkeypatch.setattr(
        main_process.time, "sleep", lambda seconds: setattr(shared_state.current.looked_at, "value", time.monotonic())
    )
    send("test.Known", 1)

    for _ in range(2):
        main_process._wake_if_idle(SOURCES)

    assert [wakeup.copies for wakeup in sent] == [1]


def test_idle_worker_wakes_no_more_consumers_once_the_message_is_taken(sent, worker, monkeypatch):
    monkeypatch.setattr(main_process.time, "sleep", lambda seconds: InboxMessage.objects.all().delete())
    send("test.Known", 1)

    main_process._wake_if_idle(SOURCES)

    assert [wakeup.copies for wakeup in sent] == [1]


@pytest.mark.parametrize(("is_busy", "message_type", "queries"), [(True, "test.Known", 0), (False, "test.Other", 1)])
def test_worker_that_cannot_run_a_message_asks_for_nothing(
    sent, worker, django_assert_num_queries, is_busy, message_type, queries
):
    worker.is_busy = is_busy
    send(message_type, 1)

    with django_assert_num_queries(queries):
        main_process._wake_if_idle(SOURCES)

    assert sent == []


@pytest.mark.parametrize("clock_step", [timedelta(minutes=10), timedelta(days=-1)])
def test_all_consumers_are_woken_only_once_in_an_interval(sent, worker, clock_step):
    for _ in range(3):
        due_messages.wake_all_consumers(INBOX, spare=5)
        due_messages.acknowledge(INBOX)
    assert len(sent) == 1

    PendingWakeup.objects.update(resend_at=F("resend_at") - clock_step)
    due_messages.wake_all_consumers(INBOX, spare=5)

    assert len(sent) == 2


def test_drain_refuses_a_gevent_pool(monkeypatch):
    monkeypatch.setattr("kombu.utils.compat.detect_environment", lambda: "gevent")

    with pytest.raises(ImproperlyConfigured, match="gevent"):
        Threads()
