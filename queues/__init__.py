"""Message queues in PostgreSQL: an inbox, an outbox and an event store with projections.

Projects import the public API from this package, and the test helpers from `queues.testing`:

- `send` stores a message in the *inbox*. A worker passes it to the function that is registered with `handles`.
- `publish` stores a message in the *outbox*. A worker forwards it to a broker, for another service.
- `append_event` stores an event. A worker passes it to the functions that are registered with `projects`.

To follow a message through the code, read `inbox`, then `core.registry`, then the package `drainer`.

Terms:

- A *perspective* is a read model that is built from events. Its *projection* is the function that applies them.
- A *source* is one of the three tables of waiting messages: the inbox, the outbox or the perspectives' events.
- A *stream* is a sequence of messages that run in order, one at a time, such as the messages about one order.
- A *drainer* is the loop in a Celery worker that claims due messages and runs their handlers.
- A *lease* is a drainer's claim on messages. It expires unless the drainer renews it.
- A *wake-up* is a Celery task that tells a worker to look for due messages. The messages stay in the database.
- A *dead letter*, or *letter*, is a message that is no longer retried. A *recovery* queues that message again.
- A *hook* is a function, registered with `on_dead_letter`, that is called when a message becomes a dead letter.
- A *build* is a deployed version of the project. Settings and columns call it `generation`.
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

# These names are imported on first use. Their modules import models, which Django cannot load yet when it imports this
# package as an installed app.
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


if not TYPE_CHECKING:  # A type checker that saw `__getattr__` would accept any name, even a misspelt one.

    def __getattr__(name: str) -> Any:
        if name not in _MODULE_BY_NAME:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULE_BY_NAME[name]), name)
