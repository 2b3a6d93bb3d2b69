"""Call a handler, projection or hook, whether it is sync or async.

Calling a coroutine function or a generator function returns without running its body, which would look like a success
and delete the message. `call` therefore awaits coroutines, with a time limit, and rejects generators.
"""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from uuid import UUID

from asgiref.sync import async_to_sync

from queues.core.exceptions import DeadLetterPurged, PayloadUnreadable
from queues.core.handlers import Projection
from queues.core.hooks import DeadLetter
from queues.core.messages import Message
from queues.core.outcomes import Terminal

deadline_getter: ContextVar[Callable[[], float | None]] = ContextVar("deadline_getter", default=lambda: None)
"""Holds a function that returns the deadline at which `call` cancels a coroutine.

The deadline is a `time.monotonic()` value, or None for no deadline. A function is needed because the deadline can move
while the coroutine runs: waiting for a database connection postpones it.
"""
DEADLINE_CHECK_SECONDS = 0.5

current_headers: ContextVar[Mapping[str, object] | None] = ContextVar("current_headers", default=None)
"""The headers of the message that is being handled. New messages inherit the request IDs among them."""
hook_letter_id: ContextVar[UUID | None] = ContextVar("hook_letter_id", default=None)
"""The ID of the letter whose hook, or that hook's on_commit() callback, is running."""
is_sending_forbidden: ContextVar[bool] = ContextVar("is_sending_forbidden", default=False)
"""True while a projection, or its on_commit() callback, runs for an old event and lacks `sends_on_replay`."""


def call_with_message(function: Callable[..., object], message: Message | DeadLetter) -> object:
    """Call a handler, a projection or a hook with its message, and return the result. See `call` for the errors.

    During the call, `current_headers` holds the message's headers, so that new messages can inherit its request IDs.
    """
    letter_id = message.id if isinstance(message, DeadLetter) else None
    with current_headers.set(get_headers(message)), hook_letter_id.set(letter_id):
        return call(function, message)


def call_projection(projection: Projection, event: Message) -> object:
    """Call a projection with an event. For an old event, `check_may_send` raises unless the projection allows that."""
    with guard_replay(projection, is_replay=event.meta.is_replay):
        return call_with_message(projection.handler.function, event)


@contextmanager
def guard_replay(projection: Projection, *, is_replay: bool) -> Iterator[None]:
    """Set `is_sending_forbidden` for a block that applies events to a projection."""
    token = is_sending_forbidden.set(not projection.may_send(is_replay=is_replay))
    try:
        yield
    finally:
        is_sending_forbidden.reset(token)


def check_may_send() -> None:
    """Raise `Terminal` if the caller is a projection that may not create messages or events during a replay."""
    if is_sending_forbidden.get():
        raise Terminal(
            "A perspective called send(), publish() or append_event() for an old event. Skip the call if"
            " event.meta.is_replay is true, or pass sends_on_replay=True to @projects for a backfill. Then recover"
            " the letter. Do not give it up, because the perspective would lack this event for good."
        )


def get_headers(message: Message | DeadLetter) -> Mapping[str, object]:
    """Return the headers of a message or a dead letter, or an empty mapping if they cannot be read."""
    try:
        headers = message.headers
    except DeadLetterPurged, PayloadUnreadable:
        return {}
    return headers if isinstance(headers, Mapping) else {}  # A row inserted with SQL can have any JSON value.


def call(function: Callable[..., object], *arguments: Any) -> object:
    """Call `function(*arguments)`, await the result if necessary, and return it.

    An async function is recognised by its awaitable result, so a lambda that returns a coroutine works too.
    A coroutine's ORM calls run on the calling thread, and therefore in the caller's transaction.

    Raises:
        TypeError: The function returned a generator, so its body has not run.
        TimeoutError: A coroutine was cancelled at its deadline.
    """
    result = function(*arguments)
    if result is None:
        return None
    if inspect.isawaitable(result):
        result = async_to_sync(_await_result)(result)
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("The handler returned a generator, which would never run. Remove 'yield' from the handler.")
    return result


async def _await_result(awaitable: Awaitable[object]) -> object:
    """Await a handler's result, and raise `TimeoutError` if the deadline from `deadline_getter` passes first.

    The deadline can move, so a timer reads it again every DEADLINE_CHECK_SECONDS instead of setting a fixed timeout.
    """
    loop = asyncio.get_running_loop()
    get_deadline = deadline_getter.get()
    timer: asyncio.TimerHandle | None = None

    def check_deadline() -> None:
        nonlocal timer
        deadline = get_deadline()
        if deadline is None:
            return
        remaining = deadline - time.monotonic()
        if remaining > 0:
            timer = loop.call_later(min(remaining, DEADLINE_CHECK_SECONDS), check_deadline)
        else:
            timeout.reschedule(loop.time())  # Expire the timeout now, which cancels the coroutine.

    async with asyncio.timeout(None) as timeout:
        check_deadline()
        try:
            result = await awaitable
        finally:
            if timer:
                timer.cancel()
    # An async decorator may return the coroutine that it wraps without awaiting it.
    return await _await_result(result) if inspect.isawaitable(result) else result
