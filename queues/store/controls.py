"""Database operations behind operator actions on queued messages and streams, such as "stop" and "run now".

`source` is the name of the inbox, outbox or perspective table. Most of the SQL is in `sql/controls.sql`.
"""

from collections.abc import Sequence
from datetime import datetime
from enum import StrEnum
from uuid import UUID

from queues.core.sources import STOPPED_UNTIL
from queues.db import execute, fetch_all, fetch_value, uuid_array


class StopResult(StrEnum):
    """The result of `stop`.

    - STOPPED: The message has been stopped.
    - REVOKED: The message has been stopped, and a drainer's lease on it has been revoked.
    - ALREADY: The message had been stopped before.
    """

    STOPPED = "stopped"
    REVOKED = "revoked"
    ALREADY = "already"


class RunNowResult(StrEnum):
    """The result of `run_now`.

    - DUE: The message has been made due.
    - WAITING: The message was already due, and is unchanged.
    - IN_FLIGHT: The message is being processed, and is unchanged.
    """

    DUE = "due"
    WAITING = "waiting"
    IN_FLIGHT = "in_flight"


def stop(source: str, message_id: UUID) -> StopResult | None:
    """Suspend a message until `run_now` is called, revoking any lease. Return None if it does not exist.

    Locks the stream and the message until the transaction ends.
    """
    code = fetch_value(f"SELECT queues_stop_{source}(%s, %s)", [message_id, STOPPED_UNTIL])
    return None if code is None else StopResult(code)


def run_now(source: str, message_id: UUID) -> RunNowResult | None:
    """Make a message due immediately. Return None if it does not exist.

    Locks the stream and the message until the transaction ends.
    """
    code = fetch_value(f"SELECT queues_run_now_{source}(%s)", [message_id])
    return None if code is None else RunNowResult(code)


def run_many_now(source: str, message_ids: Sequence[UUID]) -> None:
    """Make several messages due immediately. The caller must have locked them with `lock_unclaimed`."""
    execute(f"SELECT queues_run_now_{source}(id) FROM unnest(%s::uuid[]) AS id", [uuid_array(message_ids)])  # noqa: S608 - a constant


def lock_unclaimed(source: str, message_ids: Sequence[UUID]) -> set[UUID]:
    """Lock the messages that no worker has claimed, and return their IDs.

    Workers cannot claim these messages until the transaction ends.
    """
    return set(fetch_value(f"SELECT queues_lock_unclaimed_{source}(%s::uuid[])", [uuid_array(message_ids)]))


def lock_message_stream(source: str, message_id: UUID) -> None:
    """Lock the stream of a message, if it has one, for the caller's transaction."""
    execute(f"SELECT FROM queues_lock_stream_{source}(%s)", [message_id])


def unblock_stream(queue: str, stream_id: UUID) -> bool:
    """Unblock a stream that a dead letter blocks. Return False if it is not blocked."""
    return bool(fetch_value("SELECT queues_unblock_stream(%s, %s)", [queue, stream_id]))


def database_now() -> datetime:
    """Return the time on the database clock, which decides when messages are due and leases expire."""
    now: datetime = fetch_value("SELECT clock_timestamp()")
    return now


# For each (queue, stream) pair, only the branch for that queue's table returns rows. The queue of a perspective is
# named "wh_perspective_events:<perspective>". A row with `processed_at` is finished, and no longer counts as queued.
_COUNT_MESSAGES_SQL = """
SELECT k.queue, k.stream_id, b.n
  FROM unnest(%s::text[], %s::uuid[]) AS k(queue, stream_id)
 CROSS JOIN LATERAL (
       SELECT count(*) AS n FROM (
           (SELECT 1 FROM wh_inbox w
             WHERE k.queue = 'wh_inbox' AND w.stream_id = k.stream_id AND w.processed_at IS NULL LIMIT %s)
           UNION ALL
           (SELECT 1 FROM wh_outbox w
             WHERE k.queue = 'wh_outbox' AND w.stream_id = k.stream_id AND w.processed_at IS NULL LIMIT %s)
           UNION ALL
           (SELECT 1 FROM wh_perspective_events w
             WHERE w.perspective_name = substr(k.queue, length('wh_perspective_events:') + 1)
               AND k.queue LIKE 'wh_perspective_events:%%' AND w.stream_id = k.stream_id AND w.processed_at IS NULL
             LIMIT %s)) rows) b
"""


def count_stream_messages(streams: Sequence[tuple[str, UUID]], limit: int) -> dict[tuple[str, UUID], int]:
    """Count the queued messages of each (queue name, stream id) pair, up to `limit` per stream."""
    if not streams:
        return {}
    queues, ids = zip(*streams, strict=True)
    rows = fetch_all(_COUNT_MESSAGES_SQL, [list(queues), list(ids), limit, limit, limit])
    return {(queue, stream_id): count for queue, stream_id, count in rows}
