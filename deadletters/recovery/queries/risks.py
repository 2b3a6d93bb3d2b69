"""The checks behind the risks that a run's preview lists, such as "Already processed" or "Out of order".

Each `find_*` function counts the run's letters that one risk affects. `deadletters.recovery.preview` calls them, and
has the title and description of each risk.

Some checks take `type_counts`, the run's letter counts by source, message type and destination. Most others call
`query_items`, which puts `WITH items AS (...)` in front of their SQL. `items` has the run's unsent letters. A query
that needs more CTEs starts with a comma.

The SQL uses these columns of a letter (`l`):

- `source_table`: The letter's source. The built-in queues are 'wh_inbox', 'wh_outbox' and 'wh_perspective_events'. The
  source 'broker' has the messages that were rejected on their way from a broker to the inbox.
- `source_id`: The ID of the letter's message.
- `source_row`: The message's other columns in its queue, as JSON. They include its `position` in the queue.
- `origin`: Facts that were recorded when the letter was imported, as JSON.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from deadletters.client.messaging.messages import EXPECTED_KEY, UNKNOWN_TASK
from deadletters.connectors import ConnectorError
from deadletters.connectors.celery.task_messages import MAX_LINKED_TASKS
from deadletters.connectors.celery.task_queues import FAILED_ROUTE_SQL, load_routes
from deadletters.connectors.registry import get_connectors, load_all_connectors
from deadletters.connectors.remote.connector import RemoteConnector
from deadletters.live_queues.queries import pauses
from deadletters.models import HoldReason, ItemState, RecoveryItem, RecoveryRun, RecoveryStatus
from deadletters.recovery.queries.preview import (
    DESTINATION_SQL,
    SIGNATURE_REFUSAL_SQL,
    ErrorCount,
    TypeCount,
    find_refused_signatures,
    query_items,
)
from queues.core.dead_letters import CONNECTOR_PREFIX, REMOTE_PREFIX
from queues.core.sources import BROKER, INBOX, OUTBOX, PERSPECTIVES
from queues.models import CircuitState, Destination

RECENT_FAILURE_AGE = timedelta(minutes=5)
MAX_NAMES = 20

# True if the letter `l` is a Celery task with positional arguments whose names are unknown. A payload of up to 2,000
# bytes is quick to examine, because it fits in the letter's own row. For a larger payload, use the answer stored in the
# search index, if the letter has been indexed.
_IS_UNNAMED_SQL = """
coalesce(CASE WHEN l.envelope_bytes > 2000 OR pg_column_size(l.metadata) > 2000 THEN (
              SELECT e.has_unnamed_arguments FROM deadletters_search_entries e
               WHERE e.dead_letter_id = l.dead_letter_id) END,
         deadletters_has_unnamed_arguments(l.metadata, l.origin, l.envelope))
"""


@dataclass(frozen=True, kw_only=True)
class Affected:
    """The result of one risk check.

    Attributes:
        count: The number of letters that the risk affects.
        names: Examples to show with the risk, such as task names, queue names or error fingerprints.
    """

    count: int
    names: Sequence[str] = ()


class _Lane(NamedTuple):
    """A part of a built-in queue.

    `name` is a message type for the inbox, a destination for the outbox, and a perspective for the perspectives' queue.
    """

    queue: str
    name: str


def find_handled_before(run_id: UUID) -> Affected:
    """Count the letters whose message has already been processed, so that a recovery would repeat it.

    Only the letters of the built-in queues are checked, because no other source records which messages it has
    processed.
    """
    # A letter counts in any of three cases:
    # - The outbox has published its message.
    # - Its source is 'broker', and the inbox has accepted the same message (`wh_message_deduplication`).
    # - The delivery log records a success. For the source 'broker', that success is logged under the inbox.
    sql = """
        SELECT count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         WHERE l.source_table = ANY (%(sources)s) AND (
               l.source_table = 'wh_outbox' AND l.source_row->>'published_at' IS NOT NULL
               OR l.source_table = 'broker'
                  AND EXISTS (SELECT FROM wh_message_deduplication s WHERE s.message_id = l.source_id)
               OR EXISTS (SELECT FROM delivery_log d
                           WHERE d.message_id = l.source_id AND d.outcome = 'success'
                             AND d.source = CASE l.source_table WHEN 'broker' THEN 'wh_inbox' ELSE l.source_table END))
    """
    return Affected(count=query_items(sql, run_id, sources=[INBOX, OUTBOX, PERSPECTIVES, BROKER])[0].count)


def find_overtaken(run_id: UUID) -> Affected:
    """Count the letters that would be processed out of order, because their stream has moved on without them.

    An inbox or outbox letter counts if a later letter of its stream has been recovered. A perspective's letter counts
    if the perspective has already applied a later event of the stream.
    """
    # `recovered` has the position of the last recovered letter in each inbox or outbox stream. The final SELECT adds up
    # the two cases. A perspective's cursor (`c`) has the version of the last event that it has applied in a stream.
    sql = f"""
        , letters AS MATERIALIZED (
            SELECT l.source_table, l.stream_id, l.perspective_name, l.source_row
              FROM items JOIN wh_dead_letters l USING (dead_letter_id)
             WHERE l.stream_id IS NOT NULL
        ), recovered AS MATERIALIZED (
            SELECT o.source_table, o.stream_id, max((o.source_row->>'position')::bigint) AS position
              FROM (SELECT DISTINCT source_table, stream_id FROM letters
                     WHERE source_table IN ('wh_inbox', 'wh_outbox')) s
              JOIN wh_dead_letters o ON o.stream_id = s.stream_id AND o.source_table = s.source_table
             WHERE o.recovery_status = {RecoveryStatus.RECOVERED} GROUP BY 1, 2
        )
        SELECT (SELECT count(*) FROM letters l JOIN recovered r USING (source_table, stream_id)
                 WHERE r.position > (l.source_row->>'position')::bigint)
             + (SELECT count(*) FROM letters l
                  JOIN wh_event_store e ON e.event_id = (l.source_row->>'event_id')::uuid
                  JOIN wh_perspective_cursors c ON c.stream_id = e.stream_id AND c.perspective_name = l.perspective_name
                 WHERE l.source_table = 'wh_perspective_events' AND c.version > e.version) AS count
    """  # noqa: S608 - built from constants
    return Affected(count=query_items(sql, run_id)[0].count)


def find_blocked(run_id: UUID) -> Affected:
    """Count the letters whose stream is blocked by an earlier letter that is not in the run."""
    sql = """
        SELECT count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         CROSS JOIN LATERAL deadletters_blocking_letter(l) AS blocker(id)
         WHERE NOT EXISTS (
               SELECT FROM deadletters_recovery_items i WHERE i.run_id = %(run)s AND i.dead_letter_id = blocker.id)
    """
    return Affected(count=query_items(sql, run_id)[0].count)


def find_failing_now(errors: Sequence[ErrorCount], now: datetime) -> Affected:
    """Count the letters whose error has occurred within the last `RECENT_FAILURE_AGE`, and list its fingerprints."""
    rows = [row for row in errors if row.last_failed_at and row.last_failed_at > now - RECENT_FAILURE_AGE]
    return Affected(count=sum(row.count for row in rows), names=[row.fingerprint for row in rows[:MAX_NAMES]])


def find_scheduled(run_id: UUID, now: datetime) -> Affected:
    """Count the run's unsent letters whose task is scheduled for a future time (its ETA).

    Most other checks stop at `preview.MAX_ITEMS` letters, but this one covers the whole run.
    """
    return Affected(
        count=RecoveryItem.objects.filter(run=run_id, state=ItemState.WAITING, delayed_until__gt=now).count()
    )


def find_erased(run_id: UUID) -> Affected:
    """Count the letters that an erasure has kept and held, because another subject shares them."""
    sql = "SELECT count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id) WHERE l.hold_reason = %(reason)s"
    [(count,)] = query_items(sql, run_id, reason=HoldReason.ERASED.value)
    return Affected(count=count)


def find_expected(run_id: UUID) -> Affected:
    """Count the letters whose latest error is one that their Celery task declares as expected, in `throws`."""
    sql = """
        SELECT l.message_type, count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         WHERE l.failure_detail -> 'detail' -> %(key)s::text = 'true' GROUP BY 1 ORDER BY 2 DESC, 1
    """
    rows = query_items(sql, run_id, key=EXPECTED_KEY)
    return Affected(count=sum(count for _, count in rows), names=[task for task, _ in rows[:MAX_NAMES]])


def find_task_risks(run_id: UUID) -> dict[str, Affected]:
    """Check four risks of Celery tasks in one scan of the run's letters.

    Returns:
        An `Affected` for each of these keys:

        - "linked": The task can start other tasks, such as the rest of a chain.
        - "unchecked": The task's arguments, or the names of its linked tasks, could not be read.
        - "unnamed": The task has positional arguments whose names are unknown.
        - "refused": A worker has refused a recovery because the task's parameters have changed. All the letters with
            the same task and parameter names as the refused letter are counted.
    """
    # The first four columns are the evidence for "linked", "unchecked", "unnamed" and "refused". The rows are ordered
    # by their count (column 5), smallest first.
    # The WHERE clause keeps only the letters that can have one of the risks. For example, a worker can only have
    # refused a letter that has been sent before (`recoveries_total > 0`).
    sql = f"""
        SELECT l.origin ->> 'linked_tasks', l.origin ? 'is_unchecked', {_IS_UNNAMED_SQL}, {SIGNATURE_REFUSAL_SQL},
               count(*)
          FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         -- This keeps the payloads of ordinary letters out of the join.
         WHERE l.origin ?| ARRAY['linked_tasks', 'is_unchecked'] OR l.recoveries_total > 0 OR {_IS_UNNAMED_SQL}
         GROUP BY 1, 2, 3, 4 ORDER BY 5, 1, 4
    """  # noqa: S608 - built from constants
    linked_names: dict[str, None] = {}  # An ordered set. The rarest come first, because they are the surprising ones.
    refusals: Counter[str] = Counter()
    linked_count = unchecked_count = unnamed_count = 0
    for links_json, is_unchecked, is_unnamed, refusal, count in query_items(sql, run_id):
        links = json.loads(links_json or "[]")  # [task name, queue] pairs
        known_names = [f"{name} ({queue})" if queue else name for name, queue in links if name != UNKNOWN_TASK]
        has_unknown_link = len(known_names) < len(links)
        linked_names |= dict.fromkeys(known_names)
        if known_names:
            linked_count += count
        if is_unchecked or has_unknown_link:
            unchecked_count += count
        if is_unnamed:
            unnamed_count += count
        if refusal is not None:
            refusals[refusal] += count
    refused_count = sum(row.letters for row in find_refused_signatures(run_id)) if refusals else 0
    return {
        "linked": Affected(count=linked_count, names=_shorten(list(linked_names), MAX_LINKED_TASKS)),
        "unchecked": Affected(count=unchecked_count),
        "unnamed": Affected(count=unnamed_count),
        "refused": Affected(count=refused_count, names=_shorten(list(refusals), MAX_NAMES)),
    }


def find_warnings(run_id: UUID) -> dict[str, Affected]:
    """Return the distinct warnings of the run's letters, and the number of letters that they affect.

    Returns:
        A dictionary with one of these two keys:

        - "notices", if the run has only notices. It counts the letters with a notice.
        - "warnings" otherwise. It counts the letters whose warnings must be acknowledged, which may be none.
    """
    # `run.warnings` includes the notices, but `run.warned_count` counts only the letters that need an acknowledgement.
    run = RecoveryRun.objects.only("warnings", "warned_count").get(pk=run_id)
    if run.warned_count or not run.warnings:
        return {"warnings": Affected(count=run.warned_count, names=run.warnings)}
    sql = "SELECT count(l.warnings) AS letters FROM items JOIN wh_dead_letters l USING (dead_letter_id)"
    return {"notices": Affected(count=query_items(sql, run_id)[0].letters, names=run.warnings)}


def find_unhandled(type_counts: Sequence[TypeCount], handled: Mapping[str, set[str]]) -> Affected:
    """Count the letters whose message type or perspective no live worker handles.

    `handled` has the names that the live workers handle, by queue. A queue that is not in `handled` is not checked.
    """
    unhandled = {
        lane: count
        for lane, count in _count_by_lane(type_counts).items()
        if lane.queue in handled and lane.name not in handled[lane.queue]
    }
    return _summarize(unhandled)


def find_exchange_changes(run_id: UUID) -> Affected:
    """Count the RabbitMQ letters that could be lost if their consumer retries them after the recovery.

    A recovery reaches its queue through the default exchange, but keeps its original routing key. A consumer may retry
    a message by publishing it to the same exchange with the same key. The default exchange treats the key as a queue
    name. So the retry is at risk whenever the key differs from the name of the letter's queue.
    """
    sources = [name for name, connector in get_connectors().items() if connector.uses_default_exchange]
    sql = f"""
        SELECT count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         WHERE l.source_table = ANY (%(sources)s)
           AND deadletters_keeps_routing_key(l.metadata, l.origin, {DESTINATION_SQL})
    """  # noqa: S608 - built from constants
    if not sources:
        return Affected(count=0)
    return Affected(count=query_items(sql, run_id, sources=sources)[0].count)


def find_unclaimed(type_counts: Sequence[TypeCount]) -> Affected | None:
    """Count the letters from external brokers that would be sent to a queue that has no consumer.

    Each broker is asked about its queues. Return None if one of those requests fails.
    """
    counts: Counter[_Lane] = Counter()
    for source, connector in load_all_connectors().items():
        rows = [row for row in type_counts if row.source == source and row.target]
        try:
            unconsumed = connector.find_unconsumed({row.target for row in rows}) if rows else ()
        except ConnectorError:
            return None
        for row in rows:
            if row.target in unconsumed:
                # This is not a real lane. `_summarize` only shows its name.
                counts[_Lane(OUTBOX, f"{source}: {row.target}")] += row.count
    return _summarize(counts)


def find_rerouted(run_id: UUID) -> Affected:
    """Count the letters that the run would redirect, because an operator has chosen the run's destination.

    The result's `names` are the letters' original destinations.
    """
    sql = """
        SELECT left(l.destination, 500), count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         WHERE l.destination <> %(chosen)s GROUP BY 1 ORDER BY 2 DESC, 1
    """
    chosen = RecoveryRun.objects.values_list("destination", flat=True).get(pk=run_id)
    rows = query_items(sql, run_id, chosen=chosen) if chosen else ()
    return Affected(count=sum(count for _, count in rows), names=[queue for queue, _ in rows[:MAX_NAMES]])


def find_moved(run_id: UUID, type_counts: Sequence[TypeCount]) -> Affected:
    """Count the letters that would go to their old queue, although Celery now routes their task to another queue.

    The result's `names` are the new queues.
    """
    routes = load_routes({row.source for row in type_counts}, {row.type for row in type_counts})
    moved: dict[str, dict[str, str]] = {}  # {source: {task: current queue}}
    for row in type_counts:
        current_queue = routes.get((row.source, row.type), row.target)
        if current_queue != row.target:
            moved.setdefault(row.source, {})[row.type] = current_queue
    # `queue` is where Celery routes the task now. A letter counts if `queue` differs from both of these:
    # - `DESTINATION_SQL`: The queue to which the run would send the letter.
    # - `FAILED_ROUTE_SQL`: Where Celery routed the task at the time of the failure. If this equals `queue`, the route
    #   has not changed, and the task's sender had chosen another queue on purpose.
    sql = f"""
        SELECT queue, count(*) FROM items JOIN wh_dead_letters l USING (dead_letter_id)
         CROSS JOIN LATERAL (SELECT %(moved)s::jsonb -> l.source_table ->> l.message_type) AS moved(queue)
         WHERE queue <> {DESTINATION_SQL} AND queue IS DISTINCT FROM {FAILED_ROUTE_SQL}
         GROUP BY 1 ORDER BY 2 DESC, 1
    """  # noqa: S608 - built from constants
    rows = query_items(sql, run_id, moved=json.dumps(moved)) if moved else ()
    return Affected(count=sum(count for _, count in rows), names=[queue for queue, _ in rows[:MAX_NAMES]])


def find_paused(type_counts: Sequence[TypeCount], now: datetime) -> Affected:
    """Count the letters whose queue, message type, destination or perspective is paused."""
    lanes = _count_by_lane(type_counts)
    paused: dict[_Lane, int] = {}
    for queue in (INBOX, OUTBOX, PERSPECTIVES):
        names = {lane.name for lane in lanes if lane.queue == queue}
        if not names:
            continue
        # `exclude_paused` returns the names that are not paused.
        paused_names = names - pauses.exclude_paused(queue, names, now)
        for name in paused_names:
            paused[_Lane(queue, name)] = lanes[_Lane(queue, name)]
    return _summarize(paused)


def find_unreachable(type_counts: Sequence[TypeCount]) -> Affected:
    """Count the letters whose outbox destination is unreachable, according to its circuit breaker."""
    lanes = _count_by_lane(row for row in type_counts if row.target)
    destinations = Destination.objects.filter(name__in=[lane.name for lane in lanes if lane.queue == OUTBOX])
    # A closed circuit is the healthy state.
    names = destinations.exclude(state=CircuitState.CLOSED).values_list("name", flat=True)
    return _summarize({_Lane(OUTBOX, name): lanes[_Lane(OUTBOX, name)] for name in names})


def _count_by_lane(type_counts: Iterable[TypeCount]) -> Counter[_Lane]:
    """Count the letters by the queue and the lane of their recovery.

    A letter that a connector has imported is recovered through the outbox, with that connector as the destination. A
    message that this project received from a broker (the source `BROKER`) is recovered through the inbox.
    """
    connectors = load_all_connectors()
    counts: Counter[_Lane] = Counter()
    for row in type_counts:
        if connector := connectors.get(row.source):
            prefix = REMOTE_PREFIX if isinstance(connector, RemoteConnector) else CONNECTOR_PREFIX
            lane = _Lane(OUTBOX, prefix + row.source)
        elif row.source in (INBOX, BROKER):
            lane = _Lane(INBOX, row.type)
        else:  # The outbox or the perspectives, whose `target` is the destination or the perspective.
            lane = _Lane(row.source, row.target or row.type)
        counts[lane] += row.count
    return counts


def _summarize(counts: Mapping[_Lane, int]) -> Affected:
    """Return the total of the counts, with the names of the lanes that have the most letters."""
    lanes = sorted(counts, key=lambda lane: (-counts[lane], lane.name))
    distinct_names = list(dict.fromkeys(lane.name for lane in lanes))
    return Affected(count=sum(counts.values()), names=distinct_names[:MAX_NAMES])


def _shorten(names: list[str], limit: int) -> list[str]:
    if len(names) > limit:
        return [*names[:limit], "…"]
    return names
