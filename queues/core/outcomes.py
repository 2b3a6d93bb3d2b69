"""Classify the exception that a handler has raised. `attempts` then applies the retry limits that are defined here."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from traceback import walk_tb
from typing import Any

from deadletters.common.exceptions import Terminal as Terminal
from deadletters.common.failures.chain import walk
from deadletters.common.failures.reasons import FailureReason as FailureReason
from deadletters.common.introspect import safe_getattr, safe_isinstance
from queues.core.exceptions import InvalidSetting

MAX_WAIT = timedelta(days=36_525)
"""The longest delay, 100 years. Longer ones are shortened so that the due time stays a valid timestamp."""

NO_LIMIT = -1
"""In the `max_attempts` and `max_delays` columns, this means no limit. NULL means that the default applies."""

OUTAGE_REASONS = (FailureReason.TRANSPORT_NOT_READY, FailureReason.TRANSPORT_EXCEPTION, FailureReason.THROTTLED)
"""The reasons that blame a dependency."""

_BUGS = (ArithmeticError, AssertionError, AttributeError, ImportError, LookupError, NameError, TypeError)
_MAX_WRAPPERS = 10


class Cause(StrEnum):
    """Why a message was dead-lettered."""

    ATTEMPTS_EXHAUSTED = "attempts_exhausted"
    TERMINAL = "terminal"
    DELAY_CAP = "delay_cap"
    WORKER_LOST = "worker_lost"
    NO_HANDLER = "no_handler"
    UNREADABLE = "unreadable"
    IMPORTED = "imported"
    OPERATOR = "operator"


class OutcomeKind(StrEnum):
    """The outcome of a delivery log entry."""

    SUCCESS = "success"
    FAILURE = "failure"
    TERMINAL = "terminal"
    DELAYED = "delayed"
    WORKER_LOST = "worker_lost"
    RELEASED = "released"
    """The attempt does not count towards the limit, for example because the destination was unreachable."""
    UNCONFIRMED = "unconfirmed"
    """The attempt may have taken effect, but that could not be confirmed or recorded. It counts as failed."""
    LATE = "late"
    """The attempt finished after its lease was lost, so its result was discarded."""


@dataclass(frozen=True)
class Skipped:
    """The message was removed from its queue without calling its handler. Operators see the `reason`."""

    reason: str


class Delay(Exception):
    """Raise this from a handler to run the message again later. It counts towards `max_delays`, not `max_attempts`.

    Args:
        by: A timedelta or a number of seconds. It is clamped to between zero and 100 years.
        reason: Shown in the delivery log.
    """

    def __init__(self, by: timedelta | float, reason: str = "") -> None:
        if isinstance(by, timedelta):
            requested = by
        else:  # Clamp the number first, because `timedelta` overflows on a huge one.
            seconds = max(min(by, MAX_WAIT.total_seconds()), 0)
            requested = timedelta(seconds=seconds)
        self.by = max(min(requested, MAX_WAIT), timedelta(0))
        super().__init__(reason or f"Delayed by {self.by}")


@dataclass(frozen=True, kw_only=True)
class Classification:
    """A classifier's result. A permanent error is dead-lettered without further attempts."""

    permanent: bool
    reason: FailureReason


Classifier = Callable[[BaseException], Classification | None]
"""Classifies one exception, ignoring its causes. Returns None if it does not recognise the exception."""


class ErrorAction(StrEnum):
    """The response that an exception asks for: another attempt, a dead letter or a delay."""

    RETRY = "retry"
    TERMINAL = "terminal"
    DELAY = "delay"


@dataclass(frozen=True, kw_only=True)
class ErrorHandling:
    """The action that an exception calls for, before the retry limits are applied."""

    action: ErrorAction
    reason: FailureReason = FailureReason.UNKNOWN
    delay: timedelta | None = None


def classify_error(error: BaseException, classifiers: Sequence[Classifier]) -> ErrorHandling:
    """Choose the action for an exception and its chain of causes.

    A `Delay` anywhere in the chain takes precedence, then a `Terminal`, then the first classification, starting from
    the outermost exception. Anything else is retried.

    Two rules correct a reason that blames a dependency. If a bug, such as a KeyError, occurred while the outage was
    being handled, the reason is UNKNOWN. If any request in the chain may have been served, such as one that timed out
    before a fallback was refused, the reason is TRANSPORT_EXCEPTION.
    """
    chain = list(walk(error))
    for exception in chain:
        if safe_isinstance(exception, Delay):
            return ErrorHandling(action=ErrorAction.DELAY, delay=exception.by)

    is_terminal = any(safe_isinstance(exception, Terminal) for exception in chain)
    reason = FailureReason.UNKNOWN
    for index, exception in enumerate(chain):
        if classification := _classify(exception, classifiers):
            is_terminal = is_terminal or classification.permanent
            reason = classification.reason
            if reason in OUTAGE_REASONS and any(_is_bug_in_error_handling(outer) for outer in chain[:index]):
                reason = FailureReason.UNKNOWN
            elif reason in OUTAGE_REASONS and _may_have_taken_effect(chain[index:], classifiers):
                reason = FailureReason.TRANSPORT_EXCEPTION
            break
    action = ErrorAction.TERMINAL if is_terminal else ErrorAction.RETRY
    return ErrorHandling(action=action, reason=reason)


def _classify(exception: BaseException, classifiers: Sequence[Classifier]) -> Classification | None:
    for classifier in classifiers:
        with suppress(Exception):  # A broken classifier must not prevent the failure from being recorded.
            classification = classifier(exception)
            if safe_isinstance(classification, Classification):
                return classification
    return None


def _is_bug_in_error_handling(exception: BaseException) -> bool:
    """Return True for an error such as a KeyError, unless it was deliberately raised `from` another."""
    return issubclass(type(exception), _BUGS) and safe_getattr(exception, "__cause__") is None


def _may_have_taken_effect(chain: Sequence[BaseException], classifiers: Sequence[Classifier]) -> bool:
    """Return True if any request in a chain may have been served, such as the one before a refused fallback."""
    explained: set[int] = set()  # The IDs of the low-level errors behind the exceptions that are already classified.
    for exception in chain:
        if id(exception) in explained:
            continue
        if classification := _classify(exception, classifiers):
            if classification.reason is FailureReason.TRANSPORT_EXCEPTION:
                return True
            explained.update(map(id, unwrap(exception)))
    return False


def unwrap(exception: BaseException) -> Iterator[BaseException]:
    """Yield an exception and the lower-level errors that it stands for, but not earlier, separate failures."""
    error: Any = exception
    for _ in range(_MAX_WRAPPERS):
        yield error
        context = safe_getattr(error, "__context__")
        # Without `from`, an error counts as a wrapper of its context only if the function that caught the context has
        # raised it. A built-in error, such as that of a system call, is a separate failure even then.
        frames = [frame for frame, _ in walk_tb(safe_getattr(error, "__traceback__"))]
        caught_in = safe_getattr(safe_getattr(context, "__traceback__"), "tb_frame")
        is_raised_by_catcher = bool(frames) and frames[-1] is caught_in
        wraps_context = is_raised_by_catcher and type(error).__module__ != "builtins"

        candidates = [safe_getattr(error, "__cause__"), safe_getattr(error, "reason")]
        if wraps_context:
            candidates.append(context)
        arguments = safe_getattr(error, "args")
        if type(arguments) is tuple:
            candidates += arguments
        error = next((candidate for candidate in candidates if safe_isinstance(candidate, BaseException)), None)
        if error is None:
            return


@dataclass(frozen=True, kw_only=True)
class RetryLimits:
    """The number of failed attempts and of delays that a message is allowed. None means no limit."""

    max_attempts: int | None
    max_delays: int | None

    def __post_init__(self) -> None:
        for name, value, minimum in (("MAX_ATTEMPTS", self.max_attempts, 1), ("MAX_DELAYS", self.max_delays, 0)):
            if value is not None and (isinstance(value, bool) or not isinstance(value, int) or value < minimum):
                raise InvalidSetting(name, value, f"an integer of at least {minimum}, or None for no limit")

    def clamped(
        self,
        row_max_attempts: int | None,
        row_max_delays: int | None,
        floor: int | None,
        ceiling: int | None,
        delay_ceiling: int | None = None,
    ) -> "RetryLimits":
        """Override these limits with those stored on a message, and keep the results within their bounds."""
        max_attempts, max_delays = self.max_attempts, self.max_delays
        if row_max_attempts is not None:
            max_attempts = None if row_max_attempts == NO_LIMIT else row_max_attempts
        if row_max_delays is not None:
            max_delays = None if row_max_delays == NO_LIMIT else row_max_delays
        if floor is not None and max_attempts is not None:
            max_attempts = max(max_attempts, floor)
        if ceiling is not None:
            max_attempts = ceiling if max_attempts is None else min(max_attempts, ceiling)
        if delay_ceiling is not None:
            max_delays = delay_ceiling if max_delays is None else min(max_delays, delay_ceiling)
        return RetryLimits(max_attempts=max_attempts, max_delays=max_delays)


def get_stored_reason(classified: FailureReason, cause: Cause | None) -> FailureReason:
    """Return the reason to store for a failed attempt. Reaching the cap is the reason only if no other is known."""
    if cause is Cause.ATTEMPTS_EXHAUSTED and classified is FailureReason.UNKNOWN:
        return FailureReason.MAX_ATTEMPTS_EXCEEDED
    return classified
