"""The connections that a worker process reserves for short queries and for periodic work."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from django.db import OperationalError, connection

from queues.db import execute, fetch_value
from queues.workers import connections
from queues.workers.connections import NoFreeConnection, connect_for_periodic_work, connect_for_short_queries
from tests.support.workers import eventually

pytestmark = pytest.mark.django_db(transaction=True)


def test_session_has_ended_on_the_server_when_the_block_ends(monkeypatch):
    monkeypatch.setattr(connections, "CLOSE_SECONDS", 60)
    own_pid = fetch_value("SELECT pg_backend_pid()")

    with connect_for_short_queries():
        pid = fetch_value("SELECT pg_backend_pid()")
        for number in range(200):  # The session needs a while to drop these.
            execute(f"CREATE TEMPORARY TABLE scratch_{number} (name text)")

    assert not fetch_value("SELECT count(*) FROM pg_stat_activity WHERE pid = %s", [pid])
    assert fetch_value("SELECT pg_backend_pid()") == own_pid


def test_short_queries_fall_back_to_a_free_connection_but_not_beyond_the_limit(configure, monkeypatch):
    configure(MAX_CONNECTIONS=4)
    monkeypatch.setattr(connections, "MAX_WAIT_SECONDS", 0.5)

    with connect_for_short_queries(), connect_for_short_queries(fallback_seconds=0.01):
        assert fetch_value("SELECT 1") == 1
        with pytest.raises(NoFreeConnection), connect_for_short_queries(fallback_seconds=0.01):
            pass


def get_session(**options):
    with connect_for_short_queries(**options):
        return fetch_value("SELECT pg_backend_pid()")


def is_open(pid):
    return fetch_value("SELECT count(*) FROM pg_stat_activity WHERE pid = %s", [pid]) == 1


def test_kept_connection_serves_the_short_queries_of_every_thread():
    pid = get_session(keep_seconds=60)

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(get_session).result() == pid
    assert get_session(keep_seconds=0.01) == pid
    eventually(lambda: not is_open(pid), "the idle connection is closed")
    assert not is_open(get_session())


def test_earlier_deadline_does_not_close_a_connection_that_is_kept_again(monkeypatch):
    timers = []
    monkeypatch.setattr(threading.Timer, "start", lambda timer: timers.append(timer))
    pid = get_session(keep_seconds=60)
    get_session(keep_seconds=60)

    for timer, is_expected in zip(timers, [True, False], strict=True):
        timer.function(*timer.args)
        assert is_open(pid) == is_expected


@pytest.mark.parametrize("is_caught_inside", [False, True])
def test_broken_connection_is_not_used_again(is_caught_inside):
    caught_inside = [OperationalError] if is_caught_inside else []
    with suppress(OperationalError), connect_for_short_queries(keep_seconds=60), suppress(*caught_inside):
        execute("SELECT pg_terminate_backend(pg_backend_pid())")

    assert get_session(keep_seconds=0.01)


def test_kept_connection_is_replaced_if_the_server_has_closed_it():
    pid = get_session(keep_seconds=60)
    execute("SELECT pg_terminate_backend(%s, 60000)", [pid])

    assert get_session(keep_seconds=0.01) != pid


def test_borrowed_connection_is_not_kept(configure):
    configure(MAX_CONNECTIONS=4)

    with connect_for_short_queries():
        pid = get_session(fallback_seconds=0.01, keep_seconds=60)
        assert not is_open(pid)


def test_lost_connection_can_be_used_again(configure):
    configure(MAX_CONNECTIONS=4)
    with pytest.raises(connection.Database.OperationalError), connect_for_periodic_work():  # noqa: PT012
        connection.ensure_connection()
        connection.connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")

    with connect_for_periodic_work():
        assert fetch_value("SELECT 1") == 1


def can_start_periodic_work():
    try:
        with connect_for_periodic_work():
            return True
    except NoFreeConnection:
        return False


def test_hanging_work_loses_its_connection_to_other_work(configure, monkeypatch):
    configure(MAX_CONNECTIONS=4)

    with monkeypatch.context() as patch:
        patch.setattr(connections, "MAX_RUN_SECONDS", 2)
        with connect_for_periodic_work():
            connection.ensure_connection()
            eventually(can_start_periodic_work, "other work gets a connection")
            with pytest.raises(OperationalError):
                fetch_value("SELECT 1")

    with connect_for_periodic_work():
        assert not can_start_periodic_work()
