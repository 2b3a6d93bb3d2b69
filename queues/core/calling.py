"""Call user code, sync or async, so that a normal return proves that its body ran."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any

from asgiref.sync import async_to_sync

deadline: ContextVar[float | None] = ContextVar("deadline", default=None)
"""The `time.monotonic()` value at which `call` cancels a coroutine, or None for no time limit."""


def call(function: Callable[..., object], *arguments: Any) -> object:
    """Call `function(*arguments)`, await the result if necessary, and return it.

    The result is inspected rather than the function, because a synchronous decorator can hide a coroutine function.
    A coroutine's ORM calls run on the calling thread, and therefore in the caller's transaction.

    Raises:
        TypeError: The function returned a generator, so its body has not run.
        TimeoutError: A coroutine was cancelled at the `deadline`.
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
    expires_at = deadline.get()
    async with asyncio.timeout(None if expires_at is None else expires_at - time.monotonic()):
        result = await awaitable
        # An async decorator may return the coroutine that it wraps without awaiting it.
        return await _await_result(result) if inspect.isawaitable(result) else result
