"""Connections that a handler opens besides its own: in other threads, to other databases, or as copies."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from asgiref.sync import sync_to_async
from django.db import OperationalError, connection, connections, transaction

from queues import handles
from queues.core.sources import SOURCES
from queues.db import execute, fetch_value
from queues.drainer import drain, threads
from tests.support.rows import send_numbers
from tests.support.threads import drain_threaded

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


@pytest.fixture(autouse=True)
def keep_connections(monkeypatch):
    """Use persistent connections without health checks, and let a test drain several times, as one process does."""
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings["default"], "CONN_MAX_AGE", None)
        patch.setitem(connections.settings["default"], "CONN_HEALTH_CHECKS", False)
        yield patch
        threads.close_threads()


@pytest.fixture
def own_executor():
    with ThreadPoolExecutor(1) as executor:
        yield executor
        executor.submit(connections.close_all).result()


@pytest.fixture
def query_other_database(keep_connections):
    """Add the alias "other", and return a function that runs a query there."""
    other = connections.settings["default"] | {"OPTIONS": connection.settings_dict["OPTIONS"].copy()}
    other["OPTIONS"]["application_name"] = "other"
    opened = set()

    def query(statement="SELECT 1"):
        with connections["other"].cursor() as cursor:
            opened.add(connections["other"].connection)
            cursor.execute(statement)

    # Django's test case forbids the aliases that it has not declared.
    keep_connections.setattr(type(connections["default"]), "ensure_connection", ensure_connection)
    keep_connections.setitem(connections.settings, "other", other)
    yield query
    for session in opened:
        session.close()


def ensure_connection(self):
    if self.connection is None:
        with self.wrap_database_errors:
            self.connect()


def end_sessions(condition="true"):
    """End the other sessions, as a restart does, and wait until they have exited."""
    others = "datname = current_database() AND pid <> pg_backend_pid() AND usename = current_user"
    execute(f"SELECT pg_terminate_backend(pid, 20000) FROM pg_stat_activity WHERE {others} AND {condition}")


def deliver(count):
    send_numbers(count)
    return drain(*SOURCES).counts


@pytest.mark.sweep
@pytest.mark.parametrize("way", ["to_thread", "run_in_executor", "sync_to_async", "own executor"])
def test_restart_fails_no_handler_that_queries_in_another_thread(own_executor, way):
    def query():
        execute("SELECT 1")

    @handles("test.N", max_attempts=1)
    async def handler(message):
        if way == "to_thread":
            await asyncio.to_thread(query)
        elif way == "sync_to_async":
            await sync_to_async(query, thread_sensitive=False)()
        else:
            await asyncio.get_running_loop().run_in_executor(own_executor if way == "own executor" else None, query)

    assert deliver(2) == {"success": 2}
    end_sessions()

    assert deliver(5) == {"success": 5}


def test_message_that_ends_the_connection_of_a_shared_thread_fails_alone(own_executor):
    @handles("test.N", max_attempts=1)
    def handler(message):
        own_executor.submit(
            execute, "SELECT pg_terminate_backend(pg_backend_pid())" if message.payload == 1 else "SELECT 1"
        ).result()

    assert deliver(5) == {"success": 4, "failure": 1}


def test_working_connection_of_another_thread_is_kept(own_executor):
    sessions = set()
    handles("test.N")(
        lambda message: sessions.add(own_executor.submit(fetch_value, "SELECT pg_backend_pid()").result())
    )
    deliver(2)
    deliver(2)

    assert len(sessions) == 1


@pytest.mark.parametrize("begin", [lambda: execute("BEGIN"), lambda: transaction.atomic().__enter__()])
def test_transaction_left_open_in_another_thread_does_not_take_later_writes(effects, begin):
    @handles("test.N")
    async def handler(message):
        if message.payload == 0:
            await asyncio.to_thread(begin)
        else:
            await asyncio.to_thread(execute, "INSERT INTO test_effects (payload) VALUES (%s)", [str(message.payload)])

    try:
        deliver(4)
        assert effects() == ["1", "2", "3"]
    finally:
        end_sessions("state = 'idle in transaction'")


def test_restart_of_another_database_fails_no_handler(query_other_database):
    handles("test.N", max_attempts=1)(lambda message: query_other_database())
    assert deliver(2) == {"success": 2}
    end_sessions("application_name = 'other'")

    assert deliver(5) == {"success": 5}


def test_transaction_left_open_on_another_database_does_not_fail_later_messages(query_other_database):
    @handles("test.N", max_attempts=1)
    def handler(message):
        query_other_database()
        if message.payload == 0:
            transaction.atomic("other").__enter__()

    assert deliver(4) == {"success": 4}


def test_restart_of_an_idle_worker_fails_no_handler_that_uses_the_pool_of_the_project(keep_connections):
    database = connections.settings["default"]
    with_pool = {"OPTIONS": database["OPTIONS"] | {"pool": {"min_size": 2}}, "CONN_MAX_AGE": 0}
    keep_connections.setitem(connections.settings, "default", database | with_pool)
    handles("test.N", atomic=False, max_attempts=1)(lambda message: execute("SELECT 1"))
    assert deliver(2) == {"success": 2}
    threads.get_threads().drain_loop.submit(connections.close_all).result()  # As after IDLE_SECONDS.
    end_sessions()

    assert deliver(5) == {"success": 5}


@pytest.mark.parametrize("atomic", [True, False])
def test_copy_of_the_connection_does_not_wait_for_the_pool(configure, atomic):
    configure(MAX_CONNECTIONS=4, TIME_LIMIT_SECONDS=3)  # The pool's timeout has the same value.

    @handles("test.N", atomic=atomic, max_attempts=1, time_limit=20)
    def handler(message):
        execute("SELECT 1")
        with closing(connection.copy()) as copy, copy.cursor() as cursor:
            cursor.execute("SELECT 1")

    send_numbers(1)

    assert drain_threaded().counts == {"success": 1}


def test_wait_for_a_second_connection_counts_towards_the_time_limit(configure):
    configure(MAX_CONNECTIONS=4, TIME_LIMIT_SECONDS=0.5)

    @handles("test.N", max_attempts=1, time_limit=0.4)
    def handler(message):
        with suppress(OperationalError):
            type(connections["default"])(connection.settings_dict).ensure_connection()

    send_numbers(1)

    assert len(drain_threaded().timeouts) == 1
