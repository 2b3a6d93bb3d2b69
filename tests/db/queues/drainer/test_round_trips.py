"""The round trips to PostgreSQL that the drainer adds to each message. Their cost limits its speed."""

import sys
from statistics import mode

import pytest
from django.db import connection

from queues import append_event, handles, projects, testing
from queues.perspectives import subscribe
from tests.support.rows import send_numbers

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("handlers"),
    pytest.mark.skipif(sys.platform != "linux", reason="psycopg traces connections only on Linux."),
]

HANDLER_SQL = "SELECT 'in the handler'"


def run_query(message):
    connection.connection.execute(HANDLER_SQL)


@pytest.fixture
def count_round_trips(tmp_path):
    """Return a function that drains the queues, and returns the usual number of round trips between two handlers."""

    def count() -> int:
        with (tmp_path / "trace").open("w+") as trace:
            connection.connection.pgconn.trace(trace.fileno())
            try:
                testing.drain()
            finally:
                connection.connection.pgconn.untrace()
            trace.seek(0)
            gaps = trace.read().split(HANDLER_SQL)[1:-1]
        return mode(gap.count("ReadyForQuery") - 1 for gap in gaps)

    return count


@pytest.mark.parametrize("stream", [None, "cart"])
def test_message_takes_five_round_trips(count_round_trips, stream):
    handles("test.N")(run_query)
    send_numbers(10, stream=stream)

    assert count_round_trips() == 5


def test_event_takes_two_more_for_its_cursor(count_round_trips):
    projects("totals", "test.N")(run_query)
    subscribe()
    for number in range(10):
        append_event("cart", "test.N", number)

    assert count_round_trips() == 7
