"""Look up what the queued messages of some message types are doing. Each function makes one bounded query."""

from collections.abc import Collection
from datetime import datetime, timedelta

from deadletters.live_queues.queries.depth import SCAN_LIMIT
from queues.core.sources import INBOX, STOPPED_UNTIL
from queues.db import fetch_all

RETRY_PATIENCE = timedelta(minutes=10)
"""A message whose retry has been due for longer is no longer retrying, but waits for a worker."""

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

# A handler that has raised `Delay` counts as retrying. The recovery of a letter is no attempt of a new message.
_ATTEMPTS_SQL = f"""
SELECT name, is_retrying FROM unnest(%(types)s::text[]) AS types(name), LATERAL (
    SELECT NOT is_running AS is_retrying
      FROM (SELECT scheduled_for, stream_id, position, lease_expiry, failing_since, delays, dead_letter_id
              {_OF_TYPE} AND scheduled_for < %(stopped_until)s {_FIRST}) w,
           LATERAL (SELECT (w.lease_expiry > %(now)s) IS TRUE OR ({_IS_STREAM_LEASED} AND {_IS_FIRST_OF_STREAM})
           ) AS r(is_running)
     WHERE dead_letter_id IS NULL
       AND (is_running OR ((failing_since IS NOT NULL OR delays > 0) AND scheduled_for > %(now)s - %(patience)s))
     LIMIT 1) attempt
"""  # noqa: S608 - built from constants

_QUEUED_SQL = f"""
SELECT name FROM unnest(%s::text[]) AS types(name)
 WHERE (SELECT scheduled_for {_OF_TYPE} ORDER BY message_type, scheduled_for LIMIT 1) <= statement_timestamp()
"""  # noqa: S608 - built from constants


def find_waiting(types: Collection[str], now: datetime) -> dict[str, datetime]:
    """Return, for each type that has a message which waits only for a worker, since when it has been due."""
    return dict(fetch_all(_WAITING_SQL, {"types": list(types), "now": now}))


def find_attempts(types: Collection[str], now: datetime) -> dict[str, bool]:
    """Return the types that have a running or retrying message. The value is True if the message is retrying."""
    params = {"types": list(types), "now": now, "stopped_until": STOPPED_UNTIL, "patience": RETRY_PATIENCE}
    return dict(fetch_all(_ATTEMPTS_SQL, params))


def find_queued(types: Collection[str]) -> set[str]:
    """Return the types that have a message whose time has come, whatever it waits for."""
    return {row.name for row in fetch_all(_QUEUED_SQL, [list(types)])}
