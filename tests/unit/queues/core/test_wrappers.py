"""A function is refused if a decorator could let its message succeed although its body has not run."""

import asyncio
from collections.abc import Callable, Iterator
from functools import cache, partial, update_wrapper, wraps
from typing import Any

import pytest
from asgiref.sync import async_to_sync, markcoroutinefunction, sync_to_async
from django.db import transaction
from django.utils import timezone

from queues.core.calling import call
from queues.core.decorators import handles, on_dead_letter, projects
from queues.core.exceptions import InvalidSetting
from queues.core.registry import registry


@pytest.fixture(autouse=True)
def _temporary_registry() -> Iterator[None]:
    with registry.temporary():
        yield


def ship_now(message: object) -> str:
    return "shipped"


async def ship(message: object) -> str:
    return "shipped"


def ship_in_parts(message: object) -> Iterator[None]:
    yield


def timed(function: Any) -> Any:
    @wraps(function)
    def wrapper(*args: object) -> None:
        function(*args)

    return wrapper


def returning(function: Any) -> Any:
    return wraps(function)(lambda *args: function(*args))


def awaiting(function: Any) -> Any:
    @wraps(function)
    async def wrapper(*args: object) -> object:
        return await function(*args)

    return wrapper


class Timed:
    def __init__(self, function: Any) -> None:
        update_wrapper(self, function)
        self.function = function

    def __call__(self, message: object) -> None:
        self.function(message)


class Awaiting(Timed):
    async def __call__(self, message: object) -> object:  # type: ignore[override]
        return await self.function(message)


class TimedShipper:
    @timed
    async def __call__(self, message: object) -> None: ...

    @timed
    async def ship(self, message: object) -> None: ...


REGISTRATIONS: dict[str, Callable[[Any], object]] = {
    "handler": handles("shop.Ship"),
    "hook": on_dead_letter("shop.Ship"),
    "perspective": projects("totals", "shop.Shipped", independent_streams=True),
    "rewind": lambda function: projects("totals", "shop.Shipped", independent_streams=True, rewind=function)(ship),
    "reset": lambda function: projects("totals", "shop.Shipped", independent_streams=True, reset=function)(ship),
}
REFUSED = {
    "discards the coroutine": timed(ship),
    "returns the coroutine": returning(ship),
    "atomic": transaction.atomic(ship),
    "cache": cache(ship),
    "class": Timed(ship),
    "below an async wrapper": awaiting(timed(ship)),
    "above an async wrapper": timed(awaiting(ship)),
    "sync_to_async inside": timed(sync_to_async(ship_now)),
    "marked as async": markcoroutinefunction(timed(ship)),
    "partial outside": partial(timed(ship)),
    "partial inside": timed(partial(ship)),
    "partial as the wrapper": wraps(ship)(partial(lambda function, message: function(message) and None, ship)),
    "async object": timed(Awaiting(ship)),
    "method": TimedShipper().ship,
    "callable object": TimedShipper(),
}
ACCEPTED = {
    "async": ship,
    "async wrappers": awaiting(awaiting(ship)),
    "async class": Awaiting(ship),
    "context manager": timezone.override("UTC")(ship),
    "sync wrappers": returning(returning(ship_now)),
    "partial": update_wrapper(partial(ship), ship),
    "async_to_sync": async_to_sync(ship),
    "sync_to_async": sync_to_async(returning(ship_now)),
    "runs its own loop": lambda message: asyncio.run(ship(message)),
}


@pytest.mark.parametrize("register", REGISTRATIONS.values(), ids=REGISTRATIONS)
def test_refusal_names_the_function_and_the_remedy(register: Callable[[Any], object]) -> None:
    with pytest.raises(InvalidSetting, match=r"test_wrappers\.ship\b.*async def"):
        register(timed(ship))

    assert registry.get("shop.Ship") is registry.get("dead_letter:shop.Ship") is registry.projection("totals") is None


@pytest.mark.parametrize("function", REFUSED.values(), ids=REFUSED)
def test_synchronous_wrapper_of_an_async_function_is_refused(function: Any) -> None:
    with pytest.raises(InvalidSetting, match="async def"):
        handles("shop.Ship")(function)


@pytest.mark.parametrize("register", REGISTRATIONS.values(), ids=REGISTRATIONS)
def test_wrapped_generator_is_refused(register: Callable[[Any], object]) -> None:
    with pytest.raises(InvalidSetting, match="generator"):
        register(timed(ship_in_parts))


@pytest.mark.parametrize("function", ACCEPTED.values(), ids=ACCEPTED)
def test_wrapper_that_runs_the_function_is_accepted(function: Any) -> None:
    assert call(handles("shop.Ship")(function), None) == "shipped"
