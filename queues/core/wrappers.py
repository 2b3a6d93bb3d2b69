"""Refuse a function that could return without having run, which would look like a success.

`calling.call` awaits the coroutine that a function returns. A synchronous decorator can discard that coroutine, and the
caller then sees only None. Even a decorator that returns the coroutine has finished before the function starts, so its
transaction, lock or `except` clause has no effect.
"""

import contextlib
import inspect
from collections.abc import Callable
from functools import partial
from typing import Any

from deadletters.common.introspect import qualified_name
from queues.core.exceptions import InvalidSetting

MAX_WRAPPERS = 100


def check_function(label: str, function: Callable[..., object]) -> None:
    """Raise `InvalidSetting` if `function` is a generator, or an async function inside a synchronous wrapper.

    A wrapper is recognised by `__wrapped__`, which `functools.wraps` sets. `label` is the function's role, such as
    "handler", for the error message.
    """
    layers = _list_layers(function)
    name = f"{getattr(layers[-1], '__module__', '')}.{getattr(layers[-1], '__qualname__', '')}"
    has_sync_wrapper = False
    for layer in layers:
        # `inspect.iscoroutinefunction` also accepts a mark, which `functools.wraps` copies to a synchronous wrapper.
        flags = getattr(getattr(layer, "__code__", None), "co_flags", 0)
        if flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR):
            raise InvalidSetting(label, name, "a function or coroutine function, not a generator")
        if not flags & inspect.CO_COROUTINE or _is_atomic_wrapper(layer):
            has_sync_wrapper = True
        elif has_sync_wrapper:
            expected = (
                "wrapped only by `async def` functions that await it, because it is async. "
                "Change or remove its synchronous decorator"
            )
            raise InvalidSetting(label, name, expected)


def _is_atomic_wrapper(layer: object) -> bool:
    """`@transaction.atomic` gives an async function an async wrapper, in which Django then refuses to connect."""
    if not inspect.isfunction(layer) or layer.__globals__ is not vars(contextlib):
        return False
    enclosed = inspect.getclosurevars(layer).nonlocals.values()
    return any(qualified_name(type(value)) == "django.db.transaction.Atomic" for value in enclosed)


def _list_layers(function: Any) -> list[Any]:
    """Return the functions that a call of `function` passes through, from the outermost wrapper inwards."""
    layers = []
    for _ in range(MAX_WRAPPERS):
        wrapped = getattr(function, "__wrapped__", None)
        if isinstance(function, partial):
            if wrapped is None or wrapped is function.func:
                function = function.func
                continue
            function = function.func  # A wrapper such as `wraps(ship)(partial(timed, ship))`.
        layer = function if hasattr(function, "__code__") else type(function).__call__
        layers.append(layer)
        function = wrapped or getattr(layer, "__wrapped__", None)
        if function is None:
            break
    return layers
