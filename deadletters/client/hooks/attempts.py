"""Observe one attempt at a Celery task from inside the process, thread or greenlet that runs it.

The result that Celery gives the worker's main process is not enough for a letter. It has no stack frames, it reports
`retry(throw=False)` as a success, and an error of the result backend replaces the task's own error. Some pools report
no result at all.

`ObservedTrace` wraps Celery's trace function, which runs the task. It makes an `Attempt` current, and returns the
attempt's `Outcome` to the main process (see `hooks.request`). Receivers of Celery's signals, such as `_record_outcome`,
fill in the current `Attempt`.

An attempt also reports its progress with marks, such as `journal.STARTED`. Marks are in a file, so they can still be
read after the task's process or the whole worker has been killed.
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

from celery import Task, signals, states

from deadletters.client.hooks import publishing
from deadletters.client.hooks.attempt_state import Attempt, Outcome, current_attempt
from deadletters.client.hooks.caught import current_errors
from deadletters.client.hooks.chords import avoid_second_count
from deadletters.client.hooks.outcomes import WORK_DONE_WARNING, find_caught_outcome, find_first_error, find_outcome
from deadletters.client.logs import log_hook_errors
from deadletters.client.storage import journal
from deadletters.common.diagnostics.attempt_log import current_log
from deadletters.common.diagnostics.stored import Level
from deadletters.common.diagnostics.variables import read_variables
from deadletters.common.exceptions import is_terminal
from deadletters.common.failures.warnings import RESENT_WARNING
from deadletters.common.log_records import RecordFactory

_OUTCOME_ATTRIBUTE = "deadletters_outcome"


class TraceResult(NamedTuple):
    """The result of Celery's trace function, together with the attempt's outcome.

    A plain success needs no `TraceResult`. Celery's own result is then returned alone.
    """

    result: Any
    outcome: Outcome


@dataclass
class ObservedTrace:
    """Wraps Celery's trace function, which runs a task in the pool, to send the task's `Outcome` to the main process.

    The outcome normally travels in a `TraceResult`. If an exception escapes from the trace function, there is no
    result, so `_report_escape` sends the outcome in another way.

    Attributes:
        trace: Celery's trace function.
        attempt: The attempt that is observed while `trace` runs.
        on_escape: Receives an escaped exception and the outcome. Pools that run tasks inside the main process need this
            callback, because they do not report such an exception. It is not pickled, so it is None in a pool process.
    """

    trace: Callable[..., Any]
    attempt: Attempt
    on_escape: Callable[[BaseException, Outcome], None] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.trace, self.attempt)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        # Update the journal from here, because the main process may crash before it learns that the task has started.
        journal.mark(self.attempt.slot, journal.STARTED)
        try:
            with self.attempt.observe():
                result = self.trace(*args, **kwargs)
        except BaseException as error:
            self._report_escape(error)
            raise
        outcome = self.attempt.outcome
        if outcome is None:
            # No signal has set an outcome, for example because Celery has skipped a duplicate. The main process would
            # take the bare result for a success, so report RETRY, which records neither a success nor a failure.
            has_failed = result[0]  # Celery's result is (failed, return value, runtime).
            return result if has_failed else TraceResult(result, Outcome(states.RETRY))
        # Note a success or a retry in the journal too, in case the main process crashes before it gets the result.
        if outcome.state == states.SUCCESS:
            has_logged_problem = outcome.has_logged_problem(self.attempt.recovery)
            journal.mark(self.attempt.slot, journal.LOGGED_PROBLEM if has_logged_problem else journal.SUCCEEDED)
            if not outcome.has_logged_error and not outcome.logged_warning:
                return result
        elif outcome.state == states.RETRY:
            journal.mark(self.attempt.slot, journal.RETRIED)
        return TraceResult(result, outcome)

    def _report_escape(self, error: BaseException) -> None:
        """Send the outcome to the main process after Celery's trace function has raised `error` instead of returning.

        Inside the main process, call `on_escape`. In a pool process, attach the outcome to the exception, which
        billiard pickles for the main process.
        """
        outcome = self.attempt.outcome
        if outcome is None:
            outcome = Outcome.from_error(error)
        elif outcome.state == states.SUCCESS:
            # The task succeeded, and the error came afterwards.
            outcome = Outcome.from_error(error, WORK_DONE_WARNING)

        if self.on_escape:
            self.on_escape(error, outcome)
        else:
            vars(error)[_OUTCOME_ATTRIBUTE] = outcome


def take_outcome(error: BaseException) -> Outcome | None:
    """Remove and return the outcome that a pool process attached to an escaped `error`, or None if there is none."""
    outcome: Outcome | None = vars(error).pop(_OUTCOME_ATTRIBUTE, None)
    return outcome


def _get_attempt(task: Task, task_id: str) -> Attempt | None:
    """Return the current attempt if a signal is about the attempt's own task, and None for an eager subtask."""
    attempt = current_attempt.get()
    return attempt if attempt and attempt.task_id == task_id and not task.request.is_eager else None


@log_hook_errors
def _prepare_task(task: Task, task_id: str, **_: Any) -> None:
    """Prepare a task that is about to start.

    Start collecting the errors that the task logs, and keep the task from retrying a `Terminal` error. For a recovered
    member of a chord, also keep the chord from counting the task twice.
    """
    attempt = _get_attempt(task, task_id)
    if attempt and (errors := current_errors.get()):
        RecordFactory.install()
        errors.task = task
    # Celery reuses the task object, so wrap its `retry` only once.
    if attempt and getattr(task.retry, "func", None) is not _retry_unless_terminal:
        task.retry = partial(_retry_unless_terminal, task.retry)
    # Adjust the chord once for each recovery: in the recovered task's first attempt, not in a retry or a replacement.
    if attempt and attempt.recovery and not attempt.recovery.is_replacement and not task.request.retries:
        avoid_second_count(task)


def _retry_unless_terminal(retry: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Stand in for a task's `retry()`: raise a `Terminal` error at once, and retry any other error as usual.

    The error is an argument of `retry()`, or the exception that is being handled. Raising it from `retry()` matches
    what Celery does when a task has no retries left.
    """
    for error in (kwargs.get("exc"), *args, sys.exception()):
        if isinstance(error, BaseException) and is_terminal(error):
            raise error
    return retry(*args, **kwargs)


@log_hook_errors
def _keep_variables(sender: Task, task_id: str, **_: Any) -> None:
    """Read the variables of a task that has raised an exception. Celery clears its frames after this signal."""
    attempt = _get_attempt(sender, task_id)
    if attempt and attempt.diagnostics == Level.FULL:
        attempt.variables = read_variables(sys.exception())  # The signal may have only a picklable copy of it.


def _add_diagnostics(attempt: Attempt, outcome: Outcome, error: BaseException | None) -> Outcome:
    """Add the attempt's log and variables to its failure. `error` is read if no signal has reported the exception."""
    log = current_log.get()
    if log is None or outcome.failure is None:
        return outcome
    variables = attempt.variables
    if variables is None and log.is_full and error is not None:
        variables = read_variables(find_first_error(error))
    return replace(outcome, failure=log.attach(outcome.failure, variables))


@log_hook_errors
def _record_outcome(task: Task, task_id: str, state: str | None, retval: Any, **_: Any) -> None:
    """Set `Attempt.outcome` when a task has ended, taking into account the errors that it logged or reported."""
    attempt = _get_attempt(task, task_id)
    if attempt is None:
        return
    # Celery sends this signal from a `finally` clause of its trace function, so the exception is still current.
    error = None if sys.exception() is attempt.earlier_error else sys.exception()
    attempt.outcome = find_outcome(attempt, task, state, retval, error)
    if errors := current_errors.get():
        errors.task = None
        if (errors.has_logged or errors.chosen) and attempt.outcome.state in (states.SUCCESS, states.IGNORED):
            attempt.outcome = find_caught_outcome(errors, attempt.outcome.state)
            attempt.variables = errors.variables
        if errors.warning and attempt.outcome.state == states.SUCCESS:
            attempt.outcome = replace(attempt.outcome, logged_warning=errors.format_warning())
        errors.first = errors.chosen = errors.warning = None  # Their frames keep the task's variables alive.
    attempt.outcome = _add_diagnostics(attempt, attempt.outcome, error if state in (None, states.SUCCESS) else retval)
    # This attempt or an earlier one has sent another task with the same name, which may do the work.
    if attempt.outcome.failure and RESENT_WARNING in attempt.retry_warnings:
        attempt.outcome = replace(attempt.outcome, warnings=(*attempt.outcome.warnings, RESENT_WARNING))


@log_hook_errors
def _record_internal_error(sender: Task, task_id: str, exception: Exception, **_: Any) -> None:
    """Set the attempt's outcome to a failure if Celery itself raises an error, for example for invalid arguments.

    Such an error comes before or after all the task's other signals, and Celery may still report a success.
    """
    attempt = _get_attempt(sender, task_id)
    if attempt and attempt.outcome is None:
        attempt.outcome = Outcome.from_error(exception)


# A pool process that is spawned instead of forked imports this module when it receives its first task.
signals.task_prerun.connect(_prepare_task)
signals.task_failure.connect(_keep_variables)
signals.task_postrun.connect(_record_outcome)
signals.task_internal_error.connect(_record_internal_error)
signals.before_task_publish.connect(publishing.pass_on_token)
signals.before_task_publish.connect(publishing.pass_on_periodic_mark)
signals.before_task_publish.connect(publishing.pass_on_reprs)
signals.before_task_publish.connect(publishing.pass_on_warnings)
signals.after_task_publish.connect(publishing.record_publish)
