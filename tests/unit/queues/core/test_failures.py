"""Attaching context to exceptions, and converting exceptions to and from `Failure`."""

import asyncio
import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import django.db
import psycopg
import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.failures.failure import Failure, Subject, attribute, attributed, attribution, detail
from queues.core.classifiers import DEFAULT_CLASSIFIERS
from queues.core.outcomes import Delay, ErrorAction, ErrorHandling, FailureReason, Terminal, classify_error
from tests.support.raising import ORDER, QUEUE, TENANT, BrokenGetattribute, BrokenMapping, CardDeclined, raised


@pytest.mark.parametrize("attach", [lambda exc: attribute(exc, ORDER), lambda exc: detail(exc, {"code": 7})])
def test_attaching_context_returns_same_exception(attach: Callable[[Any], Any]) -> None:
    exc = CardDeclined("do not honour")

    assert attach(exc) is exc
    assert (type(exc), str(exc), exc.args) == (CardDeclined, "do not honour", ("do not honour",))


def test_attaching_to_none_returns_none() -> None:
    assert attribute(None, ORDER) is None
    assert detail(None, {"code": 7}) is None


def test_attributed_attaches_context_and_reraises() -> None:
    exc = CardDeclined()

    with pytest.raises(CardDeclined) as excinfo, attributed(ORDER, code=7):
        raise exc

    assert excinfo.value is exc
    assert attribution(exc).structure() == {"subjects": [{"type": "order", "id": "42"}], "detail": {"code": 7}}


def test_attributed_ignores_keyboard_interrupt() -> None:
    stop = KeyboardInterrupt()

    with pytest.raises(KeyboardInterrupt), attributed(ORDER):
        raise stop

    assert attribution(stop).subjects == ()


@dataclass(frozen=True)
class FrozenError(Exception):
    code: int


@pytest.mark.parametrize("values", [{"code": 7}, [("code", 7)]])
def test_exception_with_broken_getattribute_accepts_context(values: Any) -> None:
    exc = detail(attribute(BrokenGetattribute("no"), ORDER), values)

    failure = attribution(raised(exc))

    assert (failure.subjects, failure.detail) == ((ORDER,), {"code": 7})
    assert failure.message.endswith("BrokenGetattribute: no")


def test_non_mapping_detail_is_wrapped() -> None:
    invalid: Any = 42

    assert attribution(detail(CardDeclined(), invalid)).detail == {"detail": 42}
    assert attribution(detail(CardDeclined(), BrokenMapping())).detail == {
        "detail": "<unprintable BrokenMapping: RuntimeError>"
    }


def test_frozen_exception_accepts_context() -> None:
    exc = FrozenError(7)

    with pytest.raises(FrozenError), attributed(ORDER):
        raise exc

    assert attribution(exc).subjects == (ORDER,)


def test_stray_value_becomes_subject_without_type() -> None:
    invalid: Any = 42

    assert attribution(attribute(CardDeclined(), invalid)).subjects == (Subject("", "42"),)


def test_outer_exception_context_takes_precedence() -> None:
    inner = detail(attribute(CardDeclined("inner"), ORDER), {"stage": "charge", "shared": "inner"})
    outer = raised(RuntimeError("outer"), cause=inner)
    detail(attribute(outer, QUEUE, ORDER), {"shared": "outer"})

    failure = attribution(outer)

    assert failure.subjects == (QUEUE, ORDER)
    assert failure.detail == {"shared": "outer", "stage": "charge"}
    assert failure.message == "RuntimeError: outer"


def test_outer_block_context_takes_precedence() -> None:
    exc = CardDeclined()
    with pytest.raises(CardDeclined), attributed(TENANT, shared="outer"), attributed(ORDER, QUEUE, shared="inner"):
        raise exc

    assert attribution(exc).subjects == (TENANT, ORDER, QUEUE)
    assert attribution(exc).detail == {"shared": "outer"}


def while_handling(outer: Exception, inner: Exception, *, suppress: bool = False) -> Exception:
    outer.__context__, outer.__suppress_context__ = inner, suppress
    return outer


@pytest.mark.parametrize(
    "exc",
    [
        raised(RuntimeError(), cause=attribute(CardDeclined(), ORDER)),
        while_handling(RuntimeError(), attribute(CardDeclined(), ORDER)),
        ExceptionGroup("g", [ValueError(), ExceptionGroup("inner", [attribute(CardDeclined(), ORDER)])]),
        raised(RuntimeError(), cause=ExceptionGroup("g", [attribute(CardDeclined(), ORDER)])),
    ],
)
def test_subjects_are_collected_from_whole_chain(exc: BaseException) -> None:
    assert attribution(exc).subjects == (ORDER,)


def test_suppressed_context_contributes_no_subjects() -> None:
    exc = while_handling(RuntimeError(), attribute(CardDeclined(), ORDER), suppress=True)

    assert attribution(exc).subjects == ()


def test_group_subjects_keep_member_order() -> None:
    group = ExceptionGroup("g", [attribute(ValueError(), QUEUE), attribute(KeyError(), ORDER, QUEUE)])

    assert attribution(attribute(group, TENANT)).subjects == (TENANT, QUEUE, ORDER)


def test_cyclic_chain_is_read_once() -> None:
    first, second = attribute(KeyError("a"), ORDER), attribute(ValueError("b"), QUEUE)
    first.__cause__, second.__cause__ = second, first

    assert attribution(first).subjects == (ORDER, QUEUE)


@given(st.lists(st.lists(st.sampled_from([ORDER, QUEUE, TENANT]), max_size=4), max_size=5))
def test_subjects_are_deduplicated_in_order(layers: list[list[Subject]]) -> None:
    exc = CardDeclined()
    for layer in reversed(layers):
        attribute(exc, *layer)

    flat = [subject for layer in layers for subject in layer]
    assert list(attribution(exc).subjects) == sorted(set(flat), key=flat.index)


@pytest.mark.parametrize(
    ("exc", "message"),
    [
        (ValueError("no"), "ValueError: no"),
        (ValueError(), "ValueError"),
        (KeyError("order"), "KeyError: 'order'"),
        (ExceptionGroup("g", [ValueError()]), "ExceptionGroup: g (1 sub-exception)"),
        (json.JSONDecodeError("no", "x", 0), "json.decoder.JSONDecodeError: no: line 1 column 1 (char 0)"),
    ],
)
def test_message_matches_traceback_format(exc: Exception, message: str) -> None:
    assert attribution(exc).message == message


def test_traceback_includes_every_cause() -> None:
    failure = attribution(
        raised(RuntimeError("outer"), cause=raised(ValueError("inner"), cause=KeyError("never raised")))
    )

    outer, inner, last = failure.trace.split("\n\nCaused by:\n")
    assert outer.startswith("Traceback (most recent call last):\n  File ")
    assert "raising.py" in outer
    assert outer.endswith("\nRuntimeError: outer")
    assert inner.endswith("\nValueError: inner")
    assert last == "KeyError: 'never raised'"


def test_context_does_not_change_classification() -> None:
    exc = attribute(psycopg.errors.DeadlockDetected("deadlock"), ORDER)
    outer = raised(django.db.OperationalError("deadlock"), cause=detail(exc, {"stage": "charge"}))

    assert isinstance(outer.__cause__, psycopg.errors.DeadlockDetected)
    assert classify_error(outer, DEFAULT_CLASSIFIERS) == ErrorHandling(
        action=ErrorAction.RETRY, reason=FailureReason.THROTTLED
    )
    assert attribution(outer).structure() == {
        "subjects": [{"type": "order", "id": "42"}],
        "detail": {"stage": "charge"},
    }


@pytest.mark.parametrize(
    ("wrapper", "action"),
    [
        (Terminal("no"), ErrorAction.TERMINAL),
        (Delay(7), ErrorAction.DELAY),
        (RuntimeError("no"), ErrorAction.RETRY),
        (ExceptionGroup("g", [ValueError(), Terminal("no")]), ErrorAction.TERMINAL),
    ],
)
def test_wrapper_exception_preserves_subjects(wrapper: Exception, action: ErrorAction) -> None:
    exc = raised(wrapper, cause=attribute(CardDeclined(), ORDER))

    assert classify_error(exc, ()).action is action
    assert attribution(exc).subjects == (ORDER,)


def test_failure_survives_storage() -> None:
    exc = detail(attribute(raised(ValueError("two\nlines")), ORDER, QUEUE), {"nested": {"list": [1, 2.5, None, True]}})
    failure = attribution(exc)

    structure = json.loads(json.dumps(failure.structure()))

    assert Failure.from_stored(failure.text, structure) == failure


@pytest.mark.parametrize(
    "structure",
    [None, {}, [], "text", 7, {"subjects": 7, "detail": "x"}, {"subjects": [7, {"type": "a"}, None], "detail": [1]}],
)
def test_malformed_structure_is_ignored(structure: Any) -> None:
    assert Failure.from_stored("ValueError: no", structure) == Failure(message="ValueError: no")


def test_non_python_traceback_is_split_after_first_line() -> None:
    failure = Failure.from_stored("System.Exception: no\n   at Shop.Charge()", None)

    assert (failure.message, failure.trace) == ("System.Exception: no", "   at Shop.Charge()")
    assert Failure.from_stored(None, None) == Failure(message="")


def test_ids_filters_by_subject_type() -> None:
    failure = Failure(message="", subjects=(ORDER, QUEUE, Subject("order", "7")))

    assert failure.ids("order") == ("42", "7")
    assert failure.ids("tenant") == ()
    assert Failure(message="nothing recorded").ids("order") == ()


def test_threads_do_not_share_context() -> None:
    barrier = threading.Barrier(3, timeout=30)

    def fail(order_id: str) -> None:
        with attributed(Subject("order", order_id)):
            barrier.wait()
            raise detail(CardDeclined(), {order_id: True})

    with ThreadPoolExecutor(3) as executor:
        futures = {order_id: executor.submit(fail, order_id) for order_id in "abc"}

    for order_id, future in futures.items():
        failure = attribution(future.exception())
        assert (failure.ids("order"), failure.detail) == ((order_id,), {order_id: True})


def test_asyncio_tasks_do_not_share_context() -> None:
    barrier = asyncio.Barrier(3)

    async def fail(order_id: str) -> None:
        with attributed(Subject("order", order_id)):
            await barrier.wait()
            raise CardDeclined

    async def run_all() -> list[Any]:
        return await asyncio.gather(*map(fail, "abc"), return_exceptions=True)

    assert [attribution(exc).ids("order") for exc in asyncio.run(run_all())] == [("a",), ("b",), ("c",)]


def test_context_survives_asyncio_timeout() -> None:
    async def hang() -> None:
        async with asyncio.timeout(0):
            with attributed(ORDER):
                await asyncio.Event().wait()

    with pytest.raises(TimeoutError) as excinfo:
        asyncio.run(hang())

    assert attribution(excinfo.value).subjects == (ORDER,)
