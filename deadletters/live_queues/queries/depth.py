"""Count the messages in a queue table by state, cheaply enough for pages that poll.

A queue can be very long, so the query reads at most `SCAN_LIMIT` messages from each of three ranges of due times: due
now, due in the future, and stopped by an operator. If a range has more messages, the counts of the states that can
occur in that range are only lower bounds. `messages.with_state` explains the states.
"""

from collections.abc import Mapping, Set
from dataclasses import dataclass
from datetime import datetime

from deadletters.live_queues.queries import pauses
from deadletters.live_queues.queries.claimable import render_claim_state
from queues.core.dead_letters import REMOTE_PREFIX
from queues.core.sources import PERSPECTIVES, STOPPED_UNTIL
from queues.db import fetch_all
from queues.models import Source

SCAN_LIMIT = 1_000
"""How many messages are examined in each range of due times: due, future and stopped."""
COUNT_CAP = 1_000

STATES = ("waiting", "in_flight", "retrying", "delayed", "held", "paused", "stopped")
STATES_BY_RANGE = {
    "due": {"waiting", "paused", "held", "in_flight", "retrying"},
    "future": {"delayed", "paused", "held", "retrying"},
    "stopped": {"stopped", "paused"},
}
"""The counts that become lower bounds when a range has more than `SCAN_LIMIT` messages.

Every range lists "paused", because `Depth.paused` counts the messages that a pause covers in any state.
"""

# `get_depth` fills in the placeholders: `table` is the source's table. `lane` is its lane column. `queue` is a
# message's queue name in `wh_streams`. `claim_state` is defined in the module `claimable`.
#
# The steps of the query:
# - ranges: the three ranges of due times. The extra microsecond makes "due" include the time `now` itself.
# - scanned: the first messages of each range. One extra row, marked `is_over_limit`, shows that the range has more.
#   `cycle > 0` is always true, but lets PostgreSQL use the partial index.
# - streams: the lease of each stream, and the positions after which its messages wait.
# - paused_lanes: the lanes that a pause covers.
# - messages: adds the facts about each message's stream and lane.
# - states: the counts by range and state. The CASE must agree with the Python function `with_state`, which explains it.
#   `oldest_due_at` leaves out remote lanes (`remote_prefix`), which another service's workers claim.
# - blocked_streams: the streams in which messages wait behind a letter.
# The final LEFT JOIN returns the number of blocked streams even if there are no messages. `state` is then NULL.
_DEPTH_SQL = """
WITH ranges (name, starts_at, ends_before) AS (
    VALUES ('due', '-infinity'::timestamptz, %(now)s + interval '1 microsecond'),
           ('future', %(now)s + interval '1 microsecond', %(stopped_until)s),
           ('stopped', %(stopped_until)s, 'infinity')
), scanned AS (
    SELECT r.name AS due_range, w.*
      FROM ranges r CROSS JOIN LATERAL (
           SELECT w.scheduled_for, w.position, w.stream_id, w.lease_expiry, w.failing_since,
                  w.{lane} AS lane,
                  row_number() OVER (ORDER BY w.scheduled_for, w.position) > %(limit)s AS is_over_limit
             FROM {table} w
            WHERE w.processed_at IS NULL AND w.cycle > 0
              AND w.scheduled_for >= r.starts_at AND w.scheduled_for < r.ends_before
            ORDER BY w.scheduled_for, w.position LIMIT %(limit)s + 1) w
     WHERE r.name = 'due' OR NOT %(due_only)s
), streams AS MATERIALIZED (
    SELECT queue, stream_id, queues_blocked_after_{table}(queue, stream_id) AS blocked_after,
           queues_delayed_after_{table}(queue, stream_id, %(now)s) AS delayed_after,
           (SELECT lease_expiry FROM wh_streams s WHERE s.queue = found.queue AND s.stream_id = found.stream_id)
      FROM (SELECT DISTINCT ({queue})::text AS queue, stream_id FROM scanned w WHERE stream_id IS NOT NULL) found
), paused_lanes AS (
    SELECT l.name FROM (SELECT DISTINCT coalesce(lane, '') FROM scanned) AS l(name)
     WHERE EXISTS (SELECT FROM queues_list_pauses(%(source)s, l.name, %(now)s))
), messages AS MATERIALIZED (
    SELECT w.*, p.is_paused, w.position > s.blocked_after AS is_blocked,
           w.position > s.delayed_after AS is_behind_delay, {claim_state} AS claim_state
      FROM scanned w LEFT JOIN streams s ON s.queue = {queue} AND s.stream_id = w.stream_id,
           LATERAL (SELECT coalesce(w.lane, '') IN (SELECT name FROM paused_lanes)) AS p(is_paused)
), states AS (
    SELECT due_range,
           CASE WHEN is_over_limit THEN 'over_limit'
                WHEN due_range = 'stopped' THEN 'stopped'
                WHEN claim_state = 'claimed' THEN 'in_flight'
                WHEN failing_since IS NOT NULL THEN 'retrying'
                WHEN is_blocked THEN 'held'
                WHEN due_range = 'future' OR is_behind_delay THEN 'delayed'
                WHEN is_paused THEN 'paused'
                ELSE 'waiting'
           END AS state,
           count(*) AS message_count, count(*) FILTER (WHERE is_paused AND NOT is_over_limit) AS paused,
           min(scheduled_for) FILTER (WHERE claim_state = 'claimable' AND NOT is_over_limit
                                        AND NOT starts_with(coalesce(lane, ''), %(remote_prefix)s)) AS oldest_due_at
      FROM messages
     GROUP BY 1, 2
), blocked_streams AS (
    SELECT FROM queues_count_blocked_{table}(%(source)s, %(count_cap)s + 1, 1) WHERE NOT %(due_only)s
)
SELECT * FROM (SELECT count(*) AS blocked_streams FROM blocked_streams) blocked LEFT JOIN states ON true
"""


@dataclass(frozen=True, kw_only=True)
class Depth:
    """The messages of one source, by state.

    Attributes:
        counts: The number of messages in each of `STATES`.
        paused: The number of messages that a pause covers, in any state.
        capped: The states whose count is a lower bound, because there were too many messages to examine them all.
        blocked_streams: The number of streams in which messages wait behind a letter, up to `COUNT_CAP + 1`. It is 0
            for perspectives, whose statuses have their own counts.
        oldest_due_at: The earliest due time of the messages that wait only for a free worker of this project.
    """

    counts: Mapping[str, int]
    paused: int
    capped: Set[str]
    blocked_streams: int
    oldest_due_at: datetime | None

    def total(self, counter_depth: int | None) -> int | None:
        """Return the number of messages in the source, or None if it is unknown.

        If every message was examined, this is the sum of `counts`. Otherwise the result relies on `counter_depth`.

        Args:
            counter_depth: The number of messages according to the source's stored counters, or None if not available.
        """
        scanned = sum(self.counts.values())
        if not self.capped:
            return scanned
        return None if counter_depth is None else max(counter_depth, scanned)


def get_depth(source: str, *, now: datetime, due_only: bool = False) -> Depth:
    """Count a source's messages by state in one query. With `due_only`, skip messages that are due after `now`."""
    # Each perspective is a separate queue within the shared table.
    is_perspective = source == PERSPECTIVES
    query = _DEPTH_SQL.format(
        table=source,
        lane=pauses.LANE_FIELDS[Source(source)],
        queue="%(source)s || ':' || w.lane" if is_perspective else "%(source)s",
        claim_state=render_claim_state(
            source, blocked_after="s.blocked_after", stream_lease_expiry="s.lease_expiry", is_paused="p.is_paused"
        ),
    )
    params: dict[str, str | int | datetime] = {
        "source": source,
        "now": now,
        "remote_prefix": REMOTE_PREFIX,
        "stopped_until": STOPPED_UNTIL,
        "due_only": due_only,
        "limit": SCAN_LIMIT,
        "count_cap": COUNT_CAP,
    }
    rows = fetch_all(query, params)

    counts = dict.fromkeys(STATES, 0)
    capped: set[str] = set()
    for row in rows:
        if row.state == "over_limit":
            capped |= STATES_BY_RANGE[row.due_range]
        elif row.state is not None:
            counts[row.state] += row.message_count
    return Depth(
        counts=counts,
        paused=sum(row.paused or 0 for row in rows),
        capped=capped,
        blocked_streams=rows[0].blocked_streams,
        oldest_due_at=min((row.oldest_due_at for row in rows if row.oldest_due_at), default=None),
    )
