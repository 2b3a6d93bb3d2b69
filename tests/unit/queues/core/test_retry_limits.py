"""Retry limits over a sequence of attempts, simulated without a database."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import timedelta

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from queues.core.backoff import backoff
from queues.core.failures.classifiers import DEFAULT_CLASSIFIERS
from queues.core.failures.failure import Subject, attribute, attribution
from queues.core.outcomes import (
    Cause,
    Decision,
    Delay,
    ErrorAction,
    ErrorHandling,
    FailureReason,
    OutcomeKind,
    RetryLimits,
    Terminal,
    attempts_used,
    classify_error,
    decide,
    is_exhausted,
)

HOUR = timedelta(hours=1)
FAIL, TERMINAL = ErrorHandling(action=ErrorAction.RETRY), ErrorHandling(action=ErrorAction.TERMINAL)
DELAY = ErrorHandling(action=ErrorAction.DELAY, delay=HOUR)
CRASH, RELEASE = "crash", "release"
Attempt = ErrorHandling | str


@dataclass(kw_only=True)
class SimulatedMessage:
    """The counters of one message. An attempt is counted when it starts, so a crash uses one too."""

    limits: RetryLimits
    attempts: int = 0
    delays: int = 0
    releases: int = 0
    failures: int = 0
    cause: Cause | None = None
    decisions: list[Decision] = field(default_factory=list)

    @property
    def used(self) -> int:
        return attempts_used(self.attempts, self.delays, self.releases)

    def claim(self) -> None:
        """Dead-letter the message if it has no attempts left, which means that its last attempt crashed."""
        if is_exhausted(self.used, self.limits):
            self.cause = Cause.WORKER_LOST

    def attempt(self, attempt: Attempt) -> None:
        self.attempts += 1
        if attempt == RELEASE:
            self.releases += 1
        elif attempt == CRASH:
            self.failures += 1
        elif isinstance(attempt, ErrorHandling):
            self._report(attempt)

    def _report(self, handling: ErrorHandling) -> None:
        decision = decide(
            handling, attempts=self.attempts, delays=self.delays, releases=self.releases, limits=self.limits
        )
        self.decisions.append(decision)
        self.delays += decision.kind is OutcomeKind.DELAYED
        self.failures += handling is FAIL
        self.cause = decision.cause

    def wait(self) -> timedelta:
        """Return the back-off after the last attempt, without jitter."""
        return backoff(self.used, base=timedelta(seconds=5), factor=2, cap=timedelta(seconds=300), spread=1)


def simulate(limits: RetryLimits, sequence: Iterable[Attempt]) -> SimulatedMessage:
    message = SimulatedMessage(limits=limits)
    for attempt in sequence:
        message.claim()
        if message.cause is None:
            message.attempt(attempt)
        if message.cause is not None:
            return message
    message.claim()
    return message


def build_limits(attempts: int | None, delays: int | None = 100) -> RetryLimits:
    return RetryLimits(max_attempts=attempts, max_delays=delays)


# --- property tests


SEQUENCES = st.lists(st.sampled_from([FAIL, FAIL, DELAY, CRASH, RELEASE, TERMINAL]), max_size=60)
LIMITS = st.one_of(st.none(), st.integers(1, 8))


@given(LIMITS, LIMITS, SEQUENCES)
@settings(max_examples=100)
def test_no_sequence_exceeds_limits(attempts: int | None, delays: int | None, sequence: list[Attempt]) -> None:
    message = simulate(build_limits(attempts, delays), sequence)

    assert message.attempts <= len(sequence)
    assert message.used >= 0
    if attempts is not None:
        assert message.failures <= attempts
        assert message.attempts <= attempts + message.delays + message.releases
    if delays is not None:
        assert message.delays <= delays


@given(LIMITS, LIMITS, SEQUENCES)
@settings(max_examples=100)
def test_cause_matches_counters(attempts: int | None, delays: int | None, sequence: list[Attempt]) -> None:
    message = simulate(build_limits(attempts, delays), sequence)

    exhausted = attempts is not None and message.failures == attempts
    match message.cause:
        case Cause.ATTEMPTS_EXHAUSTED | Cause.WORKER_LOST:
            assert exhausted
        case Cause.DELAY_CAP:
            assert message.delays == delays
        case Cause.TERMINAL:
            assert message.decisions[-1].kind is OutcomeKind.TERMINAL
        case _:
            assert message.cause is None
            assert not exhausted


@given(LIMITS, SEQUENCES)
def test_delays_and_releases_do_not_affect_outcome(attempts: int | None, sequence: list[Attempt]) -> None:
    counted = [attempt for attempt in sequence if attempt not in (DELAY, RELEASE)]

    message, without = simulate(build_limits(attempts, None), sequence), simulate(build_limits(attempts, None), counted)

    assert (message.cause, message.used, message.failures) == (without.cause, without.used, without.failures)


# --- limits


@pytest.mark.parametrize("cap", [1, 2, 3])
@pytest.mark.parametrize("attempt", [FAIL, CRASH])
def test_attempt_count_equals_max_attempts(cap: int, attempt: Attempt) -> None:
    message = simulate(build_limits(cap), [attempt] * 20)

    assert (message.attempts, message.failures, message.used) == (cap, cap, cap)


def test_failures_and_crashes_share_one_limit() -> None:
    assert simulate(build_limits(10), [FAIL, CRASH] * 5).attempts == 10
    assert simulate(build_limits(10), [CRASH, FAIL] * 20).attempts == 10
    assert simulate(build_limits(10), [FAIL, CRASH] * 4).cause is None


def test_crash_on_last_attempt_is_worker_lost() -> None:
    message = simulate(build_limits(3), [FAIL, FAIL, CRASH, FAIL])

    assert (message.cause, message.attempts, len(message.decisions)) == (Cause.WORKER_LOST, 3, 2)


def test_crash_on_earlier_attempt_is_retried() -> None:
    message = simulate(build_limits(3), [FAIL, CRASH, FAIL])

    assert (message.cause, message.attempts) == (Cause.ATTEMPTS_EXHAUSTED, 3)


def test_crash_does_not_count_as_delay() -> None:
    before = [DELAY, DELAY, CRASH]

    assert simulate(build_limits(3, 2), before).cause is None
    assert simulate(build_limits(3, 2), [*before, FAIL]).cause is None
    assert simulate(build_limits(3, 2), [*before, DELAY]).cause is Cause.DELAY_CAP
    assert simulate(build_limits(1, 2), before).cause is Cause.WORKER_LOST


def test_lowered_limit_prevents_further_attempts() -> None:
    message = simulate(build_limits(5), [FAIL] * 3)
    message.limits = build_limits(2)
    message.claim()

    assert (message.cause, message.attempts) == (Cause.WORKER_LOST, 3)


@pytest.mark.parametrize(("override", "expected"), [(1, 2), (2, 2), (3, 3), (6, 6), (9, 6), (-1, 6), (None, 4)])
def test_message_limit_applies_to_failures_and_crashes(override: int | None, expected: int) -> None:
    limits = build_limits(4).clamped(override, None, 2, 6)

    assert [simulate(limits, [attempt] * 20).attempts for attempt in (FAIL, CRASH)] == [expected, expected]


def test_max_delays_distinguishes_unset_unlimited_and_zero() -> None:
    unset, no_limit, zero = (build_limits(1, 5).clamped(None, override, None, None) for override in (None, -1, 0))

    assert [len(simulate(limits, [DELAY] * 20).decisions) for limits in (unset, no_limit, zero)] == [6, 20, 1]


def test_attempt_overrides_do_not_affect_max_delays() -> None:
    message = simulate(build_limits(3, 5).clamped(None, 0, 2, 9), [DELAY])

    assert (message.cause, message.delays, message.used) == (Cause.DELAY_CAP, 0, 1)


# --- delays and back-off


def test_exceeding_max_delays_dead_letters() -> None:
    message = simulate(build_limits(3, 4), [DELAY] * 5)

    assert (message.cause, message.delays, message.attempts) == (Cause.DELAY_CAP, 4, 5)
    assert message.decisions[-1].delay is None


def test_first_failure_after_delays_uses_base_backoff() -> None:
    message = simulate(build_limits(3), [*[DELAY] * 30, FAIL])

    assert (message.used, message.cause, message.wait()) == (1, None, timedelta(seconds=5))


def test_delays_between_failures_do_not_affect_backoff() -> None:
    waits = []
    message = SimulatedMessage(limits=build_limits(4))
    for attempt in (FAIL, DELAY, DELAY, FAIL, DELAY, FAIL):
        message.attempt(attempt)
        waits += [message.wait().total_seconds()] if attempt is FAIL else []

    assert waits == [5, 10, 20]
    assert simulate(build_limits(3), [FAIL, DELAY, DELAY, FAIL, DELAY, FAIL]).cause is Cause.ATTEMPTS_EXHAUSTED


@pytest.mark.parametrize("by", [timedelta(0), 0, 0.0, -1, timedelta(days=-3)])
def test_non_positive_delay_is_due_immediately(by: timedelta | float) -> None:
    decision = decide(classify_error(Delay(by), ()), attempts=1, delays=0, releases=0, limits=build_limits(1, 1))

    assert (decision.kind, decision.delay, decision.cause) == (OutcomeKind.DELAYED, timedelta(0), None)


def test_delay_ignores_classified_cause() -> None:
    try:
        raise Delay(HOUR) from TimeoutError()
    except Delay as exc:
        handling = classify_error(exc, DEFAULT_CLASSIFIERS)

    assert handling == ErrorHandling(action=ErrorAction.DELAY, reason=FailureReason.UNKNOWN, delay=HOUR)


@given(st.one_of(st.timedeltas(), st.floats(allow_nan=False), st.integers()))
def test_any_delay_is_clamped(by: timedelta | float) -> None:
    clamped = Delay(by).by

    requested = by.total_seconds() if isinstance(by, timedelta) else by
    assert timedelta(0) <= clamped <= timedelta(days=36_525)
    assert clamped.total_seconds() == pytest.approx(max(0, min(requested, 36_525 * 86_400)), abs=1e-6)


def test_nan_delay_is_rejected() -> None:
    with pytest.raises(ValueError, match="NaN"):
        Delay(float("nan"))


# --- back-off


CURVES = st.tuples(st.integers(1, 600), st.floats(1, 10), st.integers(1, 5_000))


@given(CURVES, st.integers(1, 60), st.floats(0, 1, exclude_max=True))
def test_any_backoff_curve_stays_within_bounds(curve: tuple[int, float, int], failures: int, spread: float) -> None:
    base, factor, cap = timedelta(seconds=curve[0]), curve[1], timedelta(seconds=curve[2])

    delay = backoff(failures, base=base, factor=factor, cap=cap, spread=spread)

    step = min(curve[0] * factor ** (failures - 1), curve[2])
    assert step / 2 <= delay.total_seconds() + 1e-5
    assert delay.total_seconds() <= step + 1e-5
    assert delay <= cap


# --- charging a card


class CardDeclined(Exception): ...


ORDER = Subject("order", "42")


def get_charge_error(card: str) -> BaseException:
    """Return the exception that a payment handler raises for this card."""
    match card:
        case "declined":
            return Terminal(attribute(CardDeclined("do not honour"), ORDER))
        case "settles-later":
            return Delay(HOUR, "settles at night")
        case _:
            return attribute(ConnectionRefusedError("gateway down"), ORDER)


def test_declined_card_is_dead_lettered_immediately() -> None:
    exc = get_charge_error("declined")
    message = simulate(build_limits(3), [classify_error(exc, DEFAULT_CLASSIFIERS)] * 5)

    assert (message.cause, message.attempts) == (Cause.TERMINAL, 1)
    assert attribution(exc).message.endswith("CardDeclined: do not honour")
    assert attribution(exc).subjects == (ORDER,)


def test_gateway_outage_exhausts_attempts() -> None:
    message = simulate(build_limits(3), [classify_error(get_charge_error("gateway-down"), DEFAULT_CLASSIFIERS)] * 5)

    assert (message.cause, message.attempts) == (Cause.ATTEMPTS_EXHAUSTED, 3)
    assert {decision.reason for decision in message.decisions} == {FailureReason.TRANSPORT_EXCEPTION}


def test_pending_settlement_uses_no_attempts() -> None:
    message = simulate(build_limits(1), [classify_error(get_charge_error("settles-later"), DEFAULT_CLASSIFIERS)] * 3)

    assert (message.cause, message.used, message.delays) == (None, 0, 3)
    assert {decision.delay for decision in message.decisions} == {HOUR}
