"""Derive an attempt's `Outcome` from Celery's state, the exceptions that were raised, and the errors that were logged.

The `*_WARNING` constants are letter warnings, which tell an operator why a recovery could do harm. They are unrelated
to the warnings that a task logs.
"""

import inspect
from collections.abc import Callable
from dataclasses import replace
from traceback import walk_tb
from typing import Any

from celery import Task, states
from celery.exceptions import Ignore, Retry, Terminated, TimeLimitExceeded, WorkerLostError
from kombu.exceptions import EncodeError, OperationalError

from deadletters.client.error_classes import list_error_classes
from deadletters.client.hooks.attempt_state import Attempt, Outcome
from deadletters.client.hooks.caught import CaughtErrors
from deadletters.common.calls import remove_quoted_arguments
from deadletters.common.exceptions import is_terminal
from deadletters.common.failures.failure import Failure, attribution
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.tracebacks import format_summary
from deadletters.common.failures.warnings import CAUGHT_WARNING, LetterWarning, WarningCode

WORK_DONE_WARNING = LetterWarning(
    WarningCode.DONE_BEFORE,
    "The task's own code succeeded, and the error came afterwards, for example while storing the result. Recovery "
    "does the work again, and may repeat the tasks that are linked to it.",
)
RETRY_NOT_SENT_WARNING = LetterWarning(
    WarningCode.SENT_AGAIN,
    "The task asked for a retry, but Celery did not publish one. If the task's class sends retries in another way, "
    "recovery runs the task twice.",
)
REUSED_ID_WARNING = LetterWarning(
    WarningCode.SENT_AGAIN,
    "Before it failed, the task sent itself again with the same ID. That message may do the work.",
)
RECOVERY_LOGGED_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN,
    "A recovery of this task logged the letter's error and returned, so some or all of the work may have been done. "
    "If the error is harmless, give up the letter.",
)
UNKNOWN_OUTCOME_WARNING = LetterWarning(
    WarningCode.MAY_HAVE_RUN, "The task ended without reporting a result or an error. It may have done its work."
)
_MAX_CONTEXT_DEPTH = 20


def find_outcome(attempt: Attempt, task: Task, state: str | None, value: Any, error: BaseException | None) -> Outcome:
    """Return the outcome of an attempt, given the state in which Celery's trace function ended.

    Args:
        attempt: The attempt that has ended.
        task: Its task.
        state: The state that Celery reached, or None if `error` came first.
        value: The return value or the exception that belongs to the state.
        error: An exception that Celery has not handled, such as one from the result backend or from `on_failure`.
    """
    if attempt.is_retried:  # Whatever happened afterwards, the next attempt decides.
        return _describe_retry(attempt, value)
    if state == states.SUCCESS:
        return Outcome.from_error(error, WORK_DONE_WARNING) if error else Outcome(states.SUCCESS)

    # The task's own exception is normally `value`. If Celery failed before it reached a state, look for it in `error`.
    own_error = find_first_error(error) if state is None and error else value
    if isinstance(own_error, Ignore):
        # `Task.replace()` raises `Ignore` too. The replacement then decides the outcome, as a retry would.
        is_replaced = _was_raised_in(own_error, Task.replace)
        return Outcome(states.RETRY if is_replaced else states.IGNORED, is_replaced=is_replaced)
    if isinstance(own_error, Retry):
        # The task asked for a retry, but `is_retried` has not seen one. The retry may have been published with another
        # ID or `retries` count. If it was not published at all, the task has failed.
        if own_error.sig is not None and own_error.sig.id in attempt.published:
            return Outcome(states.RETRY)
        return Outcome.from_error(own_error, RETRY_NOT_SENT_WARNING)
    return _build_failed_outcome(attempt, task, state, own_error, error)


def _describe_retry(attempt: Attempt, value: Any) -> Outcome:
    """Return a RETRY outcome. For a recovered task, it says when the retry is due and which error caused it."""
    cause = value.exc if isinstance(value, Retry) else value
    summary = ""
    if attempt.recovery and isinstance(cause, BaseException):
        summary = attribution(cause).message
    return Outcome(states.RETRY, retry_at=attempt.retry_at, retry_error=summary)


def _build_failed_outcome(
    attempt: Attempt, task: Task, state: str | None, own_error: BaseException, error: BaseException | None
) -> Outcome:
    """Return the outcome of a task that failed with `own_error`, with warnings if a recovery could repeat work.

    `error` is an exception that Celery has not handled, such as one from the task's `on_failure` hook, or None. If it
    differs from `own_error`, it is added to the failure's detail.
    """
    warnings: list[LetterWarning] = []
    # If Celery cannot encode the result or publish the next task, it reports that as an error of the task itself. The
    # traceback tells the difference: if it does not pass through the task's code, then that code has succeeded.
    may_be_done = isinstance(own_error, EncodeError | OperationalError) and state is not None
    if may_be_done and not _was_raised_in(own_error, task.run, task.before_start):
        warnings.append(WORK_DONE_WARNING)
    # The task has sent itself again with the same ID, but not as a retry.
    if attempt.task_id in attempt.published:
        warnings.append(REUSED_ID_WARNING)
    outcome = Outcome.from_error(own_error, *warnings)
    if outcome.failure and error and error is not own_error:
        detail = {**outcome.failure.detail, "error while handling the failure": format_summary(error)}
        return replace(outcome, failure=replace(outcome.failure, detail=detail))
    return outcome


def find_caught_outcome(errors: CaughtErrors, state: str) -> Outcome:
    """Return the outcome of a task that logged or reported an error, and then returned or raised `Ignore`."""
    has_returned = state == states.SUCCESS
    has_logged_error = errors.has_logged and has_returned
    # None of the errors counts as a failure.
    if errors.chosen is None:
        return Outcome(state, has_logged_error=has_logged_error)
    reason = errors.chosen.reason
    warning = CAUGHT_WARNING
    # A recovered task has logged the same error that its letter has.
    if reason is SourceReason.RECOVERY_LOGGED_ERROR:
        if not has_returned:  # A recovery that raises Ignore reopens its letter anyway.
            return Outcome(state)
        warning = RECOVERY_LOGGED_WARNING
    elif is_terminal(errors.chosen.error):
        reason = SourceReason.TERMINAL
    return Outcome(
        states.FAILURE,
        errors.describe(errors.chosen),
        reason,
        (warning,),
        has_logged_error=has_logged_error,
        has_returned=has_returned,
        error_classes=list_error_classes(errors.chosen.error),
    )


def find_first_error(error: BaseException) -> BaseException:
    """Return the task's own exception if Celery raised `error` while handling it, and otherwise return `error`.

    For example, the result backend can raise `error` while Celery is storing the task's failure.
    """
    frame = error.__traceback__ and error.__traceback__.tb_frame
    first, context = error, error.__context__
    for _ in range(_MAX_CONTEXT_DEPTH):
        if context is None:
            break
        # Keep the earliest exception that Celery's trace function (`frame`) has caught, and skip those that the task
        # caught itself. A traceback begins at the frame that caught the exception.
        if context.__traceback__ and context.__traceback__.tb_frame is frame:
            first = context
        context = context.__context__
    return first


def _was_raised_in(error: BaseException, *functions: Callable[..., Any]) -> bool:
    """Return True if the traceback of `error` passes through any of `functions`."""
    codes = {getattr(inspect.unwrap(function), "__code__", None) for function in functions}
    return any(frame.f_code in codes for frame, _ in walk_tb(error.__traceback__))


def describe_pool_error(error: BaseException, trace: str = "") -> Outcome:
    """Return the outcome for an error that only the main process has seen, such as the loss of a pool process.

    `trace` is the traceback as text, if the pool has provided one.
    """
    outcome = Outcome.from_error(error)
    if isinstance(error, Terminated | TimeLimitExceeded | WorkerLostError):
        # Omit the traceback, which would show the pool's supervisor instead of the task.
        return replace(outcome, failure=Failure(message=format_summary(error)), warnings=(UNKNOWN_OUTCOME_WARNING,))
    trace = remove_quoted_arguments(trace or "")
    return replace(outcome, failure=replace(outcome.failure, trace=trace)) if trace and outcome.failure else outcome
