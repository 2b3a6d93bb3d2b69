"""Observe one attempt at a Celery task from inside the process, thread or greenlet that runs it.

The result that Celery gives the worker's main process is not enough for a letter. It has no stack frames, it reports
`retry(throw=False)` as a success, and an error of the result backend replaces the task's own error. Some pools report
no result at all.

The module has three parts:

- `ObservedTrace` wraps Celery's trace function, which runs the task. It makes an `Attempt` current, and returns the
  attempt's `Outcome` to the main process (see `hooks.request`).
- Receivers of Celery's task signals, such as `_record_outcome`, fill in the current `Attempt`.
- The `pass_on_*` receivers add headers to the retries that the task publishes. Another worker may run a retry, and can
  learn about this attempt only from the headers, which `messaging.messages` defines.

An attempt also reports its progress with marks, such as `journal.STARTED`. Marks are in a file, so they can still be
read after the task's process or the whole worker has been killed.

The `*_WARNING` constants are letter warnings, which tell an operator why a recovery could do harm. They are unrelated
to the warnings that a task logs.
"""

import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from traceback import walk_tb
from typing import Any, NamedTuple

from celery import Task, signals, states
from celery.exceptions import (
    Ignore,
    MaxRetriesExceededError,
    Reject,
    Retry,
    SoftTimeLimitExceeded,
    TimeLimitExceeded,
    WorkerLostError,
)
from kombu.exceptions import DecodeError, EncodeError, OperationalError
from kombu.serialization import loads

from deadletters.client.error_classes import list_error_classes
from deadletters.client.hooks.caught import CaughtErrors, current_errors
from deadletters.client.hooks.chords import avoid_second_count
from deadletters.client.logs import log_hook_errors
from deadletters.client.messaging.messages import (
    BY_NAME_HEADER,
    ERROR_HEADER,
    PARAMETERS_HEADER,
    PERIODIC_HEADER,
    RECOVERED_TASK_HEADER,
    REDELIVERED_HEADER,
    REPLACEMENT_HEADER,
    WARNING_HEADERS,
    Recovery,
    parse_eta,
)
from deadletters.client.storage import journal
from deadletters.common.argument_reprs import find_hiding_reprs
from deadletters.common.diagnostics.attempt_log import create_log, current_log
from deadletters.common.diagnostics.stored import Level
from deadletters.common.diagnostics.variables import Variables, read_variables
from deadletters.common.exceptions import is_terminal
from deadletters.common.failures.chain import walk
from deadletters.common.failures.failure import Failure, attribution
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.tracebacks import format_summary
from deadletters.common.failures.warnings import (
    CAUGHT_WARNING,
    INTERRUPTED_WARNING,
    RESENT_WARNING,
    LetterWarning,
    WarningCode,
)
from deadletters.common.log_records import RecordFactory
from deadletters.common.scheduled_runs import RUN_HEADER, RunHeader
from deadletters.common.tokens import TOKEN_HEADER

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
_OUTCOME_ATTRIBUTE = "deadletters_outcome"
_MAX_SIGNATURE_DEPTH = 20
_MAX_CONTEXT_DEPTH = 20
_REASONS = {
    Reject: SourceReason.TASK_REJECTED,
    MaxRetriesExceededError: SourceReason.MAX_RETRIES_EXCEEDED,
    SoftTimeLimitExceeded: SourceReason.SOFT_TIME_LIMIT_EXCEEDED,
    TimeLimitExceeded: SourceReason.TIME_LIMIT_EXCEEDED,
    WorkerLostError: SourceReason.WORKER_LOST,
}

current_attempt: ContextVar[Attempt | None] = ContextVar("attempt", default=None)


@dataclass(frozen=True)
class Outcome:
    """How an attempt ended.

    Attributes:
        state: One of Celery's states. RETRY means that a later message decides the task's fate: a retry, a redelivery,
            or a task that replaces this one.
        failure: The error, if `state` is FAILURE.
        reason: The reason that the failure's letter gets.
        warnings: The reasons why recovering that letter could do harm.
        has_logged_error: The task logged an error and then returned. `state` can be SUCCESS or FAILURE.
        has_returned: Celery saw a success, but `state` is FAILURE because the task logged or reported an error.
        error_classes: The dotted names of the exception's class and its base classes.
        retry_at: When the retry of a recovered task is due.
        retry_error: A summary of the error that caused that retry.
        logged_warning: The first warning or error that a recovered or redelivered task logged before it returned.
        is_replaced: `state` is RETRY because the task has called `Task.replace()`.
    """

    state: str
    failure: Failure | None = field(default=None, repr=False)
    reason: SourceReason = SourceReason.TASK_RAISED
    warnings: tuple[LetterWarning, ...] = ()
    has_logged_error: bool = False
    has_returned: bool = False
    error_classes: tuple[str, ...] = ()
    retry_at: datetime | None = None
    retry_error: str = field(default="", repr=False)
    logged_warning: str = ""
    is_replaced: bool = False

    @classmethod
    def from_error(cls, error: BaseException, *warnings: LetterWarning) -> Outcome:
        reason = next((_REASONS[base] for base in type(error).__mro__ if base in _REASONS), SourceReason.TASK_RAISED)
        if is_terminal(error):
            reason = SourceReason.TERMINAL
        return cls(states.FAILURE, attribution(error), reason, warnings, error_classes=list_error_classes(error))

    def has_logged_problem(self, recovery: Recovery | None) -> bool:
        """Return True if the task logged a warning or an error, so that its success is doubtful.

        For example, a redelivered task may find the lock of a crashed worker, log a warning, and return without doing
        its work. Unlike an ordinary success, that must not close the letter of the earlier delivery.

        The result is always False for a recovered task, whose logged warning is reported in its receipt instead.
        """
        return recovery is None and (self.has_logged_error or bool(self.logged_warning))


@dataclass
class Attempt:
    """The facts about one execution of a task. Signal receivers update them while `observe()` is active.

    Attributes:
        recovery: The recovery that the message is part of, or None for an ordinary task.
        retries: The number of earlier attempts.
        logged_reason: Which logged errors are failures: all (`ERROR_LOGGED`), only those with an exception
            (`EXCEPTION_LOGGED`), or none (None).
        excluded_errors: The names of the exception classes that get no letter.
        slot: The position of the task's entry in the journal, where the marks are written.
        follows_delivery: The broker has delivered the task before, perhaps to a worker that crashed.
        is_periodic: Celery beat has sent the task.
        run_header: The header that names the scheduled run which the task is, or leads to.
        outcome: How the attempt ended, or None until that is known.
        published: The messages with the task's own name that the attempt has published, as {task ID: `retries`}.
        retry_warnings: The letter warnings from this attempt and earlier ones, which are passed on to a retry.
        reprs: The task's `argsrepr` and `kwargsrepr` headers that may hide its arguments.
        encoded_body: The body, content type and content encoding of the call, or None if `reprs` are known to hide it.
        earlier_error: The exception that was already being handled when the attempt began. The task did not raise it.
            For example, Celery can fork a pool process while it handles a connection error. `sys.exception()` then
            returns that error for the whole life of the process.
        retry_at: If a recovered task has published a retry, the time when that retry is due.
        diagnostics: The value of the option with that name.
        variables: Those of the task's failure, or None until they have been read.
    """

    task_name: str
    task_id: str
    recovery: Recovery | None
    retries: int = 0
    logged_reason: SourceReason | None = None
    excluded_errors: frozenset[str] = frozenset()
    slot: journal.Slot | None = None
    follows_delivery: bool = False
    is_periodic: bool = False
    run_header: RunHeader | None = None
    outcome: Outcome | None = None
    published: dict[str, Any] = field(default_factory=dict)
    retry_warnings: set[LetterWarning] = field(default_factory=set)
    reprs: dict[str, Any] = field(default_factory=dict)
    encoded_body: tuple[str | bytes, str, str] | None = None
    earlier_error: BaseException | None = None
    retry_at: datetime | None = None
    diagnostics: str = Level.OFF.value
    variables: Variables | None = None

    @contextmanager
    def observe(self) -> Iterator[None]:
        """Make this the current attempt for the block, and collect the errors that the task logs or reports."""
        self.earlier_error = sys.exception()
        previous = current_attempt.set(self)
        digests = self.recovery.error_digests if self.recovery else ""
        keeps_warning = self.follows_delivery or self.recovery is not None
        errors = CaughtErrors(self.logged_reason, self.earlier_error, self.excluded_errors, keeps_warning, digests)
        previous_errors = current_errors.set(errors)
        previous_log = current_log.set(create_log(self.diagnostics))
        try:
            yield
        finally:
            current_log.reset(previous_log)
            current_errors.reset(previous_errors)
            current_attempt.reset(previous)

    def select_hiding_reprs(self) -> dict[str, Any]:
        """Return the `reprs` that the sender has set to hide the task's arguments.

        The body is decoded again, because the task may have changed its arguments. If that fails, as with a serializer
        that reads from a database, the arguments count as hidden.
        """
        if self.encoded_body is None:
            return self.reprs
        body, content_type, encoding = self.encoded_body
        try:
            args, kwargs, _ = loads(body, content_type, encoding, accept=[content_type])  # The worker has accepted it.
        except DecodeError:
            return self.reprs
        return find_hiding_reprs(self.reprs, args, kwargs)

    @property
    def is_retried(self) -> bool:
        """Whether the attempt has published its retry: a message with the same ID and a higher `retries` count."""
        retries = self.published.get(self.task_id)
        return isinstance(retries, int) and retries > self.retries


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


@log_hook_errors
def pass_on_token(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Add the recovery's token and other headers to a recovered task's retry, or to the tasks that replace it.

    Celery's own copying of `request.headers` is not enough, because instrumentation and the task itself can overwrite
    them.

    This receiver also adds `REDELIVERED_HEADER` to the retry of a redelivered task, so that the retry's success can
    close the letter of an earlier delivery.
    """
    attempt = current_attempt.get()
    if attempt and attempt.follows_delivery and _get_fields(headers, body).get("id") == attempt.task_id:
        headers[REDELIVERED_HEADER] = attempt.task_id
    if attempt is None or (recovery := attempt.recovery) is None:
        return
    task_id = str(_get_fields(headers, body).get("id"))
    # Pass the token only to a message that continues the recovered task:
    # - A retry or a replacement, which keeps the task's ID.
    # - An earlier step of a replacement workflow. Its body contains the workflow's last step, which has that ID.
    if task_id in (attempt.task_id, recovery.task_id) or _contains_signature(body, recovery.task_id):
        headers.update({TOKEN_HEADER: recovery.token, RECOVERED_TASK_HEADER: recovery.task_id})
        # The next worker needs these hashes to notice if the task logs the letter's error again.
        headers[ERROR_HEADER] = recovery.error_digests
        if recovery.is_replacement or (sender, task_id) != (attempt.task_name, attempt.task_id):
            # The message is not a retry of the recovered task itself, so mark it as a replacement.
            headers[REPLACEMENT_HEADER] = task_id
        elif recovery.parameters:
            # A retry may reach a worker with another release, in which the task has other parameters. Say which
            # parameter names the arguments fit, and whether an operator has allowed matching them by name.
            headers[PARAMETERS_HEADER] = recovery.parameters
            if recovery.by_name:
                headers[BY_NAME_HEADER] = "1"


@log_hook_errors
def pass_on_periodic_mark(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Add `PERIODIC_HEADER` and `RUN_HEADER` to the retry of a scheduled task, which can lose its headers.

    If the task replaces itself, the outcome of the replacement is that of the run. So `RUN_HEADER` also goes to the
    task that inherits the ID, and to the steps of a workflow that lead to it.
    """
    attempt = current_attempt.get()
    if not attempt or not (attempt.is_periodic or attempt.run_header):
        return
    fields = _get_fields(headers, body)
    task_id = str(fields.get("id"))
    if attempt.is_periodic and (sender, task_id) == (attempt.task_name, attempt.task_id):
        headers[PERIODIC_HEADER] = attempt.task_id
    if not (header := attempt.run_header):
        return
    is_retry = sender == attempt.task_name and (task_id == attempt.task_id or fields.get("retries"))
    if is_retry and header.task_id == attempt.task_id:
        headers[RUN_HEADER] = header._replace(task_id=task_id).encode()  # A retry can have a new ID.
    elif task_id == header.task_id or _contains_signature(body, header.task_id):
        headers[RUN_HEADER] = header._replace(is_replaced=True).encode()


@log_hook_errors
def pass_on_warnings(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Add the warnings of the attempts so far to the headers of the task's retry or replacement.

    Only the last attempt gets a letter, which must also warn about work that earlier attempts may have done.
    """
    attempt, fields = current_attempt.get(), _get_fields(headers, body)
    if attempt is None:
        return
    is_retry = sender == attempt.task_name and fields.get("retries")  # A retry can have a new ID.
    if not is_retry and fields.get("id") != attempt.task_id:  # A replacement keeps the task's ID.
        return
    if _has_reached_soft_limit(attempt):
        attempt.retry_warnings.add(INTERRUPTED_WARNING)
    # `SENT_ITSELF` means that the task has sent another task with its own name. Read this from the journal, because the
    # retry of a killed task is sent by the main process, which does not have the task's own `Attempt`.
    if journal.has_mark(attempt.slot, journal.SENT_ITSELF):
        attempt.retry_warnings.add(RESENT_WARNING)
    # Each header names the task that it applies to, so that other tasks which inherit the header ignore it.
    headers.update({WARNING_HEADERS[warning]: fields.get("id") for warning in attempt.retry_warnings})


def _has_reached_soft_limit(attempt: Attempt) -> bool:
    """Return True if the current exception or the journal shows that the attempt has exceeded its soft time limit."""
    # Check both, because the task may have left its `except` block already, or the journal may be unusable.
    error = sys.exception()
    if error is not None and any(isinstance(cause, SoftTimeLimitExceeded) for cause in walk(error)):
        return True
    return journal.has_mark(attempt.slot, journal.SOFT_LIMIT)


@log_hook_errors
def pass_on_reprs(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Keep a task's arguments hidden in its retry, for which Celery writes new `argsrepr` and `kwargsrepr` headers."""
    attempt = current_attempt.get()
    if attempt is None or sender != attempt.task_name or headers.get("id") != attempt.task_id:
        return
    if reprs := attempt.select_hiding_reprs():
        headers.update(reprs | find_hiding_reprs(headers, body[0], body[1]))  # The args and kwargs.


@log_hook_errors
def record_publish(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    """Note a published message that will run the current task again.

    The message is either the task's retry or a new call of the same task, perhaps as a step of a workflow. A new call
    may do the work, so it adds a warning to the task's letter.
    """
    attempt, fields = current_attempt.get(), _get_fields(headers, body)
    if attempt is None:
        return
    if sender == attempt.task_name:
        attempt.published[str(fields.get("id"))] = fields.get("retries")
        if attempt.recovery and fields.get("id") == attempt.task_id:
            now = datetime.now(UTC)
            attempt.retry_at = max(parse_eta(fields.get("eta")) or now, now)
    workflow = body if isinstance(body, dict) else body[2:]  # Protocol 2 has the args and kwargs first.
    if attempt.is_retried:
        journal.mark(attempt.slot, journal.RETRIED)
    elif sender == attempt.task_name or any(step["task"] == attempt.task_name for step in _find_signatures(workflow)):
        attempt.retry_warnings.add(RESENT_WARNING)
        journal.mark(attempt.slot, journal.SENT_ITSELF)


def _get_fields(headers: dict[str, Any], body: Any) -> dict[str, Any]:
    """Return the mapping with a task's `id`, `retries` and `eta`: the headers, or the body in Celery's protocol 1."""
    return body if isinstance(body, dict) else headers


def _contains_signature(body: Any, task_id: str | None) -> bool:
    """Return True if a message body contains a Celery signature whose task ID is `task_id`.

    This recognises a workflow that replaces a task, because the workflow's last task inherits the replaced task's ID.
    """
    return any(signature["options"].get("task_id") == task_id for signature in _find_signatures(body))


def _find_signatures(value: Any, depth: int = _MAX_SIGNATURE_DEPTH) -> Iterator[dict[str, Any]]:
    """Yield the serialized Celery signatures in `value`, searching at most `depth` levels of dicts and lists."""
    if isinstance(value, dict):
        if "task" in value and isinstance(value.get("options"), dict):
            yield value
        value = list(value.values())
    if depth > 0 and isinstance(value, list | tuple):
        for item in value:
            yield from _find_signatures(item, depth - 1)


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


# A pool process that is spawned instead of forked imports this module when it receives its first task.
signals.task_prerun.connect(_prepare_task)
signals.task_failure.connect(_keep_variables)
signals.task_postrun.connect(_record_outcome)
signals.task_internal_error.connect(_record_internal_error)
signals.before_task_publish.connect(pass_on_token)
signals.before_task_publish.connect(pass_on_periodic_mark)
signals.before_task_publish.connect(pass_on_reprs)
signals.before_task_publish.connect(pass_on_warnings)
signals.after_task_publish.connect(record_publish)
