"""Notice the errors that a task catches, and then logs or passes to `report_failure()`."""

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

current_errors: ContextVar["CaughtErrors | None"] = ContextVar("caught_errors", default=None)


@dataclass
class CaughtError:
    """A logging call or, without a `record`, a call to `report_failure()`."""

    reason: SourceReason
    error: BaseException | None
    stack: Stack
    record: logging.LogRecord | None = None
    text: str = ""
    contexts: tuple[Any, ...] = field(default_factory=get_active_contexts)

    @property
    def rank(self) -> tuple[bool, bool]:
        return self.record is None, self.error is not None

    def format_message(self) -> str:
        return self.text if self.record is None else _format_record(self.record)

    def get_exception(self) -> BaseException:
        if self.error is not None:
            return self.error
        error_class = LoggedError if self.record else ReportedFailure
        return error_class(self.format_message())

    def get_callers(self) -> Stack:
        """Return the frames that the exception's traceback lacks, because a traceback begins at the handler."""
        trace = None if self.error is None else self.error.__traceback__
        stack = list(dropwhile(lambda entry: entry[0].f_code.co_name != "trace_task", self.stack)) or self.stack
        return list(takewhile(lambda entry: trace is None or entry[0] is not trace.tb_frame, stack))


@dataclass
class CaughtErrors:
    """The errors of one attempt. The last one with the highest rank is usually the one at which the task gave up.

    Attributes:
        logged_reason: See `Attempt`. A logged error that is no failure only sets `has_logged`.
        earlier_error: See `Attempt`.
        excluded_errors: See `Attempt`. They are passed over here, so that they cannot displace another error.
        keeps_warning: Whether to keep the first record of level WARNING or above, in `warning`.
        error_digests: In a recovery, the letter's error. Logging that error is a failure of any task.
        task: The task, for as long as it runs.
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

    def add_record(self, record: logging.LogRecord) -> None:
        if self.keeps_warning and self.warning is None and _is_own_code(self.task, _get_stack()):
            self.warning = record
        if record.levelno < logging.ERROR or (self.has_logged and not self.logged_reason and not self.error_digests):
            return
        stack = _get_stack()
        if not _is_own_code(self.task, stack):
            return
        self.has_logged = True
        log_args = record.args if type(record.args) is tuple else ()
        candidates = [*(record.exc_info or ()), record.msg, *log_args]
        # isinstance() would evaluate a lazy object.
        exceptions = (value for value in candidates if issubclass(type(value), BaseException))
        error = next(exceptions, self.get_handled_error())
        if not self.is_excluded(error):
            self.add_if_failure(error, stack, record)

    def add_if_failure(self, error: Any, stack: Stack, record: logging.LogRecord) -> None:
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
        return None if sys.exception() is self.earlier_error else sys.exception()

    def is_excluded(self, error: Any) -> bool:
        return bool(self.excluded_errors and self.excluded_errors.intersection(list_error_classes(error)))

    def add(self, caught: CaughtError) -> None:
        if self.first is None or (caught.record and self.first.record is caught.record):  # We may have two factories.
            self.first = caught
        if self.chosen is None or caught.rank >= self.chosen.rank:
            self.chosen = caught

    def describe(self, caught: CaughtError) -> Failure:
        """Return the failure that the task would have had if it had raised the error."""
        detail = {"logger": safe_str(caught.record.name)} if caught.record else {}
        if caught.error is not None:
            detail["message"] = caught.format_message()
        if self.first and self.first is not caught:
            detail["first error"] = self.first.format_message()
        detail = {name: excerpt(text, _MAX_MESSAGE_LENGTH) for name, text in detail.items() if text}
        failure = attribution(caught.get_exception(), callers=caught.get_callers(), outer_contexts=caught.contexts)
        return replace(failure, detail={**detail, **failure.detail})


def report_failure(error: BaseException | str | None = None) -> None:
    """Give the running Celery task a dead letter, unless it goes on to retry or raise. Celery's result is unchanged.

    Outside a captured task, for example in a view or a test, this does nothing.

    Args:
        error: An exception, or a description. Inside `except`, the exception that is being handled is the default.
    """
    errors = current_errors.get()
    if errors is None or errors.task is None:
        return
    exception = error if isinstance(error, BaseException) else errors.get_handled_error()
    text = "" if error is None or error is exception else safe_str(error)
    if not errors.is_excluded(exception):
        errors.add(CaughtError(SourceReason.FAILURE_REPORTED, exception, _get_stack(), text=text))
    elif text:  # The description is of another failure, such as that of the clean-up.
        errors.add(CaughtError(SourceReason.FAILURE_REPORTED, None, _get_stack(), text=text))


@log_hook_errors
def _add_record(record: logging.LogRecord) -> None:
    if (errors := current_errors.get()) and errors.task is not None:
        errors.add_record(record)


RecordFactory.listeners.append(_add_record)


def _format_record(record: logging.LogRecord) -> str:
    try:  # By now the application's filters have redacted the record, and a handler has usually formatted it.
        return safe_str(vars(record).get("message") or record.getMessage())
    except Exception as error:
        return f"{safe_str(record.msg)} {unprintable(record.args, error)}"


def _get_module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _get_stack() -> Stack:
    """Return the stack down to the call of a logger or of `report_failure()`, without any record factories."""
    stack = reversed(list(walk_stack(inspect.currentframe())))
    return list(
        takewhile(lambda entry: _get_module(entry[0]) not in ("logging", RecordFactory.__module__, __name__), stack)
    )


def _is_own_code(task: Task, stack: Stack) -> bool:
    """Return False for what Celery, signal receivers and hooks such as `on_success` log around a task."""
    modules = [_get_module(frame) for frame, _ in stack]
    # The trace function logs the exception of a subtask that runs eagerly, and so has no letter of its own.
    if modules[-1].startswith(_INFRASTRUCTURE) and modules[-1] != _TRACE_MODULE:
        return False
    if _TRACE_MODULE not in modules:  # Another thread has the task's context, as with asyncio.to_thread().
        return True
    if _SIGNAL_MODULE in modules[modules.index(_TRACE_MODULE) :]:
        return False
    functions = (type(task).__call__, task.run, inspect.unwrap(task.run))
    codes = [getattr(function, "__code__", None) for function in functions]
    return any(frame.f_code in codes for frame, _ in stack)
