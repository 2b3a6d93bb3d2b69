"""Every message sees the custom settings, such as `app.tenant`, that `connection_created` receivers have set."""

from itertools import count

import pytest
from django.db import connection, transaction
from django.db.backends.postgresql.base import Cursor
from django.db.backends.signals import connection_created
from psycopg import sql
from psycopg.rows import dict_row

from queues import handles
from queues.db import execute, fetch_value
from tests.support.draining import drain
from tests.support.pgbouncer import run_pgbouncer
from tests.support.rows import send_numbers
from tests.support.threads import drain_threaded

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]

TENANT = "o'brien 100%"


@pytest.fixture
def on_connect():
    """A function that connects a receiver, which is called with each new connection."""
    receivers = []

    def connect(function):
        receivers.append(lambda connection, **_: function(connection))
        connection_created.connect(receivers[-1])
        connection.close()

    yield connect
    for receiver in receivers:
        connection_created.disconnect(receiver)
    connection.close()


def read(name="app.tenant"):
    return fetch_value("SELECT current_setting(%s, true)", [name])


def set_with_parameter(database):
    with database.cursor() as cursor:
        cursor.execute("SET app.tenant = %s", [TENANT])


def set_with_function(database):
    with database.cursor() as cursor:
        cursor.execute("SELECT set_config(%s, %s, false); -- Row security", ["app.tenant", TENANT])
        assert cursor.fetchone() == (TENANT,)


def set_with_psycopg(database):
    database.connection.execute(sql.SQL("SET {} TO {}").format(sql.Identifier("app", "tenant"), TENANT))


def set_in_transaction(database):
    with database.connection.transaction():
        set_with_parameter(database)


def set_many(database):
    database.cursor().executemany("SELECT set_config(%s, %s, false)", iter([("app.tenant", TENANT), ("app.b", "c")]))


def set_and_read_dictionaries(database):
    set_with_parameter(database)
    with database.connection.cursor(row_factory=dict_row) as cursor:
        assert cursor.execute("SELECT 1 AS one").fetchone() == {"one": 1}


def set_after_discard(database):
    database.cursor().execute("DISCARD ALL")
    set_with_parameter(database)


def set_in_stored_function(database):
    database.cursor().execute("SELECT public.enter_tenant(%s)", [TENANT])


@pytest.fixture
def stored_function():
    execute(
        "CREATE FUNCTION enter_tenant(text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', $1, false)$$"
    )
    yield
    execute("DROP FUNCTION enter_tenant")


@pytest.mark.usefixtures("stored_function")
@pytest.mark.parametrize(
    "receiver",
    [
        set_with_parameter,
        set_with_function,
        set_with_psycopg,
        set_in_transaction,
        set_many,
        set_and_read_dictionaries,
        set_after_discard,
        set_in_stored_function,
    ],
)
def test_every_message_of_a_backlog_sees_the_value(on_connect, receiver):
    seen = []
    handles("test.N")(lambda message: seen.append(read()))
    send_numbers(5)
    on_connect(receiver)

    drain_threaded()

    assert seen == [TENANT] * 5


@pytest.mark.parametrize("drain_all", [drain_threaded, drain], ids=["worker", "test"])
@pytest.mark.parametrize("options", [{}, {"batch_commit": True}, {"atomic": False}], ids=str)
def test_value_returns_after_a_handler_has_changed_it_or_failed(on_connect, options, drain_all):
    seen = set()

    @handles("test.N", **options)
    def handler(message):
        seen.add((read(), read("app.user") or ""))
        execute("SET app.tenant = 'other'; SET app.\"user\" = 'ann'")
        if message.payload == 2:
            raise ValueError

    send_numbers(5)
    on_connect(set_with_parameter)

    assert drain_all().counts == {"success": 4, "failure": 1}
    assert seen == {(TENANT, "")}


def test_callback_sees_the_value_and_a_handler_can_still_choose_its_isolation_level(on_connect):
    seen = []

    @handles("test.N")
    def handler(message):
        execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        transaction.on_commit(lambda: seen.append(read()))

    send_numbers(3)
    on_connect(set_with_parameter)

    drain_threaded()

    assert seen == [TENANT] * 3


def test_each_connection_keeps_its_own_value_and_no_statement_is_repeated(on_connect):
    numbers = count(1)
    expected, seen = {}, []

    def set_number(database):
        cursor = database.cursor()
        cursor.execute("SELECT pg_backend_pid(), set_config('app.tenant', %s || random(), false)", [str(next(numbers))])
        pid, expected[pid] = cursor.fetchone()

    handles("test.N", concurrency=3)(
        lambda message: seen.append(read() == expected[fetch_value("SELECT pg_backend_pid()")])
    )
    send_numbers(30)
    on_connect(set_number)

    drain_threaded()

    assert seen == [True] * 30


@pytest.mark.parametrize(
    "statements",
    [
        ["SELECT set_config('app.bypass', 'on', true)"],
        ["BEGIN", "SET LOCAL app.bypass = 'on'", "SAVEPOINT s", "COMMIT"],
        ["BEGIN", "SET app.bypass = 'on'", "ROLLBACK"],
        ["SET app.bypass = 'on'", "RESET ALL"],
        ["SET app.bypass = 'on'", "SET app.bypass = ''"],
    ],
    ids="; ".join,
)
def test_value_that_the_receiver_has_ended_does_not_return(on_connect, statements):
    def bypass_briefly(database):
        for statement in statements:
            database.cursor().execute(statement)

    seen = set()
    handles("test.N")(lambda message: seen.add(read("app.bypass") or ""))
    send_numbers(3)
    on_connect(bypass_briefly)

    drain_threaded()

    assert seen == {""}


@pytest.mark.slow
def test_every_message_sees_the_value_behind_a_pooler(on_connect, monkeypatch):
    seen = []
    handles("test.N", concurrency=4)(lambda message: seen.append(read()))
    send_numbers(200)

    with run_pgbouncer() as port, monkeypatch.context() as patch:
        on_connect(set_with_parameter)
        patch.setitem(connection.settings_dict, "HOST", "127.0.0.1")
        patch.setitem(connection.settings_dict, "PORT", port)
        drain_threaded()
        connection.close()

    assert seen == [TENANT] * 200


def test_receiver_keeps_its_cursor_factory(on_connect):
    class TracingCursor(Cursor):
        pass

    seen = []
    handles("test.N")(lambda message: seen.append(connection.connection.cursor_factory))
    send_numbers(2)
    on_connect(lambda database: setattr(database.connection, "cursor_factory", TracingCursor))

    drain_threaded()

    assert seen == [TracingCursor] * 2
