"""Every part of a failure is escaped and truncated so that it can be stored."""

import json
from collections.abc import Callable
from types import TracebackType
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.failures.failure import DEFAULT_LIMITS, FailureLimits, Subject, attribute, attribution, detail
from tests.support.raising import ORDER, QUEUE, BrokenMapping, CardDeclined, RecursiveStr, Unprintable, raised
from tests.support.storable import is_failure_storable


def test_control_characters_are_escaped() -> None:
    exc = attribute(raised(ValueError("bad \x00\x01\x1b[31mred\ud800")), Subject("or\x00der", "4\x002\udfff"))
    failure = attribution(detail(exc, {"a\x00b": "c\x00d", "list": ["\ud800"]}))

    assert failure.message == "ValueError: bad \\x00\\x01\\x1b[31mred\\ud800"
    assert failure.subjects == (Subject("or\\x00der", "4\\x002\\udfff"),)
    assert failure.detail == {"a\\x00b": "c\\x00d", "list": ["\\ud800"]}
    assert is_failure_storable(failure)


@pytest.mark.parametrize("exc", [Unprintable(), RecursiveStr()])
def test_unprintable_exception_is_recorded(exc: Exception) -> None:
    failure = attribution(detail(raised(exc), {"it": exc}))

    assert f"<unprintable {type(exc).__name__}: " in failure.message
    assert f"<unprintable {type(exc).__name__}: " in str(failure.detail["it"])


def test_long_message_is_truncated() -> None:
    failure = attribution(raised(ValueError("x" * 6_000_000)))

    assert failure.message.endswith("… (truncated, 6,000,012 characters)")
    assert len(failure.message) < DEFAULT_LIMITS.message + 100
    assert len(failure.trace) < DEFAULT_LIMITS.trace


def build_chain(links: int) -> BaseException:
    exc: BaseException = ValueError("the root")
    for number in range(links):
        exc = raised(RuntimeError(f"link {number} " + "y" * 10_000), cause=exc)
    return exc


def test_long_chain_is_truncated() -> None:
    failure = attribution(attribute(build_chain(300), ORDER))

    assert "RuntimeError: link 299" in failure.trace
    assert failure.trace.count("\nRuntimeError: link ") == 20
    assert failure.trace.endswith("… (truncated, 301 exceptions in all)")
    assert len(failure.trace) < DEFAULT_LIMITS.trace + 100


def test_subjects_survive_chain_truncation() -> None:
    root = attribute(ValueError(), ORDER)
    exc: BaseException = root
    for _ in range(300):
        exc = raised(RuntimeError(), cause=exc)

    assert attribution(exc).subjects == (ORDER,)


def build_recursion_error(depth: int) -> BaseException:
    """Return an exception whose traceback looks like a recursion of that depth, ending where it was raised."""
    exc = raised(RecursionError("too deep"))
    assert exc.__traceback__ is not None
    innermost, trace = exc.__traceback__, exc.__traceback__
    for number in range(depth):  # Alternate lines, because Python collapses repeated frames.
        trace = TracebackType(
            trace, innermost.tb_frame, innermost.tb_lasti, build_recursion_error.__code__.co_firstlineno + number % 2
        )
    return exc.with_traceback(trace)


def test_long_traceback_keeps_innermost_frame() -> None:
    trace = attribution(build_recursion_error(20_000)).trace

    assert "… (truncated, 20,001 frames)" in trace
    assert "raise exc from cause" in trace
    assert len(trace) < DEFAULT_LIMITS.trace


def test_subject_list_is_truncated() -> None:
    exc = attribute(CardDeclined(), *(Subject("order", str(number)) for number in range(50_000)))
    failure = attribution(exc)

    assert failure.subjects == tuple(Subject("order", str(number)) for number in range(DEFAULT_LIMITS.subjects))
    assert failure.detail == {"… subjects": "truncated, 50,000 in all"}


def test_subject_limit_is_inclusive() -> None:
    failure = attribution(
        attribute(CardDeclined(), *(Subject("order", str(n)) for n in range(DEFAULT_LIMITS.subjects)))
    )

    assert (len(failure.subjects), failure.detail) == (DEFAULT_LIMITS.subjects, {})


def test_long_subject_is_truncated() -> None:
    (subject,) = attribution(attribute(CardDeclined(), Subject("order", "4" * 9_000))).subjects

    assert "… (truncated, 9,000 characters)" in subject.id
    assert len(subject.id) < 600


def nested(depth: int, wrap: Callable[[Any], Any]) -> Any:
    value: Any = "bottom"
    for _ in range(depth):
        value = wrap(value)
    return value


def cyclic() -> list[Any]:
    value: list[Any] = []
    value.extend([value] * 200)
    return value


@pytest.mark.parametrize(
    "values",
    [
        {"text": "x" * 12_000_000},
        {"bytes": b"\x00" * 3_000_000},
        {str(number): "x" * 100 for number in range(120_000)},
        {"list": ["x" * 100] * 120_000},
        {"numbers": list(range(1_000_000))},
        {"wide": [[[None] * 200] * 200] * 200},
        {"map": {number: number for number in range(100_000)}},
        {"deep": nested(2_000, lambda inner: {"in": inner})},
        {"deep": nested(2_000, lambda inner: [inner])},
        {"cyclic": cyclic()},
        {"digits": 10**900_000},
        {"many digits": [10**900] * 1_000},
        {"k" * 1_000_000: 1},
    ],
    ids=lambda value: next(iter(value))[:12],
)
def test_large_detail_is_truncated(values: dict[str, Any]) -> None:
    failure = attribution(detail(CardDeclined(), values))

    stored = json.dumps(failure.structure(), ensure_ascii=False)
    assert len(stored) < 2 * DEFAULT_LIMITS.detail
    assert any(mark in stored for mark in ("truncated", "-bit number"))
    assert is_failure_storable(failure)


def test_non_finite_floats_become_strings() -> None:
    values = {"ratio": float("nan"), "max": float("inf"), "min": float("-inf"), "code": 7, "share": 0.5}

    assert attribution(detail(CardDeclined(), values)).detail == {
        "ratio": "nan (not a JSON number)",
        "max": "inf (not a JSON number)",
        "min": "-inf (not a JSON number)",
        "code": 7,
        "share": 0.5,
    }


def test_integers_keep_all_digits() -> None:
    values = {"id": 1970670598291982291, "edge": 9007199254740993, "long": int("7" * 900)}
    failure = attribution(detail(CardDeclined(), values))

    assert json.loads(json.dumps(failure.structure()))["detail"] == values


def test_non_json_detail_is_converted() -> None:
    values: dict[Any, Any] = {"type": ValueError, "set": {1}, "tuple": (1, 2), 7: "seven"}

    assert attribution(detail(CardDeclined(), values)).detail == {
        "type": "<class 'ValueError'>", "set": [1], "tuple": [1, 2], "7": "seven",
    }  # fmt: skip


def test_broken_collection_does_not_affect_other_detail() -> None:
    values = {"list": [1, BrokenMapping(), {"in": BrokenMapping()}], "code": 7}

    assert attribution(detail(CardDeclined(), values)).detail == {
        "list": [1, "<unprintable BrokenMapping: RuntimeError>", {"in": "<unprintable BrokenMapping: RuntimeError>"}],
        "code": 7,
    }


UNSAFE_TEXT = st.text("ab\x00\x1b\ud800é", max_size=12)
ANY_VALUE = st.recursive(
    st.one_of(st.none(), st.integers(), st.floats(), st.binary(max_size=20), UNSAFE_TEXT),
    lambda inner: (
        st.lists(inner, max_size=5) | st.dictionaries(st.one_of(UNSAFE_TEXT, st.integers()), inner, max_size=5)
    ),
    max_leaves=8,
)


@given(st.dictionaries(UNSAFE_TEXT, ANY_VALUE, max_size=5), UNSAFE_TEXT)
def test_arbitrary_context_is_storable(values: dict[str, Any], text: str) -> None:
    limits = FailureLimits(message=50, trace=300, subjects=2, subject=10, detail=200, detail_items=3, detail_depth=3)
    exc = detail(attribute(raised(ValueError(text)), Subject(text, text), ORDER, QUEUE), values)

    failure = attribution(exc, limits)

    assert is_failure_storable(failure)
    assert len(failure.subjects) <= 2
    assert len(json.dumps(failure.structure(), ensure_ascii=False)) < 2_000
