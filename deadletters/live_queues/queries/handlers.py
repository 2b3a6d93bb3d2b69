"""Look up how long the messages of some message types have waited for a worker, in one bounded query."""

from collections.abc import Collection
from datetime import datetime

from deadletters.live_queues.queries.claimable import render_claim_state
from deadletters.live_queues.queries.depth import SCAN_LIMIT
from queues.core.sources import INBOX
from queues.db import fetch_all

_CLAIM_STATE = render_claim_state(
    INBOX,
    blocked_after=f"queues_blocked_after_{INBOX}('{INBOX}', w.stream_id)",
    stream_lease_expiry="(SELECT lease_expiry FROM wh_streams WHERE queue = 'wh_inbox' AND stream_id = w.stream_id)",
    is_paused="false",  # `_WAITING_SQL` skips a paused type without reading its messages.
)
# `cycle > 0` is always true. It lets PostgreSQL use the dashboard's partial indexes.
_WAITING_SQL = f"""
SELECT name, oldest.scheduled_for FROM unnest(%(types)s::text[]) AS types(name), LATERAL (
    SELECT scheduled_for
      FROM (SELECT scheduled_for, stream_id, position, lease_expiry, message_type AS lane FROM {INBOX}
             WHERE message_type = types.name AND processed_at IS NULL AND cycle > 0 AND scheduled_for <= %(now)s
             ORDER BY message_type, scheduled_for, position LIMIT {SCAN_LIMIT}) w
     WHERE {_CLAIM_STATE} = 'claimable'
     LIMIT 1) oldest
 WHERE NOT EXISTS (SELECT FROM queues_list_pauses('{INBOX}', name, %(now)s))
"""  # noqa: S608 - built from constants


def find_waiting(types: Collection[str], now: datetime) -> dict[str, datetime]:
    """Return, for each type that has a message which waits only for a worker, since when it has been due."""
    return dict(fetch_all(_WAITING_SQL, {"types": list(types), "now": now}))
