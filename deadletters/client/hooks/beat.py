"""Add a header to the tasks that Celery beat sends, so that they can be recognised as periodic.

The dashboard treats periodic tasks differently, because one successful run makes up for the earlier failures.
"""

from contextvars import ContextVar
from typing import Any

from celery import signals
from celery.beat import ScheduleEntry, Service

from deadletters.client.messaging.messages import PERIODIC_HEADER

_due_entry: ContextVar[ScheduleEntry | None] = ContextVar("due_entry", default=None)
"""The schedule entry whose task beat is sending at this moment, or None."""


def install(service: Service) -> None:
    """Make a beat service add `PERIODIC_HEADER` to the tasks that it sends.

    A receiver of `before_task_publish` adds the header. Other code in the same process can send tasks too, so this also
    wraps the scheduler's `apply_async`, to tell the receiver which task comes from the schedule.
    """
    apply_async = service.scheduler.apply_async

    def apply_entry(entry: ScheduleEntry, *args: Any, **kwargs: Any) -> Any:
        previous = _due_entry.set(entry)
        try:
            return apply_async(entry, *args, **kwargs)
        finally:
            _due_entry.reset(previous)

    service.scheduler.apply_async = apply_entry
    signals.before_task_publish.connect(_mark_task)


def _mark_task(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    if (entry := _due_entry.get()) and sender == entry.task:
        fields = body if isinstance(body, dict) else headers  # Celery's message protocol 1 has the ID in the body.
        task_id = fields.get("id")
        # A one-off entry of django-celery-beat has no next run, so "" marks its task as not periodic.
        is_one_off = getattr(getattr(entry, "model", None), "one_off", False)
        # The value is the task's ID, so that another task which inherits the header does not count as periodic.
        headers[PERIODIC_HEADER] = "" if is_one_off else task_id
