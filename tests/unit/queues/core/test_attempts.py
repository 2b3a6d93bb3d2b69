"""The specification of attempt accounting: the counters and the next step of a message after each event."""

from collections.abc import Iterable
from itertools import repeat

import pytest
from hypothesis import given
from hypothesis import strategies as st

from queues.core.attempts import AttemptCounters, Event, Step, Verdict, account
from queues.core.outcomes import Cause, RetryLimits

LIMITS = RetryLimits(max_attempts=3, max_delays=2)
NEW = AttemptCounters()


def suspect(*numbers: int) -> AttemptCounters:
    return AttemptCounters(*numbers)._replace(is_suspect=True)


def crashed(*numbers: int) -> AttemptCounters:
    return AttemptCounters(*numbers)._replace(has_crashed=True)


# The numbers are the attempts, the delays and the releases. A cause in place of a step means a dead letter.
RULES = [
    # A failure uses an attempt, and the third is the last. Delays and refunded attempts do not count.
    (NEW, Event.SUCCEEDED, AttemptCounters(1, 0, 0), Step.DELETE),
    (NEW, Event.FAILED, AttemptCounters(1, 0, 0), Step.RETRY),
    (AttemptCounters(2, 0, 0), Event.FAILED, AttemptCounters(3, 0, 0), Cause.ATTEMPTS_EXHAUSTED),
    (AttemptCounters(3, 2, 0), Event.FAILED, AttemptCounters(4, 2, 0), Step.RETRY),
    (AttemptCounters(2, 0, 1), Event.FAILED, AttemptCounters(3, 0, 1), Step.RETRY),
    (AttemptCounters(3, 0, 1), Event.FAILED, AttemptCounters(4, 0, 1), Cause.ATTEMPTS_EXHAUSTED),
    (NEW, Event.FAILED_PERMANENTLY, AttemptCounters(1, 0, 0), Cause.TERMINAL),
    # Delays have a cap of their own.
    (AttemptCounters(2, 0, 0), Event.DELAYED, AttemptCounters(3, 1, 0), Step.DELAY),
    (AttemptCounters(2, 2, 0), Event.DELAYED, AttemptCounters(3, 2, 0), Cause.DELAY_CAP),
    # An excused attempt is always refunded.
    (AttemptCounters(11, 0, 9), Event.EXCUSED, AttemptCounters(12, 0, 10), Step.RETRY),
    # An interruption is refunded until the message has three refunds, which includes those of excused attempts.
    (NEW, Event.INTERRUPTED, AttemptCounters(1, 0, 1), Step.RETRY),
    (suspect(1, 0, 0), Event.INTERRUPTED, suspect(2, 0, 1), Step.RUN_IN_ISOLATION),
    (crashed(1, 0, 0), Event.INTERRUPTED, crashed(2, 0, 1), Step.RUN_IN_ISOLATION),
    # The message then becomes a suspect, and its interruptions in isolation count.
    (AttemptCounters(3, 0, 3), Event.INTERRUPTED, suspect(4, 0, 3), Step.RUN_IN_ISOLATION),
    (suspect(4, 0, 3), Event.INTERRUPTED, crashed(5, 0, 4), Step.RUN_IN_ISOLATION),
    (crashed(6, 0, 4), Event.INTERRUPTED, crashed(7, 0, 4), Cause.ATTEMPTS_EXHAUSTED),
    # A crash among other messages is provisional, even on the last attempt. A crash in isolation confirms it.
    (AttemptCounters(2, 0, 0), Event.CRASHED_AMONG_OTHERS, suspect(3, 0, 0), Step.RUN_IN_ISOLATION),
    (suspect(1, 0, 0), Event.CRASHED_AMONG_OTHERS, suspect(2, 0, 1), Step.RUN_IN_ISOLATION),
    (NEW, Event.CRASHED_ALONE, crashed(1, 0, 0), Step.RUN_IN_ISOLATION),
    (suspect(1, 0, 0), Event.CRASHED_ALONE, crashed(2, 0, 0), Step.RUN_IN_ISOLATION),
    (crashed(2, 0, 0), Event.CRASHED_ALONE, crashed(3, 0, 0), Cause.WORKER_LOST),
    # A crash that the claim finds has already been counted.
    (crashed(2, 0, 0), Event.CRASH_FOUND, crashed(2, 0, 0), Step.RUN_IN_ISOLATION),
    (crashed(3, 0, 0), Event.CRASH_FOUND, crashed(3, 0, 0), Cause.WORKER_LOST),
    # Any other result refunds the provisional attempt, and ends the isolation.
    (suspect(1, 0, 0), Event.FAILED, AttemptCounters(2, 0, 1), Step.RETRY),
    (suspect(1, 0, 0), Event.EXCUSED, AttemptCounters(2, 0, 2), Step.RETRY),
    (suspect(1, 0, 0), Event.NOT_CALLED, AttemptCounters(1, 0, 1), Step.RETRY),
    (crashed(1, 0, 0), Event.DELAYED, AttemptCounters(2, 1, 0), Step.DELAY),
    # A message that has not started stays as it is.
    (NEW, Event.NOT_STARTED, NEW, Step.RETRY),
    (suspect(1, 0, 0), Event.NOT_STARTED, suspect(1, 0, 0), Step.RUN_IN_ISOLATION),
]


@pytest.mark.parametrize(("before", "event", "after", "outcome"), RULES)
def test_event_gives_the_counters_and_the_next_step(
    before: AttemptCounters, event: Event, after: AttemptCounters, outcome: Step | Cause
) -> None:
    expected = Verdict(after, Step.DEAD_LETTER, outcome) if isinstance(outcome, Cause) else Verdict(after, outcome)

    assert account(before, event, LIMITS) == expected


@pytest.mark.parametrize(
    "event", [Event.INTERRUPTED, Event.CRASHED_AMONG_OTHERS, Event.CRASHED_ALONE, Event.CRASH_FOUND]
)
def test_unknown_outcome_dead_letters_a_message_that_must_not_be_repeated(event: Event) -> None:
    assert account(NEW, event, LIMITS, may_repeat=False).cause is Cause.WORKER_LOST


def simulate(limits: RetryLimits, events: Iterable[Event]) -> list[Verdict]:
    """Return the verdict after each event, stopping when the message is dead-lettered."""
    counters, verdicts = NEW, []
    for event in events:
        verdicts.append(account(counters, event, limits))
        counters = verdicts[-1].counters
        if verdicts[-1].cause:
            break
    return verdicts


@pytest.mark.parametrize("cap", [1, 2, 3, 10])
def test_message_is_dead_lettered_at_max_attempts(cap: int) -> None:
    verdicts = simulate(RetryLimits(max_attempts=cap, max_delays=None), repeat(Event.FAILED, 50))

    assert [verdict.cause for verdict in verdicts] == [None] * (cap - 1) + [Cause.ATTEMPTS_EXHAUSTED]


@pytest.mark.parametrize("event", [Event.FAILED, Event.DELAYED])
def test_unlimited_message_is_never_dead_lettered(event: Event) -> None:
    verdicts = simulate(RetryLimits(max_attempts=None, max_delays=None), repeat(event, 500))

    assert not any(verdict.cause for verdict in verdicts)


@given(st.integers(1, 6), st.lists(st.sampled_from([Event.FAILED, Event.DELAYED]), min_size=1, max_size=40))
def test_delays_use_no_attempts(cap: int, events: list[Event]) -> None:
    last = simulate(RetryLimits(max_attempts=cap, max_delays=None), events)[-1]

    failures = events.count(Event.FAILED)
    assert last.counters.used == min(cap, failures)
    assert bool(last.cause) == (failures >= cap)


@pytest.mark.parametrize("cap", [0, 1, 3])
def test_exceeding_max_delays_dead_letters(cap: int) -> None:
    verdicts = simulate(RetryLimits(max_attempts=1, max_delays=cap), repeat(Event.DELAYED, 50))

    assert [verdict.step for verdict in verdicts] == [Step.DELAY] * cap + [Step.DEAD_LETTER]
    assert verdicts[-1].cause is Cause.DELAY_CAP


@pytest.mark.parametrize("event", [Event.INTERRUPTED, Event.CRASHED_ALONE])
def test_message_that_keeps_ending_its_own_attempt_is_dead_lettered(event: Event) -> None:
    assert simulate(LIMITS, repeat(event, 20))[-1].step is Step.DEAD_LETTER
