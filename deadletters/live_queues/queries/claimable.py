"""Define in SQL whether a queued message waits only for a free worker, as `queues/sql/claim.sql` would decide.

A message's *claim state* is the first of these that applies:

- 'claimed': A worker has leased the message, or has leased the stream in which the message is due and next.
- 'not_due': The message's due time has not come.
- 'not_next': The message is behind an earlier message of its stream, or behind a dead letter.
- 'lane_closed': Its lane is paused, is an unreachable destination, or is a perspective that is not running.
- 'claimable': The message waits only for a worker.

The lists of lanes and messages ask a wider question. They call every due message waiting, even behind a running one.
"""

from queues.core.sources import OUTBOX, PERSPECTIVES


def render_claim_state(source: str, *, blocked_after: str, stream_lease_expiry: str, is_paused: str) -> str:
    """Return an SQL expression for the claim state at `%(now)s` of `w`, a message of `source` with the column `lane`.

    The keyword arguments are SQL expressions, so that a query can look them up once for each stream or lane.
    `blocked_after` is the position after which a dead letter blocks the message's stream, or NULL.
    """
    same_queue = "earlier.perspective_name = w.lane" if source == PERSPECTIVES else "true"
    is_unavailable = {
        OUTBOX: "w.lane IN (SELECT name FROM queues_circuits WHERE state <> 'closed')",
        PERSPECTIVES: "w.lane IN (SELECT key FROM queues_perspectives WHERE stage <> 'running')",
    }.get(source, "false")
    return f"""
    CASE WHEN w.lease_expiry > %(now)s THEN 'claimed'
         WHEN w.scheduled_for > %(now)s THEN 'not_due'
         WHEN w.stream_id IS NOT NULL AND (
              EXISTS (SELECT FROM {source} earlier
                       WHERE earlier.stream_id = w.stream_id AND earlier.position < w.position
                         AND earlier.processed_at IS NULL AND {same_queue})
              OR w.position > {blocked_after}) THEN 'not_next'
         WHEN w.stream_id IS NOT NULL AND {stream_lease_expiry} > %(now)s THEN 'claimed'
         WHEN {is_paused} OR {is_unavailable} THEN 'lane_closed'
         ELSE 'claimable' END"""
