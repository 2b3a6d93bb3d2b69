"""Coroutines are awaited, generators are rejected, and time limits apply to both kinds of handler."""

import asyncio
import time

import pytest
from django.contrib.auth.models import User

from queues import Terminal, append_event, handles, on_dead_letter, projects, send, testing
from queues.core.exceptions import InvalidSetting
from queues.models import InboxMessage
from queues.perspectives import subscribe
from tests.support.rows import send_numbers
from tests.support.threads import drain_threaded

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("handlers")]


def generator(message):
    yield


async def async_generator(message):
    yield


@pytest.mark.parametrize("drain", [drain_threaded, testing.drain])
def test_async_handler_writes_in_the_transaction_of_its_message(drain):
    @handles("test.N", concurrency=4)
    async def handler(message):
        await asyncio.gather(*(User.objects.acreate(username=f"{message.payload}{part}") for part in "ab"))
        if message.payload % 2:
            raise ValueError

    send_numbers(4)

    assert drain().counts == {"success": 2, "failure": 2}
    assert sorted(User.objects.values_list("username", flat=True)) == ["0a", "0b", "2a", "2b"]


def test_async_handlers_projections_and_hooks_are_awaited_behind_decorators():
    calls = []

    async def receive(message):
        calls.append(message.payload)
        if message.payload == "message" and calls.count("message") == 1:
            raise Terminal("declined")

    for register in (
        handles("test.N"),
        on_dead_letter("test.N"),
        projects("test.totals", "test.Event", independent_streams=True),
    ):
        register(lambda message: receive(message))
    subscribe()
    send("test.N", "message")
    append_event("stream", "test.Event", "event")
    drain_threaded()

    assert sorted(calls) == ["event", "message", "message"]


@pytest.mark.parametrize("function", [generator, async_generator])
def test_generator_function_cannot_be_registered(function):
    with pytest.raises(InvalidSetting):
        handles("test.N")(function)


@pytest.mark.parametrize("function", [generator, async_generator])
def test_generator_behind_a_decorator_is_not_a_success(function):
    handles("test.N")(lambda message: function(message))
    send_numbers(1)

    assert testing.drain().counts == {"failure": 1}


@pytest.mark.parametrize("error", [asyncio.CancelledError, SystemExit, KeyboardInterrupt])
def test_base_exception_in_a_task_fails_only_its_message(error):
    async def fail():
        raise error

    @handles("test.N")
    async def handler(message):
        if message.payload == 0:
            await asyncio.create_task(fail())

    send_numbers(3)

    assert drain_threaded().counts == {"success": 2, "failure": 1}


@pytest.mark.parametrize("swallows_cancellation", [False, True])
def test_overdue_async_handler_is_cancelled_and_rolled_back(swallows_cancellation):
    @handles("test.N", time_limit=0.2)
    async def handler(message):
        try:
            await User.objects.acreate(username="overdue")
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            if not swallows_cancellation:
                raise

    send_numbers(1)

    assert drain_threaded().counts == {"failure": 1}
    assert "TimeLimitExceeded" in InboxMessage.objects.get().error
    assert not User.objects.exists()


def test_testing_drain_fails_the_test_when_a_handler_is_overdue():
    handles("test.N", time_limit=0.001)(lambda message: time.sleep(0.01))
    send_numbers(1)

    with pytest.raises(AssertionError, match=r"test\.N"):
        testing.drain()
