"""The helpers of `queues.testing` that need no database."""

import pytest

from queues import Failure, Subject, Terminal, handles, on_dead_letter, projects
from queues.core.messages import stream_uuid
from queues.testing import NoHandler, apply, run, run_hook

pytestmark = pytest.mark.usefixtures("handlers")


def test_run_passes_the_message_and_returns_the_result():
    handles("test.Echo", max_attempts=4)(lambda message: (message.payload, message.headers, message.meta))

    payload, headers, meta = run("test.Echo", {"n": 1.50}, headers={"a": "b"}, attempts=3, delays=1)

    assert (payload, headers) == ({"n": 1.5}, {"a": "b"})
    assert (meta.attempts, meta.delays, meta.max_attempts, meta.source) == (3, 1, 4, "wh_inbox")


def test_run_propagates_exceptions():
    @handles("test.Fail")
    def fail(message):
        raise Terminal("no")

    with pytest.raises(Terminal):
        run("test.Fail", None)


def test_apply_passes_the_stream_and_version():
    projects("totals", "test.Added", independent_streams=True)(
        lambda message: (message.type, message.payload, message.meta)
    )

    name, data, meta = apply("totals", "test.Added", [1], stream="order-7", version=5)

    assert (name, data) == ("test.Added", [1])
    assert (meta.stream_id, meta.version, meta.source) == (stream_uuid("order-7"), 5, "wh_perspective_events")


@pytest.mark.parametrize("arguments", [("elsewhere", "test.Added"), ("totals", "test.Other")])
def test_apply_rejects_an_event_without_a_projection(arguments):
    projects("totals", "test.Added", independent_streams=True)(lambda message: None)

    with pytest.raises(NoHandler):
        apply(*arguments, None)


def test_run_rejects_a_type_without_a_handler():
    with pytest.raises(NoHandler):
        run("test.Nobody", None)


def test_run_hook_passes_the_payload_and_failure():
    on_dead_letter("test.Pay")(lambda letter: letter)

    failure = Failure(message="no", subjects=(Subject("order", "42"),), detail={"a": 1})
    letter = run_hook("test.Pay", {"n": 1.50}, failure=failure, cause="terminal", headers={"a": "b"}, delays=2)

    assert (letter.payload, letter.headers, letter.type) == ({"n": 1.5}, {"a": "b"}, "test.Pay")
    assert (letter.failure, letter.cause, letter.meta.delays) == (failure, "terminal", 2)
    assert run_hook("test.Pay", None).failure is None


@pytest.mark.parametrize("call", [lambda: run_hook("test.Nobody", {}), lambda: run("dead_letter:test.Pay", {})])
def test_hook_is_only_run_for_its_own_type(call):
    on_dead_letter("test.Pay")(lambda letter: letter)

    with pytest.raises(NoHandler):
        call()
