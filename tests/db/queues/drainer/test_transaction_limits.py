"""PostgreSQL's limits on transactions do not end a handler that is within its time limit."""

from contextlib import closing
from select import select

import psycopg
import pytest
from django.db import connection

from deadletters.models import DeadLetter
from queues import handles
from queues.db import execute, fetch_value
from queues.drainer import record
from tests.support.rows import send_numbers
from tests.support.threads import TIMEOUT, drain_threaded
from tests.support.workers import database_url

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]

IDLE = "idle_in_transaction_session_timeout"


@pytest.fixture(params=[IDLE, "transaction_timeout"])
def name(request):
    if request.param != IDLE and connection.pg_version < 170000:
        pytest.skip("transaction_timeout is new in PostgreSQL 17.")
    return request.param


@pytest.fixture
def set_for_role():
    """Return a function that sets a parameter for the new sessions of our role in the test database."""
    alter = f"ALTER ROLE CURRENT_USER IN DATABASE {connection.ops.quote_name(connection.settings_dict['NAME'])}"
    names = set()

    def set_parameter(name, value):
        names.add(name)
        execute(f"{alter} SET {name} = '{value}'")

    yield set_parameter
    for name in names:
        execute(f"{alter} RESET {name}")


def outlast_limit():
    """Wait until PostgreSQL has ended a transaction that is newer than the caller's."""
    with closing(psycopg.connect(database_url())) as other:
        other.execute("SELECT 1")
        readable, _, _ = select([other], [], [], TIMEOUT)  # The server announces the end of the session.
        assert readable


@pytest.mark.slow
@pytest.mark.parametrize("batch_commit", [False, True])
def test_handler_that_outlasts_a_limit_runs_once(configure, set_for_role, name, batch_commit):
    configure(COMMIT_BATCH_MS=600_000)
    calls = []

    @handles("test.N", batch_commit=batch_commit)
    def handler(message):
        calls.append(message.payload)
        if message.payload in (0, 9):  # The first claim has one message. The last message is not first in its batch.
            outlast_limit()

    send_numbers(10, stream="s")
    set_for_role(name, "1s")

    assert drain_threaded().counts == {"success": 10}
    assert calls == list(range(10))


@pytest.mark.parametrize("batch_commit", [False, True])
def test_only_a_lower_limit_is_raised(configure, monkeypatch, set_for_role, name, batch_commit):
    configure(COMMIT_BATCH_MS=600_000, DELIVERY_LOG="all")  # Only a logged success reaches `record.write`.
    seen = set()
    write = record.write

    def observe(*_):
        seen.add(fetch_value(f"SHOW {name}"))

    handles("test.N", time_limit=120, batch_commit=batch_commit)(observe)
    monkeypatch.setattr(record, "write", lambda results: (observe(), write(results)))  # Just before the commit.

    # Each value follows one that the process has seen, and that needed the opposite treatment.
    for value, expected in [("30s", "3min"), ("0", "0"), ("179999ms", "3min"), ("1h", "1h"), ("2min", "3min")]:
        seen.clear()
        send_numbers(6, stream="s")
        set_for_role(name, value)

        assert drain_threaded().counts == {"success": 6}
        assert seen == {expected}


def test_limit_is_not_raised_for_a_transaction_that_the_handler_opens(set_for_role):
    seen = []
    handles("test.N", atomic=False)(lambda message: seen.append(fetch_value(f"SHOW {IDLE}")))
    send_numbers(1)
    set_for_role(IDLE, "30s")
    drain_threaded()

    assert seen == ["30s"]


def test_handler_can_choose_its_isolation_level_under_a_limit(set_for_role):
    handles("test.N")(lambda message: execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"))
    send_numbers(2)
    set_for_role(IDLE, "30s")

    assert drain_threaded().counts == {"success": 2}


@pytest.mark.slow
def test_statement_timeout_still_applies(set_for_role):
    handles("test.N", max_attempts=1)(lambda message: execute("SELECT pg_sleep(200)"))
    send_numbers(1)
    set_for_role(IDLE, "30s")
    set_for_role("statement_timeout", "3s")
    drain_threaded()

    assert "statement timeout" in DeadLetter.objects.get().error_text
