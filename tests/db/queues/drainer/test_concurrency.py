"""Concurrent handlers: limits, stream order and fairness between lanes."""

import asyncio
import threading
import time
from collections import Counter, defaultdict

import pytest
from django.db import transaction

from deadletters.models import DeadLetter
from queues import NewMessage, handles, publish, send, send_many
from queues.core.sources import INBOX, SOURCES, Queue
from queues.drainer import drain, loop
from queues.models import InboxMessage, Stream
from tests.support.busy import call_every_second
from tests.support.claims import claim_messages
from tests.support.locking import run_concurrently
from tests.support.rows import send_numbers
from tests.support.threads import TIMEOUT, drain_threaded
from tests.support.workers import eventually

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


@pytest.mark.parametrize("atomic", [True, False])
def test_sync_handlers_reach_but_do_not_exceed_their_concurrency(atomic):
    barrier, slots = threading.Barrier(5, timeout=TIMEOUT), threading.Semaphore(5)

    @handles("test.N", concurrency=5, atomic=atomic)
    def handler(message):
        assert slots.acquire(blocking=False)
        barrier.wait()
        slots.release()

    send_numbers(20)

    assert drain_threaded().counts == {"success": 20}


@pytest.mark.parametrize(("atomic", "concurrency"), [(True, 5), (False, 50)])
def test_async_handlers_run_concurrently_on_one_event_loop(atomic, concurrency):
    barrier = asyncio.Barrier(concurrency)

    @handles("test.N", concurrency=concurrency, atomic=atomic, time_limit=TIMEOUT)
    async def handler(message):
        await barrier.wait()

    send_numbers(2 * concurrency)

    assert drain_threaded().counts == {"success": 2 * concurrency}


@pytest.mark.sweep
@pytest.mark.parametrize("atomic", [True, False])
def test_max_connections_bounds_concurrent_handlers(configure, sql, atomic):
    configure(MAX_CONNECTIONS=4)
    backends = set()

    @handles("test.N", concurrency=20, atomic=atomic)
    def handler(message):
        backends.add(sql("SELECT pg_backend_pid() AS pid, pg_sleep(0.01)")[0]["pid"])

    send_numbers(40)

    assert drain_threaded().counts == {"success": 40}
    assert len(backends) == 1


@pytest.mark.sweep
@pytest.mark.parametrize("options", [{}, {"atomic": False}, {"batch_commit": True}])
def test_streams_of_mixed_types_keep_their_order_and_attempt_limits(configure, options):
    configure(BACKOFF_BASE_SECONDS=0.0001)
    calls = defaultdict(list)

    def handler(message):
        calls[message.meta.stream].append(message.payload)
        if message.payload == 4:
            raise ValueError

    for name in ("test.0", "test.1"):
        handles(name, concurrency=4, max_attempts=2, after_death="continue", **options)(handler)
    send_many([NewMessage(type=f"test.{n // 3 % 2}", payload=n, stream=name) for n in range(9) for name in "abcdef"])
    drain_threaded()

    assert calls == {name: [0, 1, 2, 3, 4, 4, 5, 6, 7, 8] for name in "abcdef"}
    assert DeadLetter.objects.count() == 6
    assert not Stream.objects.exists()


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [None, 0.5])
@pytest.mark.parametrize("use_streams", [True, False])
def test_slow_type_does_not_starve_other_types_or_the_outbox(configure, use_streams, seconds):
    configure(ROUTES={"here": "inbox"}, MAX_CONNECTIONS=5)
    delivered = threading.Event()
    handles("test.Quick")(lambda message: delivered.set())

    @handles("test.Slow", concurrency=10)
    def slow(message):
        assert delivered.wait(TIMEOUT)

    send_many([NewMessage(type="test.Slow", payload=n, stream=str(n) if use_streams else None) for n in range(12)])
    with call_every_second(lambda: publish("test.Quick", 0, destination="here")):
        report = drain_threaded(seconds=seconds)

    assert set(report.counts) == {"success"}
    assert delivered.is_set()


@pytest.mark.slow
def test_lanes_are_served_beside_a_slower_one_after_the_time_is_up_and_the_drain_still_ends(monkeypatch):
    monkeypatch.setattr(loop, "OCCUPIED_SECONDS", 0.1)
    served = threading.Event()
    handles("test.Slow")(lambda message: served.wait(TIMEOUT))

    @handles("test.N")
    def never_runs_out(message):
        time.sleep(0.3)
        send("test.N", message.payload + 1)
        if message.payload == 4:
            served.set()

    send_many([NewMessage(type=name, payload=0) for name in ("test.Slow", "test.Slow", "test.N")])
    report = drain_threaded(seconds=0.5)

    assert (served.is_set(), report.more) == (True, True)
    assert sorted(InboxMessage.objects.values_list("message_type", flat=True)) == ["test.N", "test.Slow"]


@pytest.mark.slow
def test_suspect_that_waits_for_a_slow_handler_does_not_hold_up_other_types():
    served, calls = threading.Event(), []
    handles("test.N")(lambda message: calls.append("suspect"))
    handles("test.Quick")(lambda message: (calls.append("quick"), served.set()))

    @handles("test.Slow", atomic=False)
    def slow(message):
        with transaction.atomic():
            InboxMessage.objects.filter(pk=send("test.N", 0).message_id).update(suspect=True, attempts=1)
        eventually(InboxMessage.objects.filter(suspect=True).exclude(lease_token=None).exists, "it is claimed")
        send("test.Quick", 0)
        served.wait(TIMEOUT)

    send("test.Slow", 0)
    drain_threaded()

    assert calls == ["quick", "suspect"]


@pytest.mark.slow
def test_slow_handler_leaves_its_backlog_to_other_drainers():
    backlog_reported = threading.Event()
    claimed = []

    @handles("test.N")
    def handler(message):
        assert backlog_reported.wait(TIMEOUT)
        claimed.append(InboxMessage.objects.exclude(lease_token=None).count())

    send_numbers(5)
    send("test.HandledElsewhere", 0)
    drain_threaded(on_backlog=lambda source: backlog_reported.set())

    assert claimed[0] == 1


@pytest.mark.slow
def test_prefetched_messages_are_released_when_a_handler_turns_slow(configure):
    configure(RELEASE_UNSTARTED_SECONDS=0.3)
    released = threading.Event()

    @handles("test.N", atomic=False)
    def handler(message):
        assert message.payload != 3 or released.wait(TIMEOUT)

    def check_leases():
        if InboxMessage.objects.exclude(lease_token=None).count() == 1:
            released.set()

    send_numbers(20)

    with call_every_second(check_leases):
        assert drain_threaded().counts == {"success": 20}


def test_row_locks_of_one_message_are_released_before_the_next(sql):
    locks = []

    @handles("test.N", concurrency=2)
    def handler(message):
        sql("SELECT pg_advisory_xact_lock(%s)", message.payload * 7 % 5)
        locks.append(len(sql("SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")))

    send_numbers(40)

    assert drain_threaded().counts == {"success": 40}
    assert set(locks) == {1}


def test_stop_request_finishes_the_running_message_and_releases_the_rest():
    stop = threading.Event()
    handles("test.N")(lambda message: message.payload == 3 and stop.set())
    send_numbers(10)

    report = drain_threaded(should_stop=stop.is_set)

    assert (report.counts, report.more) == ({"success": 4}, True)
    assert list(InboxMessage.objects.values_list("attempts", "lease_token")) == [(0, None)] * 6


@pytest.mark.sweep
@pytest.mark.parametrize("atomic", [True, False])
def test_suspects_of_a_crash_run_alone(expire_leases, atomic):
    running, overlaps = {}, []

    async def handler(message):
        running[message.id] = message.type
        if len(running) > 1 and "test.N" in running.values():
            overlaps.append(list(running.values()))
        await asyncio.sleep(0.005)
        del running[message.id]

    for name in ("test.N", "test.Other"):
        handles(name, concurrency=5, atomic=atomic)(handler)
    send_numbers(10)
    claim_messages(Queue(INBOX))
    expire_leases()
    send_many([NewMessage(type="test.Other", payload=n) for n in range(20)])

    assert drain_threaded().counts == {"success": 30}
    assert overlaps == []


def test_drains_of_one_process_take_turns():
    slot = threading.Semaphore(1)

    @handles("test.N")
    def handler(message):
        assert slot.acquire(blocking=False)
        InboxMessage.objects.count()
        slot.release()

    send_numbers(30)
    reports = run_concurrently(*[lambda: drain(*SOURCES)] * 3)

    assert sum((report.counts for report in [*reports, drain_threaded()]), Counter()) == {"success": 30}
