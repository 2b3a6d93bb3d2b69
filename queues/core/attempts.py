"""Count a message's attempts, and decide what happens to the message next.

An attempt counts towards `max_attempts` if the message was at fault. Otherwise the attempt is *refunded*: it stays in
the total, but does not count towards `max_attempts`.

When a process crashes while it runs several messages, nobody knows which message was at fault. Each of them becomes a
*suspect*, and its attempt is *provisional*. A suspect's next attempt runs in *isolation*, as the only handler in its
process. If the process crashes again, both attempts count. If the handler returns or raises an error instead, the
provisional attempt is refunded.

An *interruption* is an attempt that was cut short by a database outage or by the exit of the process. Unlike crashes,
a message's first few interruptions are refunded. See `_account_interruption`.

The entry point is `account`. It takes a message's `AttemptCounters` and the `Event` that ended its delivery (the
processing of one claimed message), and returns the new counters and the next `Step`.
`tests/unit/queues/core/test_attempts.py` lists its rules as a table. These related rules are implemented elsewhere:

- `drainer.dispatch.prepare` rejects a message that must not run at all, such as one without a handler.
- `drainer.delivery` dead-letters a message that has attempts left if repeating it would be unsafe.
- `sql/claim.sql` counts the attempts of a lost worker if no record remains of which messages that worker was running.
- `sql/outcomes.sql` stores some attempts before they start, so that they count even if the whole host is lost.
"""

from enum import Enum, auto
from typing import NamedTuple

from queues.core.outcomes import Cause, RetryLimits

MAX_REFUNDS = 3
"""Interruptions are refunded until a message has this many refunds of any kind. The next one makes it a suspect."""


class AttemptCounters(NamedTuple):
    """The attempts of a message, as stored in its row.

    Attributes:
        attempts: All attempts, whether or not they count towards `max_attempts`.
        delays: The attempts that raised `Delay`.
        releases: The attempts that were refunded, because the message was not at fault.
        is_suspect: The message *may* have caused a crash or an interruption. The affected attempt is provisional:
            `attempts` includes it, but it does not count towards `max_attempts` yet.
        has_crashed: The message *has* been blamed for a crash or an interruption. The affected attempt counts towards
            `max_attempts`.
    """

    attempts: int = 0
    delays: int = 0
    releases: int = 0
    is_suspect: bool = False
    has_crashed: bool = False

    @property
    def used(self) -> int:
        """The number of attempts that count towards `max_attempts`."""
        provisional = 1 if self.is_suspect else 0
        return self.attempts - self.delays - self.releases - provisional

    @property
    def needs_isolation(self) -> bool:
        """True if the next attempt must be the only handler in its process."""
        return self.is_suspect or self.has_crashed

    def is_exhausted(self, limits: RetryLimits) -> bool:
        """Return True if the message has used all its attempts."""
        return limits.max_attempts is not None and self.used >= limits.max_attempts


class Event(Enum):
    """The way in which the delivery of a claimed message has ended."""

    SUCCEEDED = auto()
    FAILED = auto()
    """The handler raised an error that may be retried."""
    FAILED_PERMANENTLY = auto()
    """The handler raised `Terminal`, or an error that is classified as permanent."""
    DELAYED = auto()
    """The handler raised `Delay`."""
    EXCUSED = auto()
    """The attempt failed for a known reason outside the message, such as an unreachable destination."""
    INTERRUPTED = auto()
    """A database outage or the exit of the process cut the attempt short. The message may have caused that."""
    CRASHED_AMONG_OTHERS = auto()
    """The process crashed while it was running this message and others."""
    CRASHED_ALONE = auto()
    """The process crashed while it was running only this message."""
    CRASH_FOUND = auto()
    """Claiming the message revealed that its worker was lost during an earlier attempt, which is already counted."""
    NOT_CALLED = auto()
    """The drainer has examined the message, and has decided not to call its handler. A suspect is cleared."""
    NOT_STARTED = auto()
    """The drainer stopped before it examined the message. The counters stay as they are, so a suspect remains one."""


class Step(Enum):
    """The next step for a message, after its delivery has ended.

    RUN_IN_ISOLATION is a retry during which the process must run no other message. The step itself is not stored: the
    drainer that claims the message next checks `AttemptCounters.needs_isolation` instead.
    """

    DELETE = auto()
    RETRY = auto()
    DELAY = auto()
    RUN_IN_ISOLATION = auto()
    DEAD_LETTER = auto()


class Verdict(NamedTuple):
    """A message's new counters and its next step. `cause` is None unless the step is DEAD_LETTER."""

    counters: AttemptCounters
    step: Step
    cause: Cause | None = None


def account(before: AttemptCounters, event: Event, limits: RetryLimits, *, may_repeat: bool = True) -> Verdict:
    """Return the new counters and the next step of a message.

    Args:
        before: The counters at the time of the claim.
        event: The way in which the delivery has ended.
        limits: The caps that apply to the message.
        may_repeat: False if the message is not safe to run twice. A crash or an interruption then dead-letters it.
    """
    if event is Event.SUCCEEDED:
        return Verdict(_add_attempt(_clear_suspicion(before)), Step.DELETE)
    if event is Event.NOT_STARTED:
        return _retry(before)
    if event is Event.INTERRUPTED:
        return _account_interruption(before, limits, may_repeat=may_repeat)
    if event in (Event.CRASHED_AMONG_OTHERS, Event.CRASHED_ALONE, Event.CRASH_FOUND):
        return _account_crash(before, event, limits, may_repeat=may_repeat)
    if event is Event.NOT_CALLED:
        return _retry(_clear_suspicion(before))
    return _account_error(before, event, limits)


def _account_error(before: AttemptCounters, event: Event, limits: RetryLimits) -> Verdict:
    """Count an attempt that raised an exception. `event` is FAILED, FAILED_PERMANENTLY, DELAYED or EXCUSED."""
    after = _add_attempt(_clear_suspicion(before))
    if event is Event.EXCUSED:
        return _retry(after._replace(releases=after.releases + 1))
    if event is Event.FAILED_PERMANENTLY:
        return Verdict(after, Step.DEAD_LETTER, Cause.TERMINAL)
    if event is Event.DELAYED:
        if limits.max_delays is not None and before.delays >= limits.max_delays:
            return Verdict(after, Step.DEAD_LETTER, Cause.DELAY_CAP)
        return Verdict(after._replace(delays=after.delays + 1), Step.DELAY)
    if after.is_exhausted(limits):
        return Verdict(after, Step.DEAD_LETTER, Cause.ATTEMPTS_EXHAUSTED)
    return _retry(after)


def _account_interruption(before: AttemptCounters, limits: RetryLimits, *, may_repeat: bool) -> Verdict:
    """Count an attempt that was cut short by a database outage or by the exit of the process.

    The message is usually not at fault, but it could be causing the outages. So the response escalates:

    1. Until the message has MAX_REFUNDS refunds, the attempt is refunded: it does not count towards `max_attempts`.
    2. The next interruption makes the message a suspect, which runs alone in its process.
    3. Interruptions while it runs alone count towards `max_attempts`.

    If `may_repeat` is False, the message is dead-lettered at once.
    """
    cleared = _clear_suspicion(before)  # Refunds a suspect's provisional attempt.
    # The new counters if this interruption counts towards `max_attempts`.
    counted = _add_attempt(cleared)._replace(has_crashed=True)
    if not may_repeat:
        return Verdict(counted, Step.DEAD_LETTER, Cause.WORKER_LOST)
    # Step 1. Refund the attempt. A suspect remains a suspect.
    if cleared.releases < MAX_REFUNDS:
        return _retry(_add_attempt(before)._replace(releases=before.releases + 1))
    # Step 2. The refunds are used up, so isolate the message.
    if not before.needs_isolation:
        return _retry(_add_attempt(before)._replace(is_suspect=True))
    # Step 3. The message was already isolated, so the attempt counts.
    if counted.is_exhausted(limits):
        return Verdict(counted, Step.DEAD_LETTER, Cause.ATTEMPTS_EXHAUSTED)
    return _retry(counted)


def _account_crash(before: AttemptCounters, event: Event, limits: RetryLimits, *, may_repeat: bool) -> Verdict:
    """Count an attempt during which the process crashed.

    If the message was running alone, the crash counts towards its `max_attempts`. If other messages were running too,
    the culprit is unknown, so the message only becomes a suspect.

    If `may_repeat` is False, the message is dead-lettered in both cases.
    """
    if event is Event.CRASHED_AMONG_OTHERS and may_repeat:
        return _retry(_add_attempt(_clear_suspicion(before))._replace(is_suspect=True))
    if event is Event.CRASH_FOUND:  # `before` already includes the attempt that crashed.
        after = _clear_suspicion(before)._replace(has_crashed=True)
    else:
        # The message ran alone or must not be repeated, so this attempt counts. If the message was a suspect, its
        # provisional attempt now counts too.
        after = _add_attempt(before)._replace(is_suspect=False, has_crashed=True)
    if after.is_exhausted(limits) or not may_repeat:
        return Verdict(after, Step.DEAD_LETTER, Cause.WORKER_LOST)
    return _retry(after)


def _add_attempt(counters: AttemptCounters) -> AttemptCounters:
    return AttemptCounters(
        counters.attempts + 1, counters.delays, counters.releases, counters.is_suspect, counters.has_crashed
    )


def _clear_suspicion(counters: AttemptCounters) -> AttemptCounters:
    """Return the counters with `is_suspect` and `has_crashed` reset, so that the message need not run alone any more.

    If the message was a suspect, the attempt that made it a suspect is refunded.
    """
    if not counters.needs_isolation:
        return counters
    refund = 1 if counters.is_suspect else 0
    return AttemptCounters(counters.attempts, counters.delays, counters.releases + refund)


def _retry(counters: AttemptCounters) -> Verdict:
    return Verdict(counters, Step.RUN_IN_ISOLATION if counters.needs_isolation else Step.RETRY)
