"""Follow one task message through the main process of a Celery worker, and write its outcome to the spool.

Before a task enters the pool, it is also written to the journal, so that another worker can create its letter if this
whole worker crashes. See `storage.deliveries`.

For example, a task that raises an exception takes this path:

1. `ObservingPool.apply_async` writes the task to the journal, and passes it to the pool.
2. `CapturingRequest.on_result` receives the task's `Outcome`, and calls `end`, which remembers it.
3. Once Celery acknowledges or rejects the message, `CapturingRequest.record` writes the failure to the spool and erases
   the journal entry. Without `acks_late`, the message is already acknowledged, so this step follows at once.

The `*_WARNING` constants tell an operator why recovering a letter could do harm. The `*_REFUSAL` constants tell an
operator why the worker did not run a recovered task.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, ClassVar, Protocol

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from celery import Celery, Task, states
from celery.concurrency.base import BasePool
from celery.exceptions import Reject, TaskError, Terminated, TimeLimitExceeded, WorkerLostError
from celery.worker import state
from celery.worker.request import Request
from kombu.entity import Queue
from kombu.message import Message

from deadletters.client.error_classes import name_classes
from deadletters.client.hooks.attempt_state import Attempt, Outcome
from deadletters.client.hooks.attempts import ObservedTrace, TraceResult, take_outcome
from deadletters.client.hooks.outcomes import UNKNOWN_OUTCOME_WARNING, describe_pool_error
from deadletters.client.logs import log
from deadletters.client.messaging.binding import ArgumentsMoved, SignatureChanged, bind_message, update_parameters
from deadletters.client.messaging.brokers import describe_broker
from deadletters.client.messaging.messages import (
    BY_NAME_HEADER,
    ERROR_HEADER,
    EXPECTED_KEY,
    PARAMETERS_HEADER,
    REASON_HEADER,
    REDELIVERED_HEADER,
    ROUTING_HEADER,
    SIGNATURE_CHANGED,
    WARNING_HEADERS,
    Recovery,
    get_earlier_warnings,
    get_sent_parameters,
    is_redelivered,
    is_sent_by_beat,
    may_be_redelivered,
)
from deadletters.client.messaging.time_limits import TIME_LIMITS, extend_time_limits, find_sender_limits
from deadletters.client.messaging.workflows import decode_call, find_workflow_warnings, has_later_steps, skips_workflow
from deadletters.client.storage import journal
from deadletters.client.storage.capture import Capture
from deadletters.client.storage.crashes import TaskKey
from deadletters.client.storage.deliveries import CRASH_LOOP, Deliveries, Delivery, describe_success
from deadletters.common.argument_reprs import REPR_HEADERS, find_hiding_reprs
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.common.failures.warnings import (
    CAUGHT_WARNING,
    INTERRUPTED_WARNING,
    REDELIVERED_WARNING,
    RESENT_WARNING,
    TIME_LIMIT_WARNING,
    LetterWarning,
    WarningCode,
)
from deadletters.common.scheduled_runs import RUN_HEADER, SEND_TASK, Run, RunEvent, RunHeader, Step, read_header

STILL_QUEUED_WARNING = LetterWarning(
    WarningCode.IN_FLIGHT,
    "The worker did not remove this task from the broker, which may deliver it again, for example after a restart. "
    "Recovery could then run it twice.",
)
SIGNATURE_REFUSAL = (
    "{} Recover by position only if the arguments are already right, also for every other step of a workflow. "
    "Otherwise change the task, or edit the arguments: a new argument must be given as a keyword."
)
MOVED_REFUSAL = (
    "{} Recover by name if the sender had the old signature, or by position if it had the new one. "
    "You can also edit the arguments into keywords."
)
REVOKED_REFUSAL = (
    "The task was revoked before it started. Celery remembers that, by default for three hours or until all workers "
    "have stopped. Recover the letter after that."
)
BROKER_EXPIRY_NOTE = (
    "RabbitMQ drops the tasks that expire before a worker receives them. They get letters only if their queue has a "
    "dead-letter exchange whose messages are imported."
)


@contextmanager
def log_capture_errors() -> Iterator[None]:
    """Log and suppress any exception in the block, because an exception in the main process would stop the worker."""
    try:
        yield
    except Exception:
        log.exception("A task could not be captured.")


class RequestConsumer(Protocol):
    """The parts of the worker's consumer that its requests use."""

    capture: Capture
    deliveries: Deliveries
    pool: BasePool
    logged_reasons: dict[str, SourceReason | None]
    """Which logged errors count as failures, by task name. See `Options.get_logged_reason`."""

    def get_all_queues(self) -> list[Queue]: ...

    def find_queue_names(self, message: Message) -> list[str]: ...

    def report_lost_tasks(self) -> None: ...

    def refuse(self, task_name: str, recovery: Recovery, code: str, text: str, **fields: Any) -> None: ...


class ObservingPool(BasePool):  # type: ignore[misc]
    """A pool mixin that writes each captured task to the journal, and wraps the task to learn its outcome."""

    def apply_async(self, target: Callable[..., Any], args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        # Celery does not pass the request to the pool, but the callback is one of the request's bound methods.
        request = getattr(options.get("callback"), "__self__", None)
        if isinstance(request, CapturingRequest):
            try:
                request.add_to_journal()
            except Exception:  # A context manager such as `log_capture_errors` would slow down every task.
                log.exception("A task could not be written to the journal.")
            on_escape = partial(request.on_escape, options.get("timeout") or self.options.get("timeout"))
            target = ObservedTrace(target, request.create_attempt(), on_escape)
            options["callback"] = request.on_result
        return super().apply_async(target, args, kwargs, **options)


class CapturingRequest(Request):  # type: ignore[misc]
    """A Celery request that records the outcome of its message, such as a final failure, at most once.

    Whether the broker delivers a message again depends on several settings. Instead of predicting that, this class
    observes what Celery does with the message, in two steps:

    - `end` remembers the outcome.
    - `record` writes the outcome to the spool. A failure is written only when Celery has finished with the message,
      because until then Celery can still requeue the message.

    Attributes:
        consumers: The consumer of each Celery app in this process.
        running: The requests that have started and have no outcome yet.
        recovery: The recovery that the message is part of, or None for an ordinary task.
        run: The run of a beat entry whose outcome is that of this task, or None.
        run_header: The header that the task must pass on, because it is such a run or leads to one.
        key: The task's name, ID and recovery token, under which its crashes are counted.
        end_if_killed: None until Celery tries to terminate or cancel the task. It is then a callback, which sets the
            outcome once the task's process or greenlet has died.
        can_expire: Whether Celery may treat the task as expired. `revoked` turns this off for its first check.
        is_interrupted: The worker abandoned the task, because it shut down or lost its broker.
        delivery: The task's entry in the journal, or None until the task enters the pool.
        follows_delivery: The broker has delivered this task before, so it may have a letter already.
        follows_crash: A worker or a pool process is known to have crashed during such an earlier delivery.
        has_lost_process: The pool process that ran the task has exited.
        has_lost_connection: The connection that delivered the message was lost before the message was acknowledged.
        time_limits: The message's hard and soft time limit, in seconds.
        parameters: For a recovery, the task's current parameter names, to which the arguments have been fitted.
        refusal: The reason why this recovered task must not run, or "".
        refusal_fields: Extra fields for the record of that refusal, which let an operator choose between recovering by
            name and by position. See `bind_arguments`.
    """

    consumers: ClassVar[dict[Celery, RequestConsumer]] = {}
    running: ClassVar[set[CapturingRequest]] = set()
    outcome: Outcome | None = None
    run: Run | None = None
    run_header: RunHeader | None = None
    end_if_killed: Callable[[], None] | None = None
    can_expire = True
    is_interrupted = False
    is_recorded = False
    delivery: Delivery | None = None
    follows_delivery: bool
    follows_crash = False
    has_reached_soft_limit = False
    has_lost_process = False
    has_lost_connection = False
    is_requeued = False
    time_limits: list[float | None]
    parameters = ""
    refusal = ""
    refusal_fields: dict[str, Any] | None = None

    def __init__(self, message: Message, *args: Any, **kwargs: Any) -> None:
        # If the later steps of a recovered task's workflow have already run, `decode_call` removes them from the body.
        # The pool would be too late for that: after a time limit or a crash, the main process notifies the workflow.
        if skips_workflow(message):
            kwargs |= {"body": decode_call(message), "decoded": True}
        # A recovery has this header, with the parameter names that the task had when it failed.
        if PARAMETERS_HEADER in message.headers:
            kwargs |= self.bind_arguments(message, kwargs["task"], kwargs["headers"].get("id"))
        super().__init__(message, *args, **kwargs)
        self.consumer = self.consumers[self.app]
        self.recovery = Recovery.from_headers(message.headers, self.id)
        self.key: TaskKey = self.type, str(self.id), self.recovery.token if self.recovery else None
        # The broker flags a redelivery. The retry of a redelivered task is a new message, and has our header instead.
        self.follows_delivery = is_redelivered(message) or message.headers.get(REDELIVERED_HEADER) == self.id
        self.find_run()
        for name, value in message.headers.items():
            # Copy mutable headers. A task that runs in this process could otherwise change the message for its letter.
            if value and isinstance(value, dict | list) and self.request_dict.get(name) is value:
                self.request_dict[name] = deepcopy(value)
        # From here on, `pop` removes our own headers from the request that the task sees. `message.headers` keeps them.
        for name in WARNING_HEADERS.values():
            self.request_dict.pop(name, None)
        # Show a recovered task the exchange and routing key of its original message.
        if self.recovery and isinstance(routing := self.request_dict.pop(ROUTING_HEADER, None), dict):
            self.delivery_info.update(routing)
        if self.recovery:
            # If the task last failed by exceeding a time limit, give it more time. Do so only in the recovery's first
            # attempt, because a retry inherits the extended limits.
            last_reason = self.request_dict.pop(REASON_HEADER, None)
            if last_reason in TIME_LIMITS.values() and not self.get_retries():
                with log_capture_errors():
                    limits = extend_time_limits(self.task, self.time_limits, self.consumer.pool.options)
                    self.time_limits = self.request_dict["timelimit"] = limits
            self.request_dict.pop(PARAMETERS_HEADER, None)
            self.request_dict.pop(BY_NAME_HEADER, None)
            self.request_dict.pop(ERROR_HEADER, None)
            self.recovery = self.recovery._replace(parameters=self.parameters)

    def find_run(self) -> None:
        headers = self.message.headers
        header = read_header(headers, self.type, self.id)
        if header is None or self.consumer.capture.run_events is None:
            return
        # If the message has only the name of its row, the task and its letter must keep the time that was chosen now.
        self.request_dict[RUN_HEADER] = headers.setdefault(RUN_HEADER, header.encode())
        self.run = header.get_run(self.type, self.id)
        if self.run or header.is_replaced:
            self.run_header = header

    def add_step(self, step: Step, error: str = "") -> None:
        """Note a step of the task's scheduled run. The steps of `queues.send` are those of its message instead."""
        events = self.consumer.capture.run_events
        if self.run and events is not None and (self.run.task != SEND_TASK or step is Step.ENDED):
            events.add(RunEvent(self.run, step, datetime.now(UTC), error))

    def add_last_step(self, outcome: Outcome) -> None:
        """Note how an attempt of a scheduled run has ended. A failure that gets a letter is recorded with that."""
        if outcome.state == states.SUCCESS:
            self.add_step(Step.SUCCEEDED)
        elif outcome.state == states.RETRY:
            if not outcome.is_replaced:
                self.add_step(Step.RETRYING)
        elif not outcome.failure:
            self.add_step(Step.ENDED)

    def bind_arguments(self, message: Message, task: Task, task_id: str | None) -> dict[str, Any]:
        """Fit the arguments of a recovered task to the task's current signature.

        The signature may have changed since the task failed, for example from `(order, amount)` to `(amount, order)`.
        An operator must then choose between recovering by name and by position.

        Returns:
            Keyword arguments for Celery's `Request.__init__` that replace the message's body, or {} to keep the body.
            If the arguments do not fit, this method stores the reason in `self.refusal` and returns {}.
        """
        if not (stored := get_sent_parameters(message.headers, task_id)):
            return {}
        self.parameters = update_parameters(task, stored)
        try:
            args, kwargs, workflow = decode_call(message)
            if not (isinstance(args, list | tuple) and isinstance(kwargs, dict)):
                return {}  # Celery reports an invalid body.
            args, kwargs = bind_message(task, stored, args, kwargs, workflow, by_name=BY_NAME_HEADER in message.headers)
        except ArgumentsMoved as error:
            template = MOVED_REFUSAL if error.fits_by_name else SIGNATURE_REFUSAL
            self.refusal = template.format(error)
            self.refusal_fields = {"parameters": self.parameters, "fits_by_name": error.fits_by_name}
            return {}
        except Exception as error:  # Any exception here would stop the worker.
            is_expected = isinstance(error, SignatureChanged)
            reason = error if is_expected else f"The call could not be checked ({type(error).__name__})."
            self.refusal = SIGNATURE_REFUSAL.format(reason)
            return {}
        # Keep the original body if the parameter names have not changed.
        return {} if self.parameters == stored else {"body": (args, kwargs, workflow), "decoded": True}

    def get_retries(self) -> int:
        retries = self.request_dict.get("retries")
        return retries if isinstance(retries, int) else 0

    def get_slot(self) -> journal.Slot | None:
        return self.delivery.slot if self.delivery else None

    def create_attempt(self) -> Attempt:
        warnings = set(get_earlier_warnings(self.message.headers, self.id))
        # After a crash, warn that an earlier attempt may have done the work. `follows_delivery` would not be enough,
        # because a restart also redelivers tasks that never started.
        if self.follows_crash:
            warnings.add(INTERRUPTED_WARNING)
        excluded_errors = self.consumer.capture.get_excluded_errors(self.recovery)
        reprs = {name: self.request_dict.get(name) for name in REPR_HEADERS.values()}
        encoded_body = (self.body, self.content_type, self.content_encoding) if self.content_type else None
        if encoded_body is None:  # As after `bind_arguments`, the task gets the only copy of its arguments.
            with log_capture_errors():
                reprs = find_hiding_reprs(reprs, self.args, self.kwargs)
        return Attempt(
            self.type,
            str(self.id),
            self.recovery,
            self.get_retries(),
            self.consumer.logged_reasons.get(self.type),
            excluded_errors,
            slot=self.get_slot(),
            retry_warnings=warnings,
            follows_delivery=self.follows_delivery,
            is_periodic=is_sent_by_beat(self.message.headers, self.message.properties, self.id),
            run_header=self.run_header,
            reprs=reprs,
            encoded_body=encoded_body,
            diagnostics=self.consumer.capture.options.diagnostics,
        )

    def describe(self) -> dict[str, Any]:
        """Return the task's journal entry: the facts from which a letter is built if the worker crashes."""
        message = self.message
        return {
            "task": self.key,
            "message": (
                message.body,
                message.content_type,
                message.content_encoding,
                message.headers,
                message.properties,
                message.delivery_info,
            ),
            "queues": self.consumer.find_queue_names(message),
            "retries": self.get_retries(),
            "time_limits": find_sender_limits(self.task, self.time_limits, SourceReason.WORKER_DIED),
            "warnings": [warning.text for warning in find_workflow_warnings(message, has_returned=self.has_returned)],
            # If a workflow has replaced the recovered task, only its last step has the task's ID and sends a receipt.
            "needs_receipt": bool(self.recovery and self.recovery.task_id == self.id),
            "follows_delivery": self.follows_delivery,
        }

    def add_to_journal(self) -> None:
        # Also store the delivery on the message, where the consumer finds it to note an acknowledgement.
        self.delivery = self.message.deadletters_delivery = self.consumer.deliveries.add(self, self.describe())

    def revoked(self) -> bool:
        """Return True if the task must not run. Celery calls this before it passes a task to the pool.

        Celery stops revoked and expired tasks. This override stops two more kinds:

        - A recovered task whose arguments do not fit its current signature.
        - A redelivered task that has already crashed as often as the option `max_worker_deaths` allows.
        """
        if self.refusal and self.recovery:
            if not self.acknowledged:
                fields = self.refusal_fields or {}
                self.consumer.refuse(self.type, self.recovery, SIGNATURE_CHANGED, self.refusal, **fields)
                state.task_ready(self)
                self.acknowledge()
            return True
        # Celery reports a task that is both revoked and expired as expired, which would give it a letter. So first
        # check for revocation alone.
        self.can_expire = False
        if self.expires and super().revoked():
            return True
        self.can_expire = True
        return bool(super().revoked()) or (may_be_redelivered(self.message) and self.apply_crash_cap())

    def maybe_expire(self) -> bool:
        return self.can_expire and bool(super().maybe_expire())

    def apply_crash_cap(self) -> bool:
        """Dead-letter this redelivered task if it has crashed `max_worker_deaths` times, and return True if so.

        A dead-lettered task is stored in the spool and removed from the broker. This method also sets `follows_crash`,
        which says whether the task has crashed at all.
        """
        deliveries = self.consumer.deliveries
        cap = self.consumer.capture.options.max_worker_deaths
        with log_capture_errors():
            # RabbitMQ redelivers at once, so the crashed worker's journal on this host may not have been read yet.
            self.consumer.report_lost_tasks()
            crashes = deliveries.crashes.read(self.key)
            self.follows_crash = bool(crashes)
            self.follows_delivery |= self.follows_crash
            has_reached_cap = cap and len(crashes) >= cap
            if has_reached_cap and deliveries.store_crash_loop(self.describe(), crashes, self.message.payload):
                self.is_recorded = True
                self.count(Outcome(states.FAILURE))
                self.acknowledge()
                try:
                    raise TaskError(CRASH_LOOP.message)
                except TaskError:
                    # Tell Celery about the failure, or callers, chords and error callbacks would wait forever.
                    super().on_failure(ExceptionInfo())
        return self.is_recorded

    def on_accepted(self, *args: Any, **kwargs: Any) -> None:
        if self.outcome is None:
            self.running.add(self)
        if self.run:
            self.add_step(Step.STARTED)
        super().on_accepted(*args, **kwargs)

    def on_result(self, result: Any) -> Any:
        """Take the `Outcome` out of the result that the pool returns, and pass Celery's own result to `on_success`."""
        if isinstance(result, TraceResult):
            result, outcome = result
            self.end(outcome)
        elif isinstance(result, tuple) and not result[0]:  # Celery's result is (failed, return value, runtime).
            self.end(Outcome(states.SUCCESS))
        return self.on_success(result)

    def on_escape(self, time_limit: float | None, error: BaseException, outcome: Outcome) -> None:
        """Set the outcome after an exception has escaped from Celery's trace function inside the main process.

        Pools that run tasks in the main process never report such an exception. They discard it or stop the worker.

        Args:
            time_limit: The task's hard time limit in seconds, if it has one.
            error: The exception.
            outcome: The outcome that `ObservedTrace` has derived from the attempt.
        """
        if time_limit and type(error).__module__ == "gevent.timeout":
            # The gevent pool will call `on_timeout` next, because it takes every `gevent.Timeout` for the hard time
            # limit. If the length differs, the timeout is the task's own. End the task first, to keep its real error.
            if getattr(error, "seconds", None) != time_limit:
                self.end(outcome)
        elif self.end_if_killed and type(error).__name__ == "GreenletExit":
            # Celery has killed the greenlet to terminate or cancel the task.
            self.end_if_killed()
        else:
            # The pool will not report this error, so record it now.
            self.end(outcome)
            self.record(is_queued=not self.acknowledged)

    def terminate(self, *args: Any, **kwargs: Any) -> Any:
        self.end_if_killed = partial(self.end, Outcome(states.REVOKED))
        return super().terminate(*args, **kwargs)

    def cancel(self, *args: Any, **kwargs: Any) -> Any:
        self.end_if_killed = self.interrupt  # Do not end it yet, because the task's result may still arrive.
        return super().cancel(*args, **kwargs)

    def on_failure(self, exc_info: ExceptionInfo, *args: Any, **kwargs: Any) -> Any:
        error = exc_info.exception
        if isinstance(error, ExceptionWithTraceback):
            error = error.exc
        # Prefer an outcome from the process that ran the task, which knows more than the pool's exception.
        outcome = take_outcome(error) or self.outcome
        # These errors mean that the task's process has ended. That is a crash, unless Celery itself tried to kill it.
        if self.end_if_killed and isinstance(error, Terminated | SystemExit | WorkerLostError):
            self.end_if_killed()
        else:
            self.has_lost_process = isinstance(error, SystemExit | WorkerLostError)
        with self.handling_failure(outcome or describe_pool_error(error, exc_info.traceback)):
            return super().on_failure(exc_info, *args, **kwargs)

    def on_timeout(self, soft: bool, timeout: float) -> Any:
        if soft:
            self.has_reached_soft_limit = True  # The task may catch the exception, and fail with any other.
            journal.mark(self.get_slot(), journal.SOFT_LIMIT)
            return super().on_timeout(soft, timeout)
        with self.handling_failure(describe_pool_error(TimeLimitExceeded(timeout))):
            return super().on_timeout(soft, timeout)

    @contextmanager
    def handling_failure(self, outcome: Outcome) -> Iterator[None]:
        """Wrap Celery's handling of a failure, and record `outcome` afterwards, even if the result backend raises.

        If Celery retries or requeues the task inside the block, the outcome becomes RETRY instead.
        """
        # This attempt runs no task. It notices if Celery publishes a retry from the main process, and adds our headers.
        attempt = self.create_attempt()
        if UNKNOWN_OUTCOME_WARNING in outcome.warnings:  # The task may have done its work, so pass a warning on.
            attempt.retry_warnings.add(INTERRUPTED_WARNING)
        try:
            with attempt.observe():
                yield
        finally:
            if attempt.is_retried:
                error = outcome.failure.message if outcome.failure else ""
                outcome = Outcome(states.RETRY, retry_at=attempt.retry_at, retry_error=error)
            self.end(outcome)
            self.record(is_queued=not self.acknowledged)

    def acknowledge(self) -> None:
        self.record()  # Record first, so that the message is always in the broker or in the spool.
        super().acknowledge()

    def reject(self, requeue: bool = False) -> None:
        if self.time_start is None:  # The task has not started, for example because its ETA is out of range.
            self.end(describe_pool_error(sys.exception() or Reject("The worker rejected the task before it started.")))
        if requeue and not self.acknowledged:
            self.outcome = Outcome(states.RETRY)
            self.is_requeued = True
            # Count the crash. Celery could otherwise requeue the task forever, and the task would never get a letter.
            if self.has_lost_process and self.delivery:
                with log_capture_errors():
                    self.consumer.deliveries.count_lost_process(self.delivery, self.message.payload)
        is_queued = not self.acknowledged and keeps_rejected(self.message, requeue=requeue)
        self.record(is_queued=is_queued, is_rejected=True)
        super().reject(requeue=requeue)

    def send_event(self, type: str, **fields: Any) -> None:  # noqa: A002 - Celery's name
        """Send a Celery event, and set the outcome if the event reports a retry, a revocation or an expiry."""
        if type == "task-retried":
            self.end(Outcome(states.RETRY))
        elif type == "task-revoked" and fields.get("expired") and (outcome := self.describe_expiry()):
            self.end(outcome)
            # Celery remembers an expired ID as revoked for three hours, and would discard a recovery with that ID.
            state.revoked.discard(self.id)
        elif type == "task-revoked" and (self.end_if_killed or not fields.get("terminated")):
            # The "terminated" flag can be wrong. Suppose that Celery terminates one task, and its pool process
            # survives. If that process later dies during another task, Celery reports that task as terminated too.
            # `end_if_killed` shows whether Celery really tried to terminate this task.
            self.end(Outcome(states.REVOKED))
        super().send_event(type, **fields)

    def describe_expiry(self) -> Outcome | None:
        """Return the failure of a task that expired before it started.

        Return None for the first attempt of a periodic task, which needs no letter because its next run replaces it.
        """
        if self.request_dict.get("retries"):
            failure = Failure(message="The task failed, and its retry expired.")
            return Outcome(states.FAILURE, failure, SourceReason.RETRY_EXPIRED)
        if is_sent_by_beat(self.message.headers, self.message.properties, self.id):
            return None
        has_ttl = self.message.properties.get("expiration") and describe_broker(self.app).startswith("amqp")
        detail = {"other tasks": BROKER_EXPIRY_NOTE} if has_ttl else {}
        failure = Failure(message="The task expired before a worker started it.", detail=detail)
        return Outcome(states.FAILURE, failure, SourceReason.EXPIRED)

    def interrupt(self) -> None:
        """End a task that the worker abandons because it is shutting down or has lost its broker.

        The task gets a letter only if the broker will not deliver it again. That is the case once Celery has
        acknowledged the message, which the gevent pool does even for a cancelled task.
        """
        if self.outcome is None:
            self.is_interrupted = True
        failure = Failure(message="The worker cancelled the task, because it shut down or lost its broker.")
        self.end(Outcome(states.FAILURE, failure, SourceReason.TASK_INTERRUPTED, (UNKNOWN_OUTCOME_WARNING,)))

    def end(self, outcome: Outcome) -> None:
        """Set the task's outcome and write it to the spool. If the task already has an outcome, that one is kept.

        The failure of an unacknowledged message is not written yet, because Celery can still requeue the message.
        """
        self.outcome = self.outcome or outcome
        self.running.discard(self)
        if self.acknowledged or self.outcome.state != states.FAILURE:
            self.record()

    def record(self, *, is_queued: bool = False, is_rejected: bool = False) -> None:
        """Write the outcome to the spool, and remove the task from the journal.

        This does nothing if there is no outcome yet, or if it has been recorded already.

        Args:
            is_queued: The broker still has the message, and may deliver it again.
            is_rejected: Celery is rejecting the message.
        """
        outcome, capture = self.outcome, self.consumer.capture
        if outcome is None or self.is_recorded:
            return
        # An AMQP broker requeues the messages of a lost connection. Others may still accept an acknowledgement.
        is_back_in_queue = self.has_lost_connection and describe_broker(self.app).startswith("amqp")
        # An interrupted task needs no letter if the broker will deliver it again.
        if self.is_interrupted and (is_queued or is_back_in_queue):
            self.add_step(Step.RETRYING)
            self.end_delivery(states.RETRY)
            return
        self.is_recorded = True
        with log_capture_errors():
            self.count(outcome)
            self.report_retry(outcome)
            # An error that the option `exclude` lists gets no letter.
            if outcome.failure and capture.get_excluded_errors(self.recovery).intersection(outcome.error_classes):
                self.add_step(Step.FAILED, outcome.error_classes[0])
                outcome = self.outcome = Outcome(states.IGNORED)
            outcome = self.report_dropped_recovery(outcome)
            if outcome.failure:
                self.spool_failure(outcome.failure, outcome, is_queued=is_queued, is_rejected=is_rejected)
            elif outcome.state == states.SUCCESS:
                self.spool_success(outcome)
            if self.run:
                self.add_last_step(outcome)
        self.end_delivery(outcome.state)

    def report_dropped_recovery(self, outcome: Outcome) -> Outcome:
        """Turn the outcome of an ignored or revoked recovery into a failure. Return any other outcome unchanged.

        Such a task sends no receipt, so its letter would otherwise keep waiting.

        A task that was revoked before it started gets a refusal instead of a failure, if the dashboard supports that.
        """
        if not self.recovery:
            return outcome
        if outcome.state == states.IGNORED:
            message, reason = "The recovered task raised Ignore.", SourceReason.TASK_IGNORED
        elif outcome.state == states.REVOKED:
            is_discarded = self.delivery is None and self.time_start is None  # The task never entered the pool.
            # A dashboard that sends this header supports refusals.
            if is_discarded and REASON_HEADER in self.message.headers:
                self.consumer.refuse(self.type, self.recovery, "revoked", REVOKED_REFUSAL)
                return outcome
            message, reason = "The recovered task was revoked.", SourceReason.TASK_REVOKED
        else:
            return outcome
        return Outcome(states.FAILURE, Failure(message=message), reason, (UNKNOWN_OUTCOME_WARNING,))

    def spool_failure(self, failure: Failure, outcome: Outcome, *, is_queued: bool, is_rejected: bool) -> None:
        warnings = [*outcome.warnings, *self.find_warnings(is_queued=is_queued)]
        self.consumer.capture.add_failure(
            self.message,
            self.mark_if_expected(failure, outcome),
            reason=outcome.reason,
            task_name=self.type,
            task_id=str(self.id),
            app=self.app,
            queues=self.consumer.get_all_queues(),
            payload=self.message.payload,
            # If the task returned, Celery has started the workflow's later steps, and a recovery must skip them.
            is_workflow_sent=self.has_returned and has_later_steps(self.message),
            time_limits=find_sender_limits(self.task, self.time_limits, outcome.reason),
            worker=self.hostname,
            attempts=0 if outcome.reason is SourceReason.EXPIRED else self.get_retries() + 1,
            warnings=warnings,
            is_acknowledged=self.acknowledged,
            is_rejected=is_rejected and not self.acknowledged,
        )

    def spool_success(self, outcome: Outcome) -> None:
        """Write the success of a recovered or redelivered task to the spool, because such a task may have a letter."""
        capture = self.consumer.capture
        if self.recovery and self.recovery.task_id == self.id:
            capture.add_receipt(task_name=self.type, token=self.recovery.token, logged_warning=outcome.logged_warning)
        if self.follows_delivery:
            has_logged_problem = outcome.has_logged_problem(self.recovery)
            capture.spool.add(describe_success(self.describe(), has_logged_problem=has_logged_problem))

    def report_retry(self, outcome: Outcome) -> None:
        """Tell the dashboard when a recovered task's retry is due, so that the recovery does not time out meanwhile."""
        if self.recovery and outcome.retry_at:
            self.consumer.capture.add_retry(
                task_name=self.type, token=self.recovery.token, due_at=outcome.retry_at, error=outcome.retry_error
            )

    def count(self, outcome: Outcome) -> None:
        """Add the outcome to the counts for each task name, which the worker's heartbeats report."""
        counter = self.consumer.capture.counter
        # A task that returned after logging an error counts as "logged_error". If the error gave it an ordinary letter,
        # which `CAUGHT_WARNING` shows, it counts as "failed" instead.
        if outcome.has_logged_error and CAUGHT_WARNING not in outcome.warnings:
            counter.add(self.type, "logged_error")
        elif outcome.state == states.SUCCESS:
            counter.add(self.type, "succeeded")
        elif outcome.state == states.FAILURE:
            counter.add(self.type, "failed")

    def mark_if_expected(self, failure: Failure, outcome: Outcome) -> Failure:
        """Return `failure`, marked as expected if the task lists the exception in Celery's `throws`.

        The mark is `EXPECTED_KEY` in the failure's detail. A letter warning would be unsuitable, because it would stop
        policies from recovering the letter automatically after an outage.
        """
        # `throws` applies only to errors from the task's own code. An error that the task caught is always its own.
        # For any other error, these warning codes show that it came from elsewhere:
        # - `DONE_BEFORE`: the error came after the task's code had succeeded.
        # - `MAY_HAVE_RUN`: the task crashed, or was killed at its hard time limit.
        codes = {warning.code for warning in outcome.warnings}
        is_caught = outcome.has_returned or CAUGHT_WARNING in outcome.warnings
        is_own_error = is_caught or codes.isdisjoint([WarningCode.DONE_BEFORE, WarningCode.MAY_HAVE_RUN])
        if is_own_error and name_classes(self.task.throws).intersection(outcome.error_classes):
            # The key comes first, because the end of a long detail is truncated.
            return replace(failure, detail={EXPECTED_KEY: True, **failure.detail})
        return failure

    @property
    def has_returned(self) -> bool:
        """Whether the task failed only by logging or reporting an error, so that Celery treated it as a success."""
        return bool(self.outcome and self.outcome.has_returned)

    def end_delivery(self, state: str) -> None:
        """Remove the task from the journal, and reset its count of crashes.

        A requeued or interrupted task keeps its count, because the task has not finished.
        """
        if self.delivery:
            has_logged_problem = bool(self.outcome and self.outcome.has_logged_problem(self.recovery))
            self.consumer.deliveries.end(self.delivery, state, has_logged_problem=has_logged_problem)
        if self.follows_delivery and not (self.is_requeued or self.is_interrupted):
            self.consumer.deliveries.crashes.reset(self.key)

    def find_warnings(self, *, is_queued: bool) -> Iterator[LetterWarning]:
        """Yield the letter's warnings that only the main process can know, such as that the broker kept the message."""
        # `UNKNOWN_OUTCOME_WARNING` already says that the task may have done its work, so do not repeat that.
        if self.has_reached_soft_limit and not (self.outcome and UNKNOWN_OUTCOME_WARNING in self.outcome.warnings):
            yield TIME_LIMIT_WARNING
        # The task has sent another task with its own name. The journal shows this even if the task was killed.
        if journal.has_mark(self.get_slot(), journal.SENT_ITSELF):
            yield RESENT_WARNING
        yield from find_workflow_warnings(self.message, has_returned=self.has_returned)
        # Warn about a redelivery only for a task with `acks_late` or an ETA. Any other task is acknowledged before it
        # starts, and waits in the worker only briefly, so its earlier delivery is unlikely to have run.
        if is_redelivered(self.message) and (self.task.acks_late or self.eta):
            yield REDELIVERED_WARNING
        if is_queued or self.has_lost_connection:
            yield STILL_QUEUED_WARNING


def keeps_rejected(message: Message, *, requeue: bool = False) -> bool:
    """Return True if SQS may keep a message that the worker rejects, and deliver it after the visibility timeout.

    SQS has no rejection. kombu deletes the message instead, unless a backoff policy or the queue's redrive policy needs
    it, or that policy cannot be read. See `Channel.basic_reject` in `kombu.transport.SQS`.
    """
    info, channel = message.delivery_info, message.channel
    if "sqs_message" not in info:
        return False
    if requeue:
        return True
    try:
        if channel.qos.is_backoff_task(message.delivery_tag):
            return True
        queue = channel.canonical_queue_name(info["routing_key"]) if "routing_key" in info else None
        reply = channel.sqs(queue).get_queue_attributes(QueueUrl=info["sqs_queue"], AttributeNames=["RedrivePolicy"])
    except Exception:  # The client does not depend on botocore, so its errors cannot be named here.
        return True
    return "RedrivePolicy" in reply.get("Attributes", {})
