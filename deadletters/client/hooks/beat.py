"""Mark the tasks that Celery beat sends, because one success of a periodic task makes up for its earlier failures."""

from contextvars import ContextVar
from typing import Any

from celery import signals
from celery.beat import ScheduleEntry, Service

from deadletters.client.messaging.messages import PERIODIC_HEADER

_due_task: ContextVar[str | None] = ContextVar("due_task", default=None)


def install(service: Service) -> None:
    """Observe the scheduler itself, because other code can send tasks from the same process or thread."""
    apply_async = service.scheduler.apply_async

    def apply_entry(entry: ScheduleEntry, *args: Any, **kwargs: Any) -> Any:
        previous = _due_task.set(entry.task)
        try:
            return apply_async(entry, *args, **kwargs)
        finally:
            _due_task.reset(previous)

    service.scheduler.apply_async = apply_entry
    signals.before_task_publish.connect(_mark_task)


def _mark_task(sender: str, headers: dict[str, Any], body: Any, **_: Any) -> None:
    if sender == _due_task.get():
        headers[PERIODIC_HEADER] = (body if isinstance(body, dict) else headers).get("id")  # Protocol 1 or 2.
