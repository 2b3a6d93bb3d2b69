"""Notice the errors that a Celery task catches, and then logs or passes to `report_failure()`.

Celery treats such a task as a success. While a task runs, `current_errors` holds a `CaughtErrors`, which collects the
task's log records and `report_failure()` calls. When the task has ended, `hooks.attempts` reads the result to decide
whether the task gets a letter.
"""

import inspect
import logging
import sys
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from itertools import dropwhile, takewhile
from traceback import walk_stack
from types import FrameType
from typing import Any

from celery import Task

from deadletters.client.error_classes import list_error_classes
from deadletters.client.logs import log_hook_errors
from deadletters.common.diagnostics.attempt_log import current_log
from deadletters.common.diagnostics.variables import Variables, read_variables
from deadletters.common.error_digests import contains_error
from deadletters.common.exceptions import LoggedError, ReportedFailure
from deadletters.common.failures.failure import Failure, attribution, get_active_contexts
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.log_records import RecordFactory
from deadletters.common.text import excerpt, safe_str, unprintable

_TRACE_MODULE = "celery.app.trace"
_SIGNAL_MODULE = "celery.utils.dispatch.signal"
_INFRASTRUCTURE = ("amqp.", "billiard.", "celery.", "kombu.", "opentelemetry.", "sentry_sdk.", "deadletters.client.")
_MAX_MESSAGE_LENGTH = 2_000

Stack = list[tuple[FrameType, int]]
"""Frames with their line numbers, outermost first."""

current_errors: ContextVar[CaughtErrors | None] = ContextVar("caught_errors", default=None)


@dataclass
class CaughtError:
    """One error that a task has logged or passed to `report_failure()`.

    Attributes:
        reason: The reason that a letter for this error gets.
        error: The exception, or None if the task gave only a message.
        stack: The call stack at the moment of logging or reporting.
        record: The log record, or None for `report_failure()`.
        text: The description that was passed to `report_failure()`, or "".
        contexts: The subjects and details of the enclosing `attributed()` blocks.
    """

    reason: SourceReason
    error: BaseException | None
    stack: Stack
    record: logging.LogRecord | None = None
    text: str = ""
    contexts: tuple[Any, ...] = field(default_factory=get_active_contexts)

    @property
    def rank(self) -> tuple[bool, bool]:
        """The error's priority: reported errors outrank logged ones, and an exception outranks a plain message."""
        return self.record is None, self.error is not None

    def format_message(self) -> str:
        return self.text if self.record is None else _format_record(self.record)

    def get_exception(self) -> BaseException:
        """Return the caught exception. If the task gave only a message, return a new exception with that message."""
        if self.error is not None:
            return self.error
        error_class = LoggedError if self.record else ReportedFailure
        return error_class(self.format_message())

    def get_callers(self) -> Stack:
        """Return the outer frames that the error's traceback lacks, starting at Celery's `trace_task`.

        A traceback begins at the function that caught the exception, so the result ends just before that function.
        For an error without a traceback, the result ends at the call that logged or reported the error.
        """
        trace = None if self.error is None else self.error.__traceback__
        stack = list(dropwhile(lambda entry: entry[0].f_code.co_name != "trace_task", self.stack)) or self.stack
        return list(takewhile(lambda entry: trace is None or entry[0] is not trace.tb_frame, stack))


@dataclass
class CaughtErrors:
    """Collects the errors that a task logs or reports during one attempt, and chooses one for the letter.

    Attributes:
        logged_reason: Which logged errors are failures: all (`ERROR_LOGGED`), only those with an exception
            (`EXCEPTION_LOGGED`), or none (None).
        earlier_error: The exception that was already being handled when the attempt began. The task did not raise
            it, so it is ignored.
        excluded_errors: The names of the exception classes that get no letter. Such errors are skipped at once, so that
            they cannot hide another error that needs a letter.
        keeps_warning: Whether to remember the task's first logged warning, in the attribute `warning`.
        error_digests: In a recovery, the hashes that identify the letter's error, and otherwise "". If the task logs
            that error again, it has failed, regardless of `logged_reason`.
        task: The task while it runs, and otherwise None.
        warning: The task's first log record of level WARNING or above.
        has_logged: Whether the task has logged any error, even one that does not count as a failure.
        first: The first error that counts as a failure. If it is not `chosen`, the letter's detail mentions it.
        chosen: The error for the letter. It has the highest `CaughtError.rank`. Among errors of equal rank the last
            wins, because that is usually the error at which the task gave up.
        variables: Those of `chosen`, read when it was logged or reported, because the task may then change them.
    """

    logged_reason: SourceReason | None
    earlier_error: BaseException | None
    excluded_errors: frozenset[str] = frozenset()
    keeps_warning: bool = False
    error_digests: str = ""
    task: Task | None = None
    warning: logging.LogRecord | None = None
    has_logged: bool = False
    first: CaughtError | None = None
    chosen: CaughtError | None = None
    variables: Variables | None = None

    def add_record(self, record: logging.LogRecord) -> None:
        """Examine a log record of level WARNING or above, and collect it if the task's own code has logged it."""
        if self.keeps_warning and self.warning is None and _is_own_code(self.task, _get_stack()):
            self.warning = record
        # Warnings end here. If no logged error can count as a failure, only the first error matters, for `has_logged`.
        if record.levelno < logging.ERROR or (self.has_logged and not self.logged_reason and not self.error_digests):
            return
        stack = _get_stack()
        if not _is_own_code(self.task, stack):
            return
        self.has_logged = True
        log_args = record.args if type(record.args) is tuple else ()
        candidates = [*(record.exc_info or ()), record.msg, *log_args]
        # Use the first exception in the log record, or else the exception that the task is handling. Avoid
        # isinstance(), which would evaluate a lazy object.
        exceptions = (value for value in candidates if issubclass(type(value), BaseException))
        error = next(exceptions, self.get_handled_error())
        if not self.is_excluded(error):
            self.add_if_failure(error, stack, record)

    def add_if_failure(self, error: Any, stack: Stack, record: logging.LogRecord) -> None:
        """Collect a logged error if it counts as a failure of the task.

        The error counts if `logged_reason` covers it. During a recovery, it also counts if it is the same error as the
        letter's, and no other error has been collected yet.
        """
        if self.logged_reason and (error is not None or self.logged_reason is SourceReason.ERROR_LOGGED):
            self.add(CaughtError(self.logged_reason, error, stack, record))
        elif self.error_digests and self.chosen is None:
            caught = CaughtError(SourceReason.RECOVERY_LOGGED_ERROR, error, stack, record)
            if contains_error(self.describe(caught).text, self.error_digests):
                self.add(caught)

    def format_warning(self) -> str:
        if self.warning is None:
            return ""
        return excerpt(_format_record(self.warning) or safe_str(self.warning.levelname), _MAX_MESSAGE_LENGTH)

    def get_handled_error(self) -> BaseException | None:
        """Return the exception that the task is handling in an `except` block, or None."""
        return None if sys.exception() is self.earlier_error else sys.exception()

    def is_excluded(self, error: Any) -> bool:
        return bool(self.excluded_errors and self.excluded_errors.intersection(list_error_classes(error)))

    def add(self, caught: CaughtError) -> None:
        # The same log record arrives twice if one `RecordFactory` wraps another. Replace `first` in that case too, so
        # that `describe` does not mistake `first` and `chosen` for two different errors.
        if self.first is None or (caught.record and self.first.record is caught.record):
            self.first = caught
        if self.chosen is None or caught.rank >= self.chosen.rank:
            self.chosen = caught
            if (log := current_log.get()) and log.is_full:
                self.variables = read_variables(caught.error, caught.get_callers())

    def describe(self, caught: CaughtError) -> Failure:
        """Build the `Failure` for a caught error, with the traceback that it would have if the task had raised it."""
        detail = {"logger": safe_str(caught.record.name)} if caught.record else {}
        if caught.error is not None:
            detail["message"] = caught.format_message()
        if self.first and self.first is not caught:
            detail["first error"] = self.first.format_message()
        detail = {name: excerpt(text, _MAX_MESSAGE_LENGTH) for name, text in detail.items() if text}
        failure = attribution(caught.get_exception(), callers=caught.get_callers(), outer_contexts=caught.contexts)
        return replace(failure, detail={**detail, **failure.detail})


def report_failure(error: BaseException | str | None = None) -> None:
    """Give the running Celery task a dead letter for an error that the task catches itself.

    The task keeps running, and its result in Celery is unchanged. If the task later retries or raises an exception,
    this report is discarded. Outside a captured task, for example in a view or a test, this function does nothing.

    Args:
        error: The exception to report, or a text that describes the failure. Inside an `except` block you can omit it,
            because the caught exception is reported by default. A text is added to that exception's letter.

    Example:
        @app.task
        def send_invoice(invoice_id):
            try:
                mail_invoice(invoice_id)
            except OSError:
                report_failure()
    """
    errors = current_errors.get()
    if errors is None or errors.task is None:
        return
    exception = error if isinstance(error, BaseException) else errors.get_handled_error()
    text = "" if error is None or error is exception else safe_str(error)
    if not errors.is_excluded(exception):
        errors.add(CaughtError(SourceReason.FAILURE_REPORTED, exception, _get_stack(), text=text))
    elif text:  # The exception is excluded, but the text describes another failure, such as a failed clean-up.
        errors.add(CaughtError(SourceReason.FAILURE_REPORTED, None, _get_stack(), text=text))


@log_hook_errors
def _add_record(record: logging.LogRecord) -> None:
    if (errors := current_errors.get()) and errors.task is not None:
        errors.add_record(record)


# `RecordFactory` calls its listeners with every log record of level WARNING or above, from any logger.
RecordFactory.listeners.append(_add_record)


def _format_record(record: logging.LogRecord) -> str:
    try:  # By now the application's filters have redacted the record, and a handler has usually formatted it.
        return safe_str(vars(record).get("message") or record.getMessage())
    except Exception as error:
        return f"{safe_str(record.msg)} {unprintable(record.args, error)}"


def _get_module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _get_stack() -> Stack:
    """Return the frames that lead to the current logging or `report_failure()` call, outermost first.

    The frames of the logging machinery and of this module are left out.
    """
    stack = reversed(list(walk_stack(inspect.currentframe())))
    return list(
        takewhile(lambda entry: _get_module(entry[0]) not in ("logging", RecordFactory.__module__, __name__), stack)
    )


def _is_own_code(task: Task, stack: Stack) -> bool:
    """Return True if the logging call at the end of `stack` was made by the task's code, or by code that it calls.

    Return False for the logging of Celery itself, of signal receivers, and of hooks such as `on_success`.
    """
    modules = [_get_module(frame) for frame, _ in stack]
    # Ignore the logging of Celery and related libraries. Celery's trace module is the exception: it logs the errors of
    # eager subtasks, which get no letters of their own.
    if modules[-1].startswith(_INFRASTRUCTURE) and modules[-1] != _TRACE_MODULE:
        return False
    if _TRACE_MODULE not in modules:  # Another thread has the task's context, as with asyncio.to_thread().
        return True
    # A signal receiver has logged the record.
    if _SIGNAL_MODULE in modules[modules.index(_TRACE_MODULE) :]:
        return False
    # The task's function is on the stack only while it runs, and not during hooks such as `on_success`.
    functions = (type(task).__call__, task.run, inspect.unwrap(task.run))
    task_codes = [getattr(function, "__code__", None) for function in functions]
    return any(frame.f_code in task_codes for frame, _ in stack)
