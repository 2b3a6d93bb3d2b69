"""Look up how long the messages of some message types have waited for a worker, in one bounded query."""

from collections.abc import Collection
from datetime import datetime

from deadletters.live_queues.queries.depth import SCAN_LIMIT
from queues.core.sources import INBOX
from queues.db import fetch_all

# `cycle > 0` is always true. It lets PostgreSQL use the dashboard's partial indexes.
_OF_TYPE = f"FROM {INBOX} WHERE message_type = types.name AND processed_at IS NULL AND cycle > 0"
_FIRST = f"ORDER BY message_type, scheduled_for, position LIMIT {SCAN_LIMIT}"
_IS_FIRST_OF_STREAM = f"""NOT EXISTS (
    SELECT FROM {INBOX} earlier
     WHERE earlier.stream_id = w.stream_id AND earlier.position < w.position AND earlier.processed_at IS NULL)"""
_IS_STREAM_LEASED = f"""EXISTS (
    SELECT FROM wh_streams s WHERE s.queue = '{INBOX}' AND s.stream_id = w.stream_id AND s.lease_expiry > %(now)s)"""

# The same messages as for `Depth.oldest_due_at`: they are due, and wait only for a free worker.
_WAITING_SQL = f"""
SELECT name, oldest.scheduled_for FROM unnest(%(types)s::text[]) AS types(name), LATERAL (
    SELECT scheduled_for
      FROM (SELECT scheduled_for, stream_id, position, lease_expiry {_OF_TYPE} AND scheduled_for <= %(now)s {_FIRST}) w
     WHERE CASE WHEN lease_expiry > %(now)s THEN false
                WHEN stream_id IS NULL THEN true
                WHEN NOT {_IS_FIRST_OF_STREAM} OR {_IS_STREAM_LEASED} THEN false
                ELSE (position > queues_blocked_after_{INBOX}('{INBOX}', stream_id)) IS NOT TRUE END
     LIMIT 1) oldest
 WHERE NOT EXISTS (SELECT FROM queues_list_pauses('{INBOX}', name, %(now)s))
"""  # noqa: S608 - built from constants


def find_waiting(types: Collection[str], now: datetime) -> dict[str, datetime]:
    """Return, for each type that has a message which waits only for a worker, since when it has been due."""
    return dict(fetch_all(_WAITING_SQL, {"types": list(types), "now": now}))
