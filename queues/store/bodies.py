"""Load the bodies (payload, metadata and last error) of messages that a drainer has claimed.

JSON columns are returned as text and decoded later, so that one undecodable value cannot fail a whole batch.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from queues.core.dead_letters import LoadedRecovery
from queues.core.sources import CATCHING_UP, INBOX, OUTBOX, PERSPECTIVES
from queues.db import as_dict, fetch_all, uuid_array


class Body(NamedTuple):
    """The payload, metadata and last error of a message.

    Attributes:
        event_data: The payload, as JSON text.
        envelope_raw: The exact bytes of the payload, if they were stored.
        message_type: None if a perspective's row refers to an event that is not in the event store.
        sent_at: When the message was created. For a perspective's event, when the event was appended.
        error, failure_detail: The latest failure, as text and as JSON text.
        waited: How long an event or an outbox message has been queued. For an outbox message, this time starts again
            when the circuit breaker of its destination opens.
        event_id, stream_id, version: For a perspective's event, its values in the event store. The queued row can have
            a different stream, because a sequential perspective queues all its events in a single stream.
        is_replay: The event is older than the perspective's subscription, and was queued later by a catch-up,
            which gives a perspective the stored events that it lacks.
        destination, scope, is_event, flags: Columns of an outbox message, which are passed on to its transport.
        recovery: For an outbox message that recovers a dead letter, the data needed to publish it.
            `queues.drainer.dispatch.load_messages` fills this in.
    """

    event_data: str
    metadata: str
    envelope_raw: bytes | None
    sent_at: datetime
    error: str | None
    failure_detail: str | None
    message_type: str | None
    waited: timedelta = timedelta(0)
    event_id: UUID | None = None
    stream_id: UUID | None = None
    version: int | None = None
    is_replay: bool = False
    destination: str | None = None
    scope: str | None = None
    is_event: bool = False
    flags: int | None = None
    recovery: LoadedRecovery | None = None


# Apart from `position`, the column names are fields of `Body`. `ANY ((SELECT ...)::uuid[])` hides the array from the
# planner, which would otherwise estimate each element separately.
# `queues_circuits` has the circuit breakers of outbox destinations. `CATCHING_UP` is a bit flag in `status`.
_QUERIES = {
    INBOX: """
        SELECT position, event_data::text, metadata::text, envelope_raw, received_at AS sent_at, error,
               failure_detail::text, message_type
          FROM wh_inbox WHERE message_id = ANY ((SELECT %s)::uuid[])
    """,
    OUTBOX: """
        SELECT o.position, o.event_data::text, o.metadata::text, o.envelope_raw, o.created_at AS sent_at, o.error,
               o.failure_detail::text, o.message_type,
               clock_timestamp() - greatest(o.created_at, c.opened_at) AS waited,
               o.destination, o.scope::text, o.is_event, o.flags
          FROM wh_outbox o LEFT JOIN queues_circuits c ON c.name = o.destination
         WHERE o.message_id = ANY ((SELECT %s)::uuid[])
    """,
    PERSPECTIVES: f"""
        SELECT w.position, coalesce(e.event_data::text, '') AS event_data,
               coalesce(e.metadata::text, '{{}}') AS metadata, e.envelope_raw,
               coalesce(e.created_at, w.created_at) AS sent_at, w.error, w.failure_detail::text,
               e.event_type AS message_type, clock_timestamp() - w.created_at AS waited,
               w.event_id, e.stream_id, e.version, w.status & {CATCHING_UP} <> 0 AS is_replay
          FROM wh_perspective_events w LEFT JOIN wh_event_store e ON e.event_id = w.event_id
         WHERE w.event_work_id = ANY ((SELECT %s)::uuid[])
    """,  # noqa: S608 - a constant
}


def load_bodies(source: str, message_ids: Sequence[UUID]) -> dict[int, Body]:
    """Return the bodies of messages, keyed by their `position` column. Messages that no longer exist are left out."""
    rows = fetch_all(_QUERIES[source], [uuid_array(message_ids)])
    return {row.position: Body(**as_dict(row, without="position")) for row in rows}
