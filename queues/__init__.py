"""Message queues in PostgreSQL: an inbox, an outbox and an event store with projections.

Projects import the public API from this package, and the test helpers from `queues.testing`:

- `send` stores a message in the *inbox*. A worker passes it to the function that is registered with `handles`.
- `publish` stores a message in the *outbox*. A worker forwards it to a broker, for another service.
- `append_event` stores an event. A worker passes it to the functions that are registered with `projects`.

To follow a message through the code, read `inbox`, then `core.decorators`, then the package `drainer`.

Terms:

- A *perspective* is a read model that is built from events. Its *projection* is the function that applies them.
- A *source*, or *work table*, is one of the three tables of waiting messages: `wh_inbox`, `wh_outbox` or
  `wh_perspective_events`. The dashboard uses *source* in a wider sense.
- A *queue* is the inbox, the outbox or the events of one perspective.
- A *lane* is the part of a queue that has one message type (inbox), destination (outbox) or perspective.
- A message's *position* is a number that identifies its row, and gives its place in the order of its table.
- A *stream* is a sequence of messages that run in order, one at a time, such as the messages about one order. A message
  without a stream is *unordered*.
- A *drainer* is the loop in a Celery worker that claims due messages and runs their handlers. A *drain* is one run of
  that loop on one source.
- A *claim* is a batch of one lane's messages that a drainer has taken. The drainer has a *lease* on them, which expires
  unless it is renewed.
- A *dead letter*, or *letter*, is a message that is no longer retried. A *recovery* queues that message again.
- A letter can *block* its stream, so that the later messages wait until the letter is recovered or given up.
- A message's *cycle*, or *delivery cycle*, is 1 at first, and increases with each recovery.
- A *hook* is a function, registered with `on_dead_letter`, that is called when a message becomes a dead letter.
- A *build* is a deployed version of a service. Settings and columns call it `generation`.
- A *host project* is a Django project in which Deadletters is installed.

The subpackages define the other terms:

- `core`: cause, reason, and in `core.attempts` refund, suspect, provisional, isolation, interruption.
- `drainer`: worker thread, job, delivery, result, atomic, release, overdue, crash journal, redelivery, store.
- `maintenance`: wake-up, poll, tick, periodic job.
- `masking`: mask, rules, span, budget.
- `perspectives`: key, subscription, version, cursor, sequential, catch-up, rebuild, overtaken.
- `setup`: definition, drift.
- `sql`: due time, arrival.
- `workers`: role, target.
"""

from deadletters.common.failures.failure import Failure, Subject, attribute, attributed, attribution, detail
from queues.core.decorators import handles, on_dead_letter, projects, rename_type
from queues.core.encoding import PayloadEncoder
from queues.core.exceptions import InvalidMessage, VersionConflict
from queues.core.hooks import DeadLetter
from queues.core.message_types import MessageType
from queues.core.messages import Message
from queues.core.new_messages import NewMessage
from queues.core.outcomes import Delay, Terminal

# These modules import models, which Django cannot load yet when it imports this package as an installed app.
lazy from queues.inbox import Receipt, asend, cancel, send, send_many
lazy from queues.outbox import apublish, publish
lazy from queues.perspectives import Appended, EventStream, append_event, read_stream

__all__ = [
    "Appended",
    "DeadLetter",
    "Delay",
    "EventStream",
    "Failure",
    "InvalidMessage",
    "Message",
    "MessageType",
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
