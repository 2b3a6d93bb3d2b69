"""A poll wakes only the sources in which a worker could make progress."""

from collections import Counter
from datetime import timedelta
from uuid import uuid4

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db.models import F
from django.db.models.functions import Now

from queues import append_event, drainer, handles, projects, publish, send, tasks
from queues.conf import conf
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES
from queues.drainer import DrainReport
from queues.drainer.threads import Threads
from queues.maintenance import merging, polling
from queues.maintenance.polling import find_due_sources
from queues.models import Destination, InboxMessage, PendingWakeup, ServiceInstance, SourcePause
from queues.perspectives import subscribe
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
    for time, expected in ((FUTURE, set()), (PAST, {INBOX})):
        InboxMessage.objects.update(**{column: time})
        assert find_due_sources() == expected


def test_new_streams_are_due():
    projects("totals", "test.Added")(lambda message: None)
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
    polling.wake(INBOX)
    PendingWakeup.objects.update(first_sent_at=F("first_sent_at") - timedelta(days=1))
    for _ in range(5):
        polling.wake(INBOX)
    assert len(sent) == 2

    PendingWakeup.objects.update(resend_at=F("resend_at") - polling.MAX_RESEND_DELAY)
    polling.wake(INBOX)
    assert len(sent) == 3

    polling.acknowledge(INBOX)
    polling.wake(INBOX)
    assert len(sent) == 4


def test_backlog_of_wakeups_is_merged_into_a_later_one(sent, monkeypatch):
    drains = []
    monkeypatch.setattr(drainer, "drain", lambda *sources, **_: drains.append(sources) or DrainReport())
    monkeypatch.setattr(merging, "MERGE_SECONDS", 3600)
    monkeypatch.setattr(merging, "_empty_drains", Counter())

    for _ in range(100):
        tasks.drain(INBOX)

    assert len(drains) == merging.MAX_EMPTY_DRAINS
    assert {(wakeup.args, wakeup.delay_seconds) for wakeup in sent} == {((INBOX,), 3600)}


@pytest.mark.parametrize(
    ("metadata", "is_repeated"),
    [({}, True), ({"is_busy": True}, False), ({"has_broker": False}, False), ({"celery_queues": ["other"]}, False)],
)
def test_wakeup_that_a_free_worker_has_not_received_is_repeated_by_the_next_poll(sent, metadata, is_repeated):
    send("test.Known", 1)
    polling.wake(INBOX)
    PendingWakeup.objects.update(first_sent_at=PAST, resend_at=FUTURE)
    free = {"celery_queues": conf().get_celery_queues(), "is_busy": False, "has_broker": True}
    create_worker(service_name=conf().service, metadata=free | metadata)
    create_worker(service_name="a service with another broker", metadata=free)
    sent.clear()

    polling.wake_due_sources([INBOX])

    assert bool(sent) == is_repeated


def test_drain_refuses_a_gevent_pool(monkeypatch):
    monkeypatch.setattr("kombu.utils.compat.detect_environment", lambda: "gevent")

    with pytest.raises(ImproperlyConfigured, match="gevent"):
        Threads()
