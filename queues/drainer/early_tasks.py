"""Warn about a Celery task that a handler starts inside its transaction.

Such a task can run before the handler's writes are committed, or although they are rolled back. If the task then
returns quietly because its row is missing, nothing else reveals the mistake.
"""

from contextvars import ContextVar
from typing import Any

from celery.signals import before_task_publish

from queues.core.sources import OUTBOX
from queues.drainer.delivery import running_delivery
from queues.drainer.session import Session
from queues.logs import get_logger

log = get_logger(__name__)

MAX_WARNINGS = 1_000
"""The most warnings of one process. A handler can build any number of task names for `send_task`."""

running_session: ContextVar[Session] = ContextVar("running_session")
"""The session of `running_delivery`. On the event loop of an async handler, Django's `connection` is another one."""
_warned: dict[tuple[str, str, str], object] = {}


@before_task_publish.connect  # type: ignore[untyped-decorator]
def warn_if_uncommitted(sender: str, **_: Any) -> None:
    """Log a warning the first time that a handler publishes the task named `sender` inside a transaction."""
    delivery = running_delivery.get()
    # An asyncio task can outlive its handler, whose deadline has then been cleared.
    if delivery is None or delivery.handler is None or delivery.deadline is None:
        return
    if delivery.lease.queue.source == OUTBOX:  # A transport or a connector is running, not the project's handler.
        return
    handler, session = delivery.handler, running_session.get()
    is_test_transaction = session.is_nested and not handler.atomic
    if not session.connection.in_atomic_block or is_test_transaction or len(_warned) >= MAX_WARNINGS:
        return
    marker = object()
    if _warned.setdefault((handler.type, handler.name, sender), marker) is marker:  # Only one thread can win.
        log.warning(
            "task_started_before_commit",
            handler=handler.name,
            message_type=handler.type,
            task=sender,
            hint="The task may not see the handler's writes. Start it from transaction.on_commit(), or outside a"
            " transaction in a handler with atomic=False.",
        )
