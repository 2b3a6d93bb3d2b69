"""Classifying a handler's exception, and deciding whether to retry, delay or dead-letter."""

from collections.abc import Iterator
from datetime import timedelta
from itertools import islice
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.failures.failure import Subject, attribute, attribution
from queues.core.exceptions import InvalidSetting
from queues.core.outcomes import (
    MAX_WAIT,
    AttemptOutcome,
    Cause,
    Classification,
    Delay,
    ErrorAction,
    ErrorHandling,
    FailureReason,
    OutcomeKind,
    RetryLimits,
    Terminal,
    classify_error,
    decide,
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


def test_delay_in_context_counts_unless_suppressed() -> None:
    def while_handling(exc: Exception) -> Exception:
        exc.__context__ = Delay(HOUR)
        return exc

    suppressed = while_handling(ValueError())
    suppressed.__suppress_context__ = True

    assert classify_error(while_handling(ValueError()), ()).action is ErrorAction.DELAY
    assert classify_error(suppressed, ()).action is ErrorAction.RETRY


def chains_with_delay_and_terminal() -> Iterator[BaseException]:
    yield caught(Terminal("no"), cause=Delay(HOUR))
    yield caught(Delay(HOUR), cause=Terminal("no"))
    yield Terminal(Delay(HOUR))
    yield ExceptionGroup("g", [Terminal("no"), ExceptionGroup("inner", [Delay(HOUR)])])


@pytest.mark.parametrize("exc", list(chains_with_delay_and_terminal()))
def test_delay_beats_terminal(exc: BaseException) -> None:
    assert classify_error(exc, CLASSIFIERS) == ErrorHandling(action=ErrorAction.DELAY, delay=HOUR)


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


def simulate(limits: RetryLimits, raised: Iterator[ErrorHandling], *, max_calls: int) -> list[AttemptOutcome]:
    """Return the decision after each attempt, stopping when the message is dead-lettered."""
    delays = 0
    decisions = []
    for attempts, handling in enumerate(islice(raised, max_calls), start=1):
        decision = decide(handling, attempts=attempts, delays=delays, releases=0, limits=limits)
        decisions.append(decision)
        delays += decision.kind is OutcomeKind.DELAYED
        if decision.cause:
            break
    return decisions


def always(handling: ErrorHandling) -> Iterator[ErrorHandling]:
    while True:
        yield handling


@pytest.mark.parametrize("cap", [1, 2, 3, 10])
def test_message_is_dead_lettered_at_max_attempts(cap: int) -> None:
    decisions = simulate(RetryLimits(max_attempts=cap, max_delays=None), always(RETRY), max_calls=50)

    assert [decision.cause for decision in decisions] == [None] * (cap - 1) + [Cause.ATTEMPTS_EXHAUSTED]
    assert {decision.kind for decision in decisions} == {OutcomeKind.FAILURE}


def test_unlimited_message_is_never_dead_lettered() -> None:
    limits = RetryLimits(max_attempts=None, max_delays=None)

    assert not any(decision.cause for decision in simulate(limits, always(RETRY), max_calls=500))
    assert not any(decision.cause for decision in simulate(limits, always(DELAY), max_calls=500))


@given(st.integers(1, 6), st.lists(st.booleans(), max_size=40))
def test_delays_use_no_attempts(cap: int, fails: list[bool]) -> None:
    handlings = [RETRY if failing else DELAY for failing in fails]
    decisions = simulate(RetryLimits(max_attempts=cap, max_delays=None), iter(handlings), max_calls=100)

    failures = sum(decision.kind is OutcomeKind.FAILURE for decision in decisions)
    assert failures == min(cap, sum(fails))
    assert bool(decisions and decisions[-1].cause) == (sum(fails) >= cap)


@pytest.mark.parametrize("cap", [0, 1, 3])
def test_exceeding_max_delays_dead_letters(cap: int) -> None:
    decisions = simulate(RetryLimits(max_attempts=1, max_delays=cap), always(DELAY), max_calls=50)

    assert [decision.kind for decision in decisions[:-1]] == [OutcomeKind.DELAYED] * cap
    assert (decisions[-1].cause, decisions[-1].kind) == (Cause.DELAY_CAP, OutcomeKind.FAILURE)


def test_failure_at_max_delays_is_retried() -> None:
    decision = decide(RETRY, attempts=3, delays=2, releases=0, limits=RetryLimits(max_attempts=2, max_delays=2))

    assert decision.cause is None


def test_released_attempt_is_not_counted() -> None:
    limits = RetryLimits(max_attempts=2, max_delays=None)

    assert decide(RETRY, attempts=2, delays=0, releases=1, limits=limits).cause is None
    assert decide(RETRY, attempts=3, delays=0, releases=1, limits=limits).cause is Cause.ATTEMPTS_EXHAUSTED


def test_terminal_dead_letters_on_first_attempt() -> None:
    handling = ErrorHandling(action=ErrorAction.TERMINAL, reason=FailureReason.VALIDATION_ERROR)
    decision = decide(
        handling, attempts=1, delays=0, releases=0, limits=RetryLimits(max_attempts=None, max_delays=None)
    )

    assert decision == AttemptOutcome(
        kind=OutcomeKind.TERMINAL, cause=Cause.TERMINAL, reason=FailureReason.VALIDATION_ERROR, delay=None
    )


@pytest.mark.parametrize(
    ("classified", "final_reason"),
    [
        (FailureReason.UNKNOWN, FailureReason.MAX_ATTEMPTS_EXCEEDED),
        (FailureReason.TRANSPORT_EXCEPTION, FailureReason.TRANSPORT_EXCEPTION),
    ],
)
def test_exhausted_message_keeps_classified_reason(classified: FailureReason, final_reason: FailureReason) -> None:
    handling = ErrorHandling(action=ErrorAction.RETRY, reason=classified)
    first, last = simulate(RetryLimits(max_attempts=2, max_delays=None), always(handling), max_calls=2)

    assert (first.reason, last.reason) == (classified, final_reason)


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
