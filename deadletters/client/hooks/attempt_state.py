"""The facts about one execution of a Celery task: the `Attempt` while it runs, and the `Outcome` once it has ended."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from celery import states
from celery.exceptions import MaxRetriesExceededError, Reject, SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from kombu.exceptions import DecodeError
from kombu.serialization import loads

from deadletters.client.error_classes import list_error_classes
from deadletters.client.hooks.caught import CaughtErrors, current_errors
from deadletters.client.messaging.messages import Recovery
from deadletters.client.storage import journal
from deadletters.common.argument_reprs import find_hiding_reprs
from deadletters.common.diagnostics.attempt_log import create_log, current_log
from deadletters.common.diagnostics.stored import Level
from deadletters.common.diagnostics.variables import Variables
from deadletters.common.exceptions import is_terminal
from deadletters.common.failures.failure import Failure, attribution
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import LetterWarning
from deadletters.common.scheduled_runs import RunHeader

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
