"""The on_commit() callbacks of one message cannot affect those of the others that share its transaction."""

from contextlib import suppress
from contextvars import ContextVar
from functools import partial

import psycopg
import pytest
from django.db import DataError, connection, transaction

from queues import append_event, handles, projects, testing
from queues.db import execute, fetch_value
from queues.drainer import database, watchdog
from queues.drainer.lanes import Lane
from queues.perspectives import subscribe
from tests.support.rows import send_numbers
from tests.support.threads import drain_threaded

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]
tenant = ContextVar("tenant", default="")


@pytest.fixture(autouse=True)
def fill_batches(configure, monkeypatch):
    monkeypatch.setattr(Lane, "prefetch_per_worker", 20)  # Otherwise a claim's size depends on the machine's speed.
    configure(COMMIT_BATCH_MS=60_000, MAX_CONNECTIONS=4)


def throw(error):
    raise error


def write(payload):
    execute("INSERT INTO test_effects (payload) VALUES (%s)", [f"{payload}{tenant.get()}"])


@pytest.mark.sweep
@pytest.mark.parametrize(
    "misuse",
    [
        pytest.param(partial(throw, ValueError), id="error"),
        pytest.param(partial(throw, SystemExit), id="SystemExit"),
        pytest.param(lambda: execute("SELECT pg_terminate_backend(pg_backend_pid())"), id="terminate"),
        pytest.param(lambda: execute("BEGIN"), id="BEGIN"),
        pytest.param(lambda: transaction.atomic().__enter__(), id="open atomic block"),
        pytest.param(lambda: execute("SET search_path = nowhere"), id="setting"),
        pytest.param(lambda: tenant.set("leaked"), id="context variable"),
    ],
)
def test_callback_affects_only_its_own_message(effects, misuse):
    transactions = {}

    @handles("test.N", batch_commit=True)
    def handler(message):
        transactions[message.payload] = fetch_value("SELECT txid_current()")
        transaction.on_commit(partial(write, message.payload))
        if message.payload == 4:
            transaction.on_commit(misuse)

    send_numbers(8, stream="s")

    assert drain_threaded().counts == {"success": 8}
    assert len(set(transactions.values())) == 1
    assert effects() == list("01234567")


def test_failing_callback_of_a_projection_affects_only_its_event():
    calls = []

    @projects("test.totals", "test.Event", batch_commit=True, independent_streams=True)
    def project(message):
        transaction.on_commit(lambda: calls.append(6 // message.payload))

    subscribe()
    for number in (1, 0, 2):
        append_event("stream", "test.Event", number)

    assert testing.drain().counts == {"success": 3}
    assert calls == [6, 3]


@pytest.mark.parametrize("batch_commit", [False, True])
def test_callbacks_of_one_message_follow_the_rules_of_django(caplog, batch_commit):
    calls, message_ids = [], []

    @handles("test.N", batch_commit=batch_commit)
    def handler(message):
        message_ids.append(str(message.id))
        transaction.on_commit(lambda: 1 / 0, robust=True)
        with suppress(DataError), transaction.atomic():
            transaction.on_commit(lambda: calls.append("rolled back"))
            execute("SELECT 1 / 0")
        transaction.on_commit(lambda: calls.append(connection.in_atomic_block))
        transaction.on_commit(lambda: 1 / (1 - message.payload))
        transaction.on_commit(lambda: calls.append(message.payload))

    send_numbers(2)
    testing.drain()

    assert calls == [False, 0, False]
    [failure] = [record.getMessage() for record in caplog.records if "on_commit_callback_failed" in record.getMessage()]
    assert message_ids[1] in failure


def test_callbacks_of_each_message_get_their_own_time_limit(monkeypatch):
    claims, deadlines = set(), {}
    monkeypatch.setattr(watchdog, "arm_backstop", claims.update)

    def note_deadlines(message):
        deliveries = [each for claim in list(claims) for job in list(claim.jobs) for each in job.deliveries]
        deadlines[message.id] = [each.row.message_id for each in deliveries if each.deadline]

    @handles("test.N", batch_commit=True)
    def handler(message):
        transaction.on_commit(partial(note_deadlines, message))

    send_numbers(8, stream="s")
    drain_threaded()

    assert len(deadlines) == 8
    assert deadlines == {message_id: [message_id] for message_id in deadlines}


def test_callbacks_run_although_the_database_has_gone_down(monkeypatch):
    committed, notified = [], []
    connect = database.HandlerConnectionMixin.get_new_connection

    def refuse_until_notified(self, params):
        if 4 in notified and notified != committed:
            raise psycopg.OperationalError("the database system is starting up")
        return connect(self, params)

    def notify(payload):
        notified.append(payload)
        if payload == 4:
            monkeypatch.setattr(database.HandlerConnectionMixin, "get_new_connection", refuse_until_notified)
            execute("SELECT pg_terminate_backend(pg_backend_pid())")

    @handles("test.N", batch_commit=True)
    def handler(message):
        committed.append(message.payload)
        transaction.on_commit(partial(notify, message.payload))

    send_numbers(8, stream="s")
    drain_threaded()

    assert notified == list(range(8))
