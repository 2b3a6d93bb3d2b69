"""The models of the queues app. Start reading at `messages`, which has the tables of the queued messages.

Most rows are written by the functions and triggers in `queues.sql`, rather than through the ORM.

Tables named `wh_*` follow the documented schema of Whizbang, a .NET messaging library, but cannot be shared with a
Whizbang application. They include some columns that this package stores and restores but does not use.
"""

from queues.models.controls import CircuitState, Destination, PauseKind, SourcePause
from queues.models.counters import CounterDelta, CounterTotal
from queues.models.events import (
    DeadEvent,
    DeadLetterSubscription,
    Perspective,
    PerspectiveCursor,
    PerspectiveSubscription,
    RebuildReason,
    Stage,
    StoredEvent,
    TypeRename,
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
    "DeadEvent",
    "DeadLetterSubscription",
    "DeliveryLogEntry",
    "Destination",
    "DueWork",
    "InboxMessage",
    "OutboxMessage",
    "PauseKind",
    "PayloadRow",
    "PendingWakeup",
    "Perspective",
    "PerspectiveCursor",
    "PerspectiveEvent",
    "PerspectiveSubscription",
    "RebuildReason",
    "SeenMessage",
    "ServiceInstance",
    "Source",
    "SourcePause",
    "Stage",
    "StoredEvent",
    "Stream",
    "StreamBlock",
    "TypeRename",
    "WorkRow",
]
