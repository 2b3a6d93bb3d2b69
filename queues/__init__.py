"""Queues in PostgreSQL, drained by Celery workers.

The public names load on first use, so that `from queues import send` works before Django's apps are ready.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from queues.core.exceptions import InvalidMessage, VersionConflict
    from queues.core.failures.failure import Failure, Subject, attribute, attributed, attribution, detail
    from queues.core.hooks import DeadLetter
    from queues.core.messages import Message, NewMessage
    from queues.core.outcomes import Delay, Terminal
    from queues.core.registry import handles, on_dead_letter, projects
    from queues.inbox import Receipt, send, send_many
    from queues.outbox import publish
    from queues.perspectives import Appended, append_event

_MODULES = {
    "Appended": "queues.perspectives",
    "DeadLetter": "queues.core.hooks",
    "Delay": "queues.core.outcomes",
    "Failure": "queues.core.failures.failure",
    "InvalidMessage": "queues.core.exceptions",
    "Message": "queues.core.messages",
    "NewMessage": "queues.core.messages",
    "Receipt": "queues.inbox",
    "Subject": "queues.core.failures.failure",
    "Terminal": "queues.core.outcomes",
    "VersionConflict": "queues.core.exceptions",
    "append_event": "queues.perspectives",
    "attribute": "queues.core.failures.failure",
    "attributed": "queues.core.failures.failure",
    "attribution": "queues.core.failures.failure",
    "detail": "queues.core.failures.failure",
    "handles": "queues.core.registry",
    "on_dead_letter": "queues.core.registry",
    "projects": "queues.core.registry",
    "publish": "queues.outbox",
    "send": "queues.inbox",
    "send_many": "queues.inbox",
}

__all__ = [
    "Appended",
    "DeadLetter",
    "Delay",
    "Failure",
    "InvalidMessage",
    "Message",
    "NewMessage",
    "Receipt",
    "Subject",
    "Terminal",
    "VersionConflict",
    "append_event",
    "attribute",
    "attributed",
    "attribution",
    "detail",
    "handles",
    "on_dead_letter",
    "projects",
    "publish",
    "send",
    "send_many",
]


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name]), name)
