"""`queues.testing.drain()` shows why an attempt failed."""

import secrets
from datetime import timedelta

import pytest

from queues import Delay, Terminal, append_event, handles, on_dead_letter, projects, send, testing
from queues.perspectives import subscribe

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("handlers")]

ERROR = KeyError("total")


def fail(message):
    raise ERROR


async def fail_async(message):
    raise ERROR


def give_up(message):
    raise Terminal("declined")


@pytest.mark.parametrize("atomic", [True, False])
@pytest.mark.parametrize("handler", [fail, fail_async])
def test_report_has_a_handlers_exception(capsys, handler, atomic):
    handles("test.Order", atomic=atomic)(handler)
    send("test.Order", {})

    (failed,) = testing.drain().failures

    assert (failed.type, failed.exception) == ("test.Order", ERROR)
    assert f"in {handler.__name__}" in failed.error
    assert failed.error in capsys.readouterr().err


def test_report_has_a_projections_exception():
    projects("orders", "test.Ordered", independent_streams=True)(fail)
    subscribe()
    append_event("order-1", "test.Ordered", {})

    assert [(failed.type, failed.exception) for failed in testing.drain().failures] == [("test.Ordered", ERROR)]


def test_report_has_a_terminal_error_and_that_of_its_hook():
    handles("test.Order")(give_up)
    on_dead_letter("test.Order")(fail)
    send("test.Order", {})

    assert [type(failed.exception) for failed in testing.drain().failures] == [Terminal, KeyError]


def test_repeated_error_is_written_once_and_masked(capsys):
    password = secrets.token_hex()

    @handles("test.Order", max_attempts=3)
    def sign_in(message):
        raise ValueError(f"{message.payload['password']} is wrong")

    send("test.Order", {"password": password})

    assert len(testing.drain(skip_delays=True).failures) == 3
    output = capsys.readouterr().err
    assert output.count("test.Order failed: ") == 1
    assert password not in output


def test_missing_handler_is_named_and_a_delay_is_no_failure(capsys):
    @handles("test.Order")
    def wait(message):
        raise Delay(timedelta(hours=1))

    send("test.Order", {})
    send("test.Unknown", {})

    assert testing.drain().failures == []
    assert "test.Unknown" in capsys.readouterr().err
