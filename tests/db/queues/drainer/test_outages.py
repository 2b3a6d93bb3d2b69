"""Attempts that lose their database connection, through an outage or by their own doing."""

import asyncio
import threading
from contextlib import suppress

import pytest
from asgiref.sync import sync_to_async
from django.db import Error, connection

from deadletters.models import DeadLetter
from queues import handles, send
from queues.core.attempts import MAX_REFUNDS
from queues.core.outcomes import Cause
from queues.models import DeliveryLogEntry, InboxMessage
from queues.store.claims import Lease
from tests.support.locking import run_concurrently
from tests.support.rows import send_numbers
from tests.support.threads import TIMEOUT, drain_threaded

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]

MODES = [{}, {"atomic": False}, {"batch_commit": True}]


def execute(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def cut_all_connections():
    """End every session of the database, as a restart does. This role may not end those of autovacuum."""
    others = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    run_concurrently(lambda: execute(f"SELECT pg_terminate_backend(pid) {others} AND usename = current_user"))


def drain_to_the_end():
    """Drain again after each database error, as a worker does."""
    for _ in range(20):
        with suppress(Error):
            drain_threaded()
        connection.close()
        if not InboxMessage.objects.exists():
            return
    pytest.fail("Messages remain.")


@pytest.fixture(autouse=True)
def retry_at_once(configure, tmp_path):
    configure(BACKOFF_BASE_SECONDS=0.0001, JOURNAL_DIR=tmp_path)


@pytest.mark.sweep
@pytest.mark.parametrize("options", MODES[:2])
def test_outage_uses_no_attempt_and_leaves_the_messages_concurrent(options):
    before, after = threading.Barrier(3, cut_all_connections, TIMEOUT), threading.Barrier(3, timeout=TIMEOUT)

    @handles("test.N", concurrency=3, max_attempts=2 if options else 1, **options)
    def handler(message):
        execute("SELECT 1")
        (before if message.meta.attempts == 1 else after).wait()
        execute("SELECT pg_sleep(0.05)")

    send_numbers(3)
    drain_to_the_end()

    assert not DeadLetter.objects.exists()
    assert list(DeliveryLogEntry.objects.values_list("outcome", flat=True)) == ["released"] * 3


@pytest.mark.sweep
@pytest.mark.parametrize("is_outage", [False, True])
def test_non_atomic_handler_with_one_attempt_is_not_repeated_after_losing_its_connection(is_outage):
    calls = []

    @handles("test.N", atomic=False, max_attempts=1)
    def handler(message):
        calls.append(connection.connection)  # Recording the start must not keep a connection from the pool.
        execute("SELECT 1")
        if is_outage:
            cut_all_connections()
        execute("SELECT pg_terminate_backend(pg_backend_pid())")

    send_numbers(1)
    drain_to_the_end()

    assert (calls, len(DeadLetter.objects.get().get_warnings())) == ([None], 1)


def test_outage_is_recognised_behind_an_async_handlers_own_error():
    @handles("test.N", max_attempts=1)
    async def handler(message):
        if message.meta.attempts == 1:
            await asyncio.to_thread(cut_all_connections)
            with suppress(Error):
                await sync_to_async(execute)("SELECT pg_sleep(1)")
            raise LookupError

    send_numbers(1)
    drain_to_the_end()

    assert not DeadLetter.objects.exists()


def test_suspect_that_cannot_start_uses_no_attempt(monkeypatch):
    calls, starts, record_start = [], [], Lease.record_start
    handles("test.N", max_attempts=1)(calls.append)

    def lose_connection(lease, message_id, **options):
        record_start(lease, message_id, **options)
        starts.append(message_id)
        if len(starts) <= MAX_REFUNDS + 1:
            execute("SELECT pg_terminate_backend(pg_backend_pid())")

    monkeypatch.setattr(Lease, "record_start", lose_connection)
    send_numbers(1)
    InboxMessage.objects.update(suspect=True, attempts=1)
    drain_to_the_end()

    assert (len(calls), DeadLetter.objects.count()) == (1, 0)


@pytest.mark.sweep
@pytest.mark.parametrize("options", MODES)
def test_message_that_ends_its_own_connection_uses_its_attempts(options):
    calls = []

    @handles("test.N", max_attempts=2, **options)
    def handler(message):
        calls.append(message)
        execute("SELECT pg_terminate_backend(pg_backend_pid())")

    send_numbers(1)
    drain_to_the_end()

    assert (len(calls), DeadLetter.objects.get().cause) == (2, Cause.ATTEMPTS_EXHAUSTED)


@pytest.mark.slow
def test_message_that_always_causes_an_outage_is_dead_lettered():
    calls = []

    @handles("test.N", max_attempts=2)
    def handler(message):
        calls.append(message)
        cut_all_connections()
        execute("SELECT pg_sleep(1)")

    send_numbers(1)
    drain_to_the_end()

    assert (len(calls), DeadLetter.objects.count()) == (MAX_REFUNDS + 1 + 2, 1)


@pytest.mark.slow
def test_drain_resumes_after_an_outage_while_a_slow_handler_is_still_running():
    served, waits = threading.Event(), []
    handles("test.Quick")(lambda message: served.set())

    @handles("test.N", atomic=False)
    def slow(message):
        cut_all_connections()
        run_concurrently(lambda: send("test.Quick", 0))
        waits.append(served.wait(TIMEOUT))

    send_numbers(1)
    drain_to_the_end()

    assert waits == [True]
