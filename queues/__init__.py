"""Message queues in PostgreSQL: an inbox, an outbox and an event store with projections.

The names that need models are imported lazily, because Django imports this package before models can be loaded.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from deadletters.common.failures.failure import Failure, Subject, attribute, attributed, attribution, detail
from queues.core.encoding import PayloadEncoder
from queues.core.exceptions import InvalidMessage, VersionConflict
from queues.core.hooks import DeadLetter
from queues.core.messages import Message, NewMessage
from queues.core.outcomes import Delay, Terminal
from queues.core.registry import handles, on_dead_letter, projects, rename_type

if TYPE_CHECKING:
    from queues.inbox import Receipt, asend, cancel, send, send_many
    from queues.outbox import apublish, publish
    from queues.perspectives import Appended, EventStream, append_event, read_stream

_MODULE_BY_NAME = {
    "Appended": "queues.perspectives",
    "EventStream": "queues.perspectives",
    "Receipt": "queues.inbox",
    "append_event": "queues.perspectives",
    "apublish": "queues.outbox",
    "asend": "queues.inbox",
    "cancel": "queues.inbox",
    "publish": "queues.outbox",
    "read_stream": "queues.perspectives",
    "send": "queues.inbox",
    "send_many": "queues.inbox",
}

__all__ = [
    "Appended",
    "DeadLetter",
    "Delay",
    "EventStream",
    "Failure",
    "InvalidMessage",
    "Message",
    "NewMessage",
    "PayloadEncoder",
    "Receipt",
    "Subject",
    "Terminal",
    "VersionConflict",
    "append_event",
    "apublish",
    "asend",
    "attribute",
    "attributed",
    "attribution",
    "cancel",
    "detail",
    "handles",
    "on_dead_letter",
    "projects",
    "publish",
    "read_stream",
    "rename_type",
    "send",
    "send_many",
]


if not TYPE_CHECKING:  # Otherwise a type checker would accept any name.

    def __getattr__(name: str) -> Any:
        if name not in _MODULE_BY_NAME:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULE_BY_NAME[name]), name)
