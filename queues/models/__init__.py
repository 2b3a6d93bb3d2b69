"""Models of the queues app.

Tables named `wh_*` follow Whizbang's documented schema so that services in other languages can share them. They include
some columns that this package stores and restores but does not use.
"""

from queues.models.controls import CircuitState, Destination, PauseKind, SourcePause
from queues.models.counters import CounterDelta, CounterTotal
from queues.models.events import (
    DeadLetterSubscription,
    PendingRebuild,
    PerspectiveCursor,
    PerspectiveSubscription,
    StoredEvent,
)
from queues.models.messages import InboxMessage, OutboxMessage, PayloadRow, PerspectiveEvent, Source, WorkRow
from queues.models.records import DeliveryLogEntry, SeenMessage, ServiceInstance
from queues.models.schedule import DueWork, PendingWakeup
from queues.models.streams import Arrival, Stream, StreamBlock

__all__ = [
    "Arrival",
    "CircuitState",
    "CounterDelta",
    "CounterTotal",
    "DeadLetterSubscription",
    "DeliveryLogEntry",
    "Destination",
    "DueWork",
    "InboxMessage",
    "OutboxMessage",
    "PauseKind",
    "PayloadRow",
    "PendingRebuild",
    "PendingWakeup",
    "PerspectiveCursor",
    "PerspectiveEvent",
    "PerspectiveSubscription",
    "SeenMessage",
    "ServiceInstance",
    "Source",
    "SourcePause",
    "StoredEvent",
    "Stream",
    "StreamBlock",
    "WorkRow",
]
