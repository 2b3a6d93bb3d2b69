"""The event store and its perspectives, which are read models that workers keep up to date from events.

Start reading at `streams`, and then `applying`.

- `streams` appends and reads events. A trigger queues each event for the perspectives that subscribe to its type.
- `applying` applies a queued event, for the drainer.
- `subscriptions` stores the perspectives that the code declares. `missing` finds those that are no longer declared.
- `catch_up` queues the events that precede a subscription, and `rebuild` applies all events again.
- `status` says whether a read model is up to date, and if not, why.

Terms:

- A perspective's *key* is its first name, which still identifies it after a rename.
- A *subscription* says that a perspective applies one event type. To *retire* it is to stop queueing those events.
- An event's *version* is its number within its stream. Its *position* orders it among the events of all streams.
- A *cursor* is the highest version of one stream that a perspective has applied.
- A *sequential* perspective applies one event at a time across all streams (`independent_streams=False`).
- A *catch-up* queues and applies the stored events that a perspective lacks.
- A dead-lettered event is *overtaken* if the perspective has applied an event that should have followed it.
- A *rebuild* empties the read model, and then catches up on all events.

A `Perspective` row is the stored state of a projection, and the read model is the data that the projection writes.
"""

from queues.perspectives.applying import apply
from queues.perspectives.streams import Appended, EventStream, append_event, read_stream
from queues.perspectives.subscriptions import subscribe

__all__ = ["Appended", "EventStream", "append_event", "apply", "read_stream", "subscribe"]
