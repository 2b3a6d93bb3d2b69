"""The event store and its perspectives (read models, also known as projections).

- `streams` appends and reads events. A trigger queues each one for the perspectives that subscribe to its type.
- `applying` applies a queued event, for the drainer.
- `subscriptions` stores what the code declares, and `missing` finds what is stored but no longer declared.
- `catch_up` queues the events that precede a subscription, and `rebuild` applies all events again.
- `status` says whether a read model is up to date, and if not, why.
"""

from queues.perspectives.applying import apply
from queues.perspectives.streams import Appended, EventStream, append_event, read_stream
from queues.perspectives.subscriptions import subscribe

__all__ = ["Appended", "EventStream", "append_event", "apply", "read_stream", "subscribe"]
