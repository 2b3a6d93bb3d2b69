"""Classifying a handler's exception, and the retry limits that apply to a message."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from deadletters.common.failures.failure import Subject, attribute, attribution
from queues.core.exceptions import InvalidSetting
from queues.core.outcomes import (
    MAX_WAIT,
    Cause,
    Classification,
    Delay,
    ErrorAction,
    ErrorHandling,
    FailureReason,
    RetryLimits,
    Terminal,
    classify_error,
    get_stored_reason,
)

HOUR = timedelta(hours=1)
RETRY = ErrorHandling(action=ErrorAction.RETRY)
DELAY = ErrorHandling(action=ErrorAction.DELAY, delay=HOUR)


class CardDeclined(Exception): ...


def caught(exc: BaseException, *, cause: BaseException | None = None) -> BaseException:
    """Raise and catch `exc`, so that it has a traceback."""
    try:
        raise exc from cause
    except BaseException as raised:
        return raised


def classify_declined(exc: BaseException) -> Classification | None:
    if isinstance(exc, CardDeclined):
        return Classification(permanent=True, reason=FailureReason.VALIDATION_ERROR)
    return None


def classify_timeout(exc: BaseException) -> Classification | None:
    if isinstance(exc, TimeoutError):
        return Classification(permanent=False, reason=FailureReason.TRANSPORT_EXCEPTION)
    return None


CLASSIFIERS = (classify_declined, classify_timeout)


# --- classification


def test_unclassified_exception_is_retried() -> None:
    assert classify_error(ValueError(), CLASSIFIERS) == ErrorHandling(
        action=ErrorAction.RETRY, reason=FailureReason.UNKNOWN
    )


def test_terminal_uses_message_of_its_cause() -> None:
    cause = CardDeclined("do not honour")
    terminal = Terminal(cause)

    assert (terminal.__cause__, str(terminal)) == (cause, "do not honour")
    assert str(Terminal("no such order")) == "no such order"


def test_terminal_uses_reason_of_its_cause() -> None:
    handling = classify_error(caught(Terminal(TimeoutError())), CLASSIFIERS)

    assert handling == ErrorHandling(action=ErrorAction.TERMINAL, reason=FailureReason.TRANSPORT_EXCEPTION)


@pytest.mark.parametrize("cause", [None, KeyError("from elsewhere")])
def test_raise_from_does_not_replace_wrapped_exception(cause: BaseException | None) -> None:
    given = attribute(CardDeclined(), Subject("order", "42"))
    raised = caught(Terminal(given), cause=cause)

    assert classify_error(raised, CLASSIFIERS).reason is FailureReason.VALIDATION_ERROR
    assert attribution(raised).subjects == (Subject("order", "42"),)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no")


def test_terminal_accepts_unprintable_cause() -> None:
    assert str(Terminal(Unprintable())) == "<unprintable Unprintable: RuntimeError>"


@pytest.mark.parametrize(
    ("by", "expected"),
    [
        (HOUR, HOUR),
        (90, timedelta(seconds=90)),
        (0.5, timedelta(milliseconds=500)),
        (0, timedelta(0)),
        (-5, timedelta(0)),
        (-HOUR, timedelta(0)),
        (timedelta.max, MAX_WAIT),
        (float("inf"), MAX_WAIT),
        (float("-inf"), timedelta(0)),
        (10**400, MAX_WAIT),
    ],
)
def test_delay_is_clamped(by: Any, expected: timedelta) -> None:
    assert Delay(by).by == expected


def test_nan_delay_is_rejected() -> None:
    with pytest.raises(ValueError, match="NaN"):
        Delay(float("nan"))


def test_nested_delay_is_found() -> None:
    inner = caught(RuntimeError("once"), cause=Delay(HOUR))
    outer = caught(ValueError("twice"), cause=inner)

    assert classify_error(outer, CLASSIFIERS) == ErrorHandling(action=ErrorAction.DELAY, delay=HOUR)


class ServiceError(Exception): ...


def raised_after_delay(build: Callable[[Delay], Any]) -> BaseException:
    """Return what an `except Delay` block raises: the exception that `build` raises or returns."""
    try:
        try:
            raise Delay(HOUR)
        except Delay as delay:
            raise build(delay)  # noqa: B904 - the implicit context is under test
    except Exception as error:
        return error


def fail_to_clean_up(_delay: Delay) -> None:
    raise ServiceError


@pytest.mark.parametrize(
    "exc",
    [
        raised_after_delay(lambda _: ServiceError()),
        raised_after_delay(RuntimeError),
        raised_after_delay(lambda delay: caught(KeyError(), cause=delay)),
        raised_after_delay(lambda delay: ExceptionGroup("g", [delay])),
        caught(Delay(HOUR), cause=Terminal("no")),
        ExceptionGroup("g", [Terminal("no"), ExceptionGroup("inner", [Delay(HOUR)])]),
    ],
)
def test_delay_counts_unless_it_is_overruled(exc: BaseException) -> None:
    assert classify_error(exc, CLASSIFIERS) == DELAY


@pytest.mark.parametrize(
    "exc",
    [
        raised_after_delay(lambda _: Terminal("no")),
        raised_after_delay(Terminal),
        caught(Terminal("no"), cause=Delay(HOUR)),
        caught(RuntimeError(), cause=raised_after_delay(lambda _: Terminal("no"))),
    ],
)
def test_terminal_overrules_an_earlier_delay(exc: BaseException) -> None:
    assert classify_error(exc, CLASSIFIERS).action is ErrorAction.TERMINAL


@pytest.mark.parametrize(
    "exc",
    [
        raised_after_delay(lambda _: KeyError("key")),
        raised_after_delay(lambda _: int("x")),
        raised_after_delay(fail_to_clean_up),
        raised_after_delay(lambda _: caught(ServiceError())),
        caught(ServiceError(), cause=raised_after_delay(lambda _: KeyError("key"))),
    ],
)
def test_error_after_a_delay_is_a_failure(exc: BaseException) -> None:
    assert classify_error(exc, CLASSIFIERS) == RETRY


def test_error_in_a_finally_block_overrules_a_delay() -> None:
    def handle() -> None:
        try:
            raise Delay(HOUR)
        finally:
            {}.pop("missing")

    with pytest.raises(KeyError) as raised:
        handle()

    assert classify_error(raised.value, CLASSIFIERS) == RETRY


@pytest.mark.parametrize(
    "exc",
    [
        CardDeclined(),
        caught(RuntimeError(), cause=CardDeclined()),
        ExceptionGroup("g", [ValueError(), ExceptionGroup("inner", [CardDeclined()])]),
        caught(RuntimeError(), cause=ExceptionGroup("g", [CardDeclined()])),
    ],
)
def test_permanent_classification_is_terminal_anywhere_in_chain(exc: BaseException) -> None:
    expected = ErrorHandling(action=ErrorAction.TERMINAL, reason=FailureReason.VALIDATION_ERROR)

    assert classify_error(exc, CLASSIFIERS) == expected


def broken(exc: BaseException) -> Classification | None:
    raise AttributeError("a bug in a classifier")


def returns_wrong_type(exc: BaseException) -> Any:
    return True


def test_broken_classifier_is_skipped() -> None:
    assert (
        classify_error(TimeoutError(), (broken, returns_wrong_type, classify_timeout)).reason
        is FailureReason.TRANSPORT_EXCEPTION
    )


# --- retry limits


@pytest.mark.parametrize(
    "options",
    [
        {"max_attempts": 0, "max_delays": 1},
        {"max_attempts": -1, "max_delays": 1},
        {"max_attempts": 1, "max_delays": -1},
        {"max_attempts": 2.5, "max_delays": 1},
        {"max_attempts": "3", "max_delays": 1},
        {"max_attempts": True, "max_delays": 1},
    ],
)
def test_invalid_limits_are_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidSetting, match=r"^MAX_(ATTEMPTS|DELAYS) is "):
        RetryLimits(**options)


@pytest.mark.parametrize(
    ("classified", "final_reason"),
    [
        (FailureReason.UNKNOWN, FailureReason.MAX_ATTEMPTS_EXCEEDED),
        (FailureReason.TRANSPORT_EXCEPTION, FailureReason.TRANSPORT_EXCEPTION),
    ],
)
def test_exhausted_message_keeps_classified_reason(classified: FailureReason, final_reason: FailureReason) -> None:
    assert get_stored_reason(classified, None) is classified
    assert get_stored_reason(classified, Cause.ATTEMPTS_EXHAUSTED) is final_reason


# --- per-message limits


@pytest.mark.parametrize(
    ("stored", "floor", "ceiling", "cap"),
    [
        (None, None, None, 10),
        (3, None, None, 3),
        (-1, None, None, None),
        (3, 5, None, 5),
        (30, None, 20, 20),
        (-1, None, 20, 20),
        (-1, 5, None, None),
        (7, 5, 20, 7),
        (None, 5, 20, 10),
    ],
)
def test_message_max_attempts_is_clamped(
    stored: int | None, floor: int | None, ceiling: int | None, cap: int | None
) -> None:
    limits = RetryLimits(max_attempts=10, max_delays=100).clamped(stored, None, floor, ceiling)

    assert limits == RetryLimits(max_attempts=cap, max_delays=100)


@pytest.mark.parametrize(("stored", "cap"), [(None, 100), (-1, None), (0, 0), (7, 7)])
def test_message_can_override_max_delays(stored: int | None, cap: int | None) -> None:
    assert RetryLimits(max_attempts=10, max_delays=100).clamped(None, stored, None, None).max_delays == cap


def test_failure_reasons_match_whizbang_numbers() -> None:
    numbers = {
        FailureReason.NONE: 0,
        FailureReason.SERIALIZATION_ERROR: 3,
        FailureReason.MAX_ATTEMPTS_EXCEEDED: 5,
        FailureReason.LEASE_EXPIRED: 6,
        FailureReason.THROTTLED: 8,
        FailureReason.UNKNOWN: 99,
    }

    assert all(int(reason) == number for reason, number in numbers.items())
    assert 9 not in set(FailureReason)
