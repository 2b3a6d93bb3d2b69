"""Registering handlers, projections and dead-letter hooks."""

from collections.abc import Iterator
from datetime import timedelta
from functools import partial, wraps
from typing import Any

import pytest

from queues.core.decorators import handles, on_dead_letter, projects
from queues.core.exceptions import HandlerConflict, InvalidSetting
from queues.core.handlers import AfterDeath, Handler, Projection
from queues.core.hooks import DeadLetter
from queues.core.messages import Message
from queues.core.outcomes import RetryLimits
from queues.core.registry import Registry, registry


def first(message: Message) -> None: ...


def second(message: Message) -> None: ...


@pytest.fixture(autouse=True)
def temporary_registry() -> Iterator[Registry]:
    with registry.temporary() as open_registry:
        yield open_registry


def test_second_handler_for_type_is_rejected() -> None:
    handles("shop.Place")(first)

    with pytest.raises(HandlerConflict, match=r"shop\.Place"):
        handles("shop.Place")(second)

    handler = registry.get("shop.Place")
    assert handler is not None
    assert handler.function is first


def build_handler() -> Any:
    def handle(message: Message) -> None: ...

    return handle


def build_namesake() -> Any:
    def handle(message: Message) -> None: ...

    handle.__qualname__ = build_handler().__qualname__
    return handle


def test_reimported_handler_is_not_a_conflict() -> None:
    handles("shop.Place")(build_handler())
    handles("shop.Place")(build_handler())

    assert "shop.Place" in registry.types()


def test_different_functions_with_same_name_conflict() -> None:
    handles("shop.Place")(build_handler())

    with pytest.raises(HandlerConflict):
        handles("shop.Place")(build_namesake())


def test_decorated_functions_with_same_name_conflict() -> None:
    def decorated(function: Any) -> Any:
        @wraps(function)
        def wrapper(message: Message) -> object:
            return function(message)

        return wrapper

    handles("shop.Place")(decorated(build_handler()))

    with pytest.raises(HandlerConflict):
        handles("shop.Place")(decorated(build_namesake()))


def test_callable_object_is_named_after_its_class() -> None:
    assert Handler(type="a", function=partial(first)).name == "functools.partial"


@pytest.mark.parametrize(
    "options",
    [
        {"max_attempts": 0},
        {"max_attempts": -1},
        {"max_delays": -1},
        {"time_limit": 0},
        {"time_limit": "60"},
        {"time_limit": timedelta(minutes=1)},
        {"time_limit": float("inf")},
    ],
)
def test_invalid_limit_is_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidSetting):
        handles("shop.Place", **options)(first)

    assert registry.get("shop.Place") is None


@pytest.mark.parametrize("message_type", ["", "x" * 501, first])
def test_invalid_type_is_rejected(message_type: Any) -> None:
    with pytest.raises(InvalidSetting, match="type"):
        handles(message_type)(first)


def test_unset_limits_use_source_defaults() -> None:
    default = RetryLimits(max_attempts=10, max_delays=100)

    assert Handler(type="a", function=first).get_retry_limits(default) == default
    assert Handler(type="a", function=first, max_attempts=2).get_retry_limits(default) == RetryLimits(
        max_attempts=2, max_delays=100
    )
    assert Handler(type="a", function=first, max_attempts=None, max_delays=0).get_retry_limits(default) == RetryLimits(
        max_attempts=None, max_delays=0
    )


def test_temporary_discards_handlers() -> None:
    local_registry = Registry()
    local_registry.add(Handler(type="kept", function=first))

    with local_registry.temporary():
        local_registry.add(Handler(type="gone", function=second))
        assert local_registry.types() == ("gone", "kept")

    assert local_registry.types() == ("kept",)


def test_projects_registers_function() -> None:
    returned = projects(
        "test_totals", "shop.Placed", "shop.Paid", independent_streams=True, max_attempts=3, time_limit=2.5
    )(first)

    assert returned is first
    limit, hold = timedelta(seconds=2.5), AfterDeath.HOLD
    handler = Handler(type="test_totals", function=first, max_attempts=3, time_limit=limit, after_death=hold)
    expected = Projection(handler=handler, event_types=("shop.Placed", "shop.Paid"), independent_streams=True)
    assert registry.projection("test_totals") == expected
    assert registry.get("test_totals") is None
    assert expected in registry.projections()


def test_second_projection_for_perspective_is_rejected() -> None:
    projects("test_totals", "shop.Placed", independent_streams=True)(first)

    with pytest.raises(HandlerConflict, match="both project test_totals"):
        projects("test_totals", "shop.Paid", independent_streams=True)(second)

    projection = registry.projection("test_totals")
    assert projection is not None
    assert projection.handler.function is first


def test_function_can_have_several_registrations() -> None:
    for perspective in ("test_totals", "search"):
        projects(perspective, "shop.Placed", independent_streams=True)(first)
    handles("shop.Placed")(first)

    assert [
        projection.perspective for projection in registry.projections() if projection.handler.function is first
    ] == [
        "search",
        "test_totals",
    ]


@pytest.mark.parametrize("name", ["", "x" * 101, "a\x00b", 7])
def test_invalid_perspective_name_is_rejected(name: Any) -> None:
    with pytest.raises(InvalidSetting):
        projects(name, "shop.Placed", independent_streams=True)(first)


@pytest.mark.parametrize("types", [(), ("",), ("x" * 501,), ("shop.Placed", first)])
def test_invalid_event_types_are_rejected(types: tuple[Any, ...]) -> None:
    with pytest.raises(InvalidSetting, match="event type"):
        projects("test_totals", *types, independent_streams=True)(first)


def reconcile(letter: DeadLetter) -> None: ...


def reconcile_too(letter: DeadLetter) -> None: ...


def test_second_hook_for_type_is_rejected(temporary_registry: Registry) -> None:
    assert on_dead_letter("test.Pay")(reconcile) is reconcile
    with pytest.raises(HandlerConflict, match=r"dead_letter:test\.Pay"):
        on_dead_letter("test.Pay")(reconcile_too)

    handler = temporary_registry.get("dead_letter:test.Pay")
    assert handler is not None
    assert handler.function is reconcile
    assert "test.Pay" in temporary_registry.hooked_types()


@pytest.mark.parametrize("message_type", ["", "x" * 489, None])
def test_invalid_hook_type_is_rejected(message_type: Any) -> None:
    with pytest.raises(InvalidSetting, match="type"):
        on_dead_letter(message_type)
