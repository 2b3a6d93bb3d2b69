"""Add headers to the tasks that Celery beat sends, which mark them as periodic and name their schedule entry.

The dashboard treats periodic tasks differently, because one successful run makes up for the earlier failures.
"""

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from celery import signals
from celery.beat import ScheduleEntry, SchedulingError, Service

from deadletters.client.logs import log
from deadletters.client.messaging.messages import PERIODIC_HEADER
from deadletters.common.failures.tracebacks import format_summary
from deadletters.common.scheduled_runs import (
    ROWS_APP,
    RUN_HEADER,
    Run,
    RunEvent,
    RunHeader,
    Step,
    clean_name,
    get_app_name,
)

_OBSERVER = "deadletters_observer"
"""The name of the attribute in which `observe` stores its callback on a beat service."""


@dataclass
class _Send:
    """An entry whose task beat is sending. `queue` is set once Celery has routed the task, if the route names one."""

    entry: ScheduleEntry
    run: Run
    queue: str = ""


_current: ContextVar[_Send | None] = ContextVar("send", default=None)


def observe(service: Service, callback: Callable[[RunEvent], None]) -> None:
    """Call `callback` in beat's own thread after each send, or failed send. It must not block."""
    setattr(service, _OBSERVER, callback)


def install(service: Service) -> None:
    """Make a beat service add `PERIODIC_HEADER` and `RUN_HEADER` to the tasks that it sends.

    A receiver of `before_task_publish` adds the headers. Other code in the same process can send tasks too, so this
    also wraps the scheduler's `apply_async`, to tell the receiver which task comes from the schedule.
    """
    apply_async = service.scheduler.apply_async

    def apply_entry(entry: ScheduleEntry, *args: Any, **kwargs: Any) -> Any:
        app = ROWS_APP if hasattr(entry, "model") else get_app_name(service.app)
        send = _Send(entry, Run(app, clean_name(entry.name), clean_name(entry.task), datetime.now(UTC)))
        previous = _current.set(send)
        try:
            result = apply_async(entry, *args, **kwargs)
        except SchedulingError as error:  # Any other error comes after the send, from saving the schedule.
            _notify(service, send, Step.NOT_SENT, error.__context__ or error)
            raise
        finally:
            _current.reset(previous)
        _notify(service, send, Step.SENT)
        return result

    service.scheduler.apply_async = apply_entry
    signals.before_task_publish.connect(_mark_task)


def _notify(service: Service, send: _Send, step: Step, error: BaseException | None = None) -> None:
    try:
        if callback := getattr(service, _OBSERVER, None):
            callback(RunEvent(send.run, step, send.run.sent_at, format_summary(error) if error else "", send.queue))
    except Exception:  # Beat would take it for a failed send.
        log.exception("The send of a scheduled task could not be recorded.")


def _mark_task(sender: str, headers: dict[str, Any], body: Any, declare: Any = None, **_: Any) -> None:
    if (send := _current.get()) and sender == send.entry.task:
        fields = body if isinstance(body, dict) else headers  # Celery's message protocol 1 has the ID in the body.
        task_id = fields.get("id")
        # A one-off entry of django-celery-beat has no next run, so "" marks its task as not periodic.
        is_one_off = getattr(getattr(send.entry, "model", None), "one_off", False)
        # The value is the task's ID, so that another task which inherits the header does not count as periodic.
        headers[PERIODIC_HEADER] = "" if is_one_off else task_id
        headers[RUN_HEADER] = RunHeader(send.run, str(task_id)).encode()
        options = send.entry.options
        if declare and not (options.get("exchange") or options.get("routing_key")):
            send.queue = str(getattr(declare[0], "name", ""))
