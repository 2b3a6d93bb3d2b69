"""Count the queued and retrying messages of each lane.

`list_lanes` describes every lane of one queue table. `get_retrying` finds the lanes with the most retrying messages in
several tables. In the SQL, `_render` replaces `table` and `lane` with a source's table and its lane column,
and `queue` with the name of the queue of `lanes.key`.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from django.db.models import Sum
from django.db.models.functions import Left

from deadletters.base.filters import CursorPage
from deadletters.connectors.celery.task_counts import get_task_name, read_latest
from deadletters.contents.payloads.page_errors import hide_in_message_errors
from deadletters.live_queues.queries import pauses, workers
from deadletters.live_queues.queries.messages import LOADED_ERROR_LENGTH, get_queued, shorten_error
from deadletters.models import TaskCount
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SOURCES
from queues.db import Row, as_dict, fetch_all, fetch_distinct, fetch_value
from queues.models import Perspective, Source, SourcePause

MAX_LANES = 200
MAX_EXACT_DEPTH = 50_000
COUNT_CAP = 1_000
"""The limit on each lane's waiting and delayed counts, if the queue has more than `MAX_EXACT_DEPTH` messages."""
HOURS = 24
HIGH_FAILURE_RATE = 0.1
MAX_ERRORS = 20
"""How many lanes of a source get their `error_line`. To mask an error, its message's payload has to be read."""
MAX_CHECKED_LANES = 1_000
"""How many lanes of a source are examined when looking for messages that no worker runs."""

# As in `get_queued`, `cycle > 0` is always true. It lets PostgreSQL use the dashboard's partial indexes.
_IS_QUEUED = "processed_at IS NULL AND cycle > 0"
_IS_RETRYING = f"{_IS_QUEUED} AND failing_since IS NOT NULL"

# ORDER BY makes the planner use the index. Otherwise it may scan the table, expecting to find a match early.
_ANY_RETRYING_SQL = f"(SELECT true FROM {{table}} WHERE {_IS_RETRYING} ORDER BY {{lane}} LIMIT 1)"  # noqa: S608 - constants

_ANY_WITHOUT_DESTINATION_SQL = f"""
SELECT (SELECT true FROM {OUTBOX} WHERE destination IS NULL AND {_IS_QUEUED}
         ORDER BY destination, scheduled_for LIMIT 1)
"""  # noqa: S608 - built from constants

_RETRYING_SQL = f"""
SELECT '{{table}}' AS source, {{lane}}::text AS key, count(*) AS retrying, min(failing_since) AS failing_since
  FROM {{table}} WHERE {_IS_RETRYING} GROUP BY {{lane}}
"""  # noqa: S608 - built from constants

# The lanes in `keys` that have a due message. The index of retrying messages has no due time, so only the 100 that
# have been failing longest are examined. Without a worker, each of them is due after one backoff.
_WITH_DUE_SQL = f"""
SELECT key FROM unnest(%(keys)s::text[]) AS lanes(key)
 WHERE (SELECT true FROM {{table}}
         WHERE {{lane}} = lanes.key AND {_IS_QUEUED} AND failing_since IS NULL AND scheduled_for <= %(now)s
         ORDER BY {{lane}}, scheduled_for LIMIT 1)
    OR (SELECT min(scheduled_for) FROM (
            SELECT scheduled_for FROM {{table}} WHERE {{lane}} = lanes.key AND {_IS_RETRYING}
             ORDER BY {{lane}}, failing_since LIMIT 100) w) <= %(now)s
"""  # noqa: S608 - built from constants

# For each lane in `keys`, counts the messages that are not retrying: those that are due, due later, or blocked. It
# examines up to `limit` messages whose own time has come, and as many others.
# `is_key` is `= lanes.key`, or `IS NULL` for the key None. One condition for both cases could not use the index.
# `held` and `postponed` save the lookups for ordinary streams. If one of them is cut short, every stream is looked up.
_NOT_RETRYING_SQL = f"""
WITH held AS (
    SELECT stream_id FROM wh_streams WHERE held_by IS NOT NULL LIMIT {MAX_EXACT_DEPTH}
), postponed AS (
    SELECT stream_id FROM {{table}} WHERE {_IS_QUEUED} AND scheduled_for > %(now)s
     ORDER BY scheduled_for LIMIT {MAX_EXACT_DEPTH}
)
SELECT lanes.key, counts.* FROM unnest(%(keys)s::text[]) AS lanes(key) CROSS JOIN LATERAL (
    WITH scanned AS (
        (SELECT scheduled_for, stream_id, position FROM {{table}}
          WHERE {{lane}} {{is_key}} AND {_IS_QUEUED} AND failing_since IS NULL AND scheduled_for <= %(now)s
          ORDER BY {{lane}}, scheduled_for LIMIT %(limit)s)
        UNION ALL
        (SELECT scheduled_for, stream_id, position FROM {{table}}
          WHERE {{lane}} {{is_key}} AND {_IS_QUEUED} AND failing_since IS NULL AND scheduled_for > %(now)s
          ORDER BY {{lane}}, scheduled_for DESC LIMIT %(limit)s)
    ), streams AS MATERIALIZED (
        SELECT stream_id,
               CASE WHEN stream_id IN (SELECT * FROM held) OR (SELECT count(*) FROM held) = {MAX_EXACT_DEPTH}
                    THEN queues_blocked_after_{{table}}({{queue}}, stream_id) END AS blocked_after,
               CASE WHEN min(scheduled_for) <= %(now)s AND (
                         stream_id IN (SELECT * FROM postponed) OR (SELECT count(*) FROM postponed) = {MAX_EXACT_DEPTH})
                    THEN queues_delayed_after_{{table}}({{queue}}, stream_id, %(now)s) END AS delayed_after
          FROM scanned WHERE stream_id IS NOT NULL GROUP BY stream_id
    ), states AS (
        SELECT scheduled_for, CASE WHEN position > blocked_after THEN 'blocked'
                                   WHEN scheduled_for > %(now)s OR position > delayed_after THEN 'delayed'
                                   ELSE 'waiting' END AS state
          FROM scanned LEFT JOIN streams USING (stream_id)
    )
    SELECT count(*) FILTER (WHERE state = 'waiting') AS waiting, count(*) FILTER (WHERE state = 'delayed') AS delayed,
           count(*) FILTER (WHERE state = 'blocked') AS blocked,
           min(scheduled_for) FILTER (WHERE state = 'waiting') AS oldest_due_at,
           count(*) FILTER (WHERE scheduled_for <= %(now)s) = %(limit)s
           AND count(*) FILTER (WHERE state = 'waiting') < %(limit)s AS is_partial
      FROM states) counts
"""  # noqa: S608 - built from constants


@dataclass(frozen=True, kw_only=True)
class Lane:
    """The message counts of one lane.

    Attributes:
        key: The lane's value in the queue table, or None for outbox messages without a destination.
        name: The name to show, not yet masked. It equals `key`, except that a renamed perspective has its newest name.
        retrying: The exact number of retrying messages.
        failing_since: The earliest time at which one of the retrying messages began to fail.
        error_line: The error of the retrying message that began to fail most recently.
        waiting, delayed, blocked: The numbers of messages that are not retrying, and that are due, are due later, or
            wait behind a dead letter. `queues/sql/stream_blocks.sql` defines *due*.
        count_cap: The limit at which these three stop counting. A higher value means "more than this".
        is_partial: The three counts have shared that limit, so each is only a lower bound.
        oldest_due_at: The earliest due time of the waiting messages.
        successes, failures: The numbers of attempts in each of the last `HOURS` hours, oldest first.
        mean_ms: The mean duration of those attempts. If there are none, that of the latest hours with a success.
    """

    source: str
    key: str | None
    name: str = ""
    retrying: int = 0
    failing_since: datetime | None = None
    error_line: str = ""
    pause: SourcePause | None = None
    waiting: int = 0
    delayed: int = 0
    blocked: int = 0
    count_cap: int = COUNT_CAP
    is_partial: bool = False
    oldest_due_at: datetime | None = None
    successes: Sequence[int] = ()
    failures: Sequence[int] = ()
    mean_ms: float | None = None
    last_success_at: datetime | None = None

    @property
    def oldest_at(self) -> datetime | None:
        """The earliest time at which one of the lane's messages became due or began to fail, or None if none has."""
        return min(filter(None, (self.oldest_due_at, self.failing_since)), default=None)

    @property
    def has_messages(self) -> bool:
        return bool(self.waiting or self.retrying or self.delayed or self.blocked)

    @property
    def attempts(self) -> int:
        return sum(self.successes) + sum(self.failures)

    @property
    def failure_rate(self) -> float:
        """The fraction of the attempts that failed, or 0 if there were none."""
        return sum(self.failures) / (self.attempts or 1)

    @property
    def fails_often(self) -> bool:
        return self.failure_rate >= HIGH_FAILURE_RATE


@dataclass(frozen=True, kw_only=True)
class Retrying:
    """A summary of the messages that are retrying, by lane.

    Attributes:
        lanes: The lanes with the most retrying messages.
        lane_count: The number of lanes that have retrying messages, including those that `lanes` omits.
        total: The number of retrying messages in all lanes.
    """

    lanes: Sequence[Lane]
    lane_count: int
    total: int

    @property
    def omitted(self) -> int:
        return self.lane_count - len(self.lanes)


def is_any_retrying() -> bool:
    """Return True if a message of any queue is retrying."""
    tests = (_render(_ANY_RETRYING_SQL, source) for source in SOURCES)
    return bool(fetch_value(f"SELECT coalesce({', '.join(tests)})"))


def get_retrying(sources: Sequence[str], *, now: datetime, limit: int) -> Retrying:
    """Count the retrying messages in `sources`, and describe the `limit` lanes that have the most of them.

    Each returned lane has its name, its pause and its `error_line`.
    """
    rows = _count_retrying(sources, limit)
    lanes = []
    for source in {row.source for row in rows}:
        of_source = [_build_retrying_lane(row) for row in rows if row.source == source]
        lanes += _add_errors(source, _add_names_and_pauses(source, of_source, now))
    lanes.sort(key=lambda lane: (-lane.retrying, lane.name))
    if not rows:
        return Retrying(lanes=lanes, lane_count=0, total=0)
    return Retrying(lanes=lanes, lane_count=rows[0].lanes, total=rows[0].total)


def list_lanes(source: str, *, depth: int | None, now: datetime, extra_keys: Sequence[str] = ()) -> CursorPage[Lane]:
    """Return the message types, destinations or perspectives of a source, each as a `Lane` with its counts.

    The lanes in `extra_keys` are always listed. Up to `MAX_LANES` others are listed if they have messages, had
    attempts in the last `HOURS` hours or have a handler, in that order, and starting with retrying messages. The
    page's `total` is the number of retrying messages, not of lanes.

    `depth` is the number of messages in the source, or None if it is unknown. Up to a depth of `MAX_EXACT_DEPTH`, all
    counts are exact. With a greater or unknown depth, the counts of waiting and delayed messages stop at `COUNT_CAP`.
    """
    limit = len(extra_keys) + MAX_LANES + 1
    retrying = _count_retrying([source], limit, first=extra_keys)
    by_key = {row.key: _build_retrying_lane(row) for row in retrying}
    column = pauses.LANE_FIELDS[Source(source)]
    current_hour = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    hours = [current_hour - timedelta(hours=age) for age in reversed(range(HOURS))]
    # `TaskCount` has the hourly numbers of attempts. Its `task` column names the lane.
    counts = TaskCount.objects.filter(source=source, hour__in=hours)
    by_failures = counts.values("task").annotate(failures=Sum("failed_attempts")).order_by("-failures", "task")
    attempted_keys = [row["task"] for row in by_failures[:limit]]
    queued_keys = fetch_distinct(source, column, where=_IS_QUEUED, limit=limit)
    if source == OUTBOX and fetch_value(_ANY_WITHOUT_DESTINATION_SQL):  # `fetch_distinct` leaves out NULL.
        queued_keys.insert(0, None)
    handled_keys = workers.list_handlers() if source == INBOX else []
    for key in (*queued_keys, *attempted_keys, *handled_keys, *extra_keys):
        by_key.setdefault(key, Lane(source=source, key=key))
    if not by_key:
        return CursorPage(rows=[], total=0)

    other_keys = [key for key in by_key if key not in extra_keys]
    for key in other_keys[MAX_LANES:]:
        del by_key[key]
    lanes = _add_errors(source, _add_names_and_pauses(source, list(by_key.values()), now))
    cap = COUNT_CAP if depth is None or depth > MAX_EXACT_DEPTH else MAX_EXACT_DEPTH
    not_retrying = _count_not_retrying(source, [lane.key for lane in lanes], now=now, limit=cap + 1)

    rows = [replace(lane, **not_retrying[lane.key], count_cap=cap) for lane in _add_attempts(source, lanes, hours)]
    return CursorPage(
        rows=rows,
        total=retrying[0].total if retrying else 0,
        truncated=len(other_keys) > MAX_LANES,
        scan_limit=len(rows),
    )


def find_unserved_lanes(source: str, all_workers: Sequence[Any], *, now: datetime) -> dict[str, str]:
    """Return the lanes that have due messages and are not paused, but that no live worker runs.

    `workers.find_unserved` explains `all_workers` and the result.
    """
    if source not in (INBOX, PERSPECTIVES):
        return {}
    column = pauses.LANE_FIELDS[Source(source)]
    candidates = fetch_distinct(source, column, where=_IS_QUEUED, limit=MAX_CHECKED_LANES)
    unserved = workers.find_unserved(all_workers, source, candidates)
    if not unserved:
        return {}
    params: dict[str, Any] = {"keys": list(unserved), "now": now}
    due_lanes = {row.key for row in fetch_all(_render(_WITH_DUE_SQL, source), params)}
    return {lane: unserved[lane] for lane in sorted(pauses.exclude_paused(source, due_lanes, now))}


def _render(sql: str, source: str, **fragments: str) -> str:
    queue = f"'{source}:' || lanes.key" if source == PERSPECTIVES else f"'{source}'"
    return sql.format(table=source, lane=pauses.LANE_FIELDS[Source(source)], queue=queue, **fragments)


def _count_not_retrying(
    source: str, keys: Sequence[str | None], *, now: datetime, limit: int
) -> dict[str | None, dict[str, Any]]:
    """Return the `Lane` fields for the messages that are not retrying, by key. Each count stops at `limit`."""
    params: dict[str, Any] = {"now": now, "limit": limit}
    rows = fetch_all(_render(_NOT_RETRYING_SQL, source, is_key="= lanes.key"), params | {"keys": keys})
    if None in keys:  # This row replaces the one for None above, which has matched no message.
        rows += fetch_all(_render(_NOT_RETRYING_SQL, source, is_key="IS NULL"), params | {"keys": [None]})
    return {row.key: as_dict(row, without="key") for row in rows}


def _count_retrying(sources: Sequence[str], limit: int, first: Sequence[str] = ()) -> list[Row]:
    """Return a row for each of the `limit` lanes with the most retrying messages, starting with the keys in `first`.

    Every row also has two overall figures, which ignore `limit`: the number of `lanes` with retrying messages, and the
    `total` number of those messages.
    """
    if not sources:
        return []
    by_lane = " UNION ALL ".join(_render(_RETRYING_SQL, source) for source in sources)
    sql = f"""
        SELECT *, count(*) OVER () AS lanes, (sum(retrying) OVER ())::bigint AS total FROM ({by_lane}) l
         ORDER BY (key = ANY (%s::text[])) IS TRUE DESC, retrying DESC, key LIMIT %s
    """  # noqa: S608 - built from constants
    return fetch_all(sql, [list(first), limit])


def _build_retrying_lane(row: Row) -> Lane:
    return Lane(source=row.source, key=row.key, retrying=row.retrying, failing_since=row.failing_since)


def _add_names_and_pauses(source: str, lanes: Sequence[Lane], now: datetime) -> list[Lane]:
    keys = {lane.key or "" for lane in lanes}
    names: dict[str, str] = {}
    if source == PERSPECTIVES:
        names = {perspective.key: perspective.name for perspective in Perspective.objects.filter(pk__in=keys)}
    lane_pauses = pauses.get_for_lanes(source, keys, now)
    named_lanes = []
    for lane in lanes:
        key = lane.key or ""
        named_lanes.append(replace(lane, name=names.get(key, key), pause=lane_pauses.get(key)))
    return named_lanes


def _add_attempts(source: str, lanes: Sequence[Lane], hours: Sequence[datetime]) -> list[Lane]:
    """Return the lanes with their attempts in each of `hours`, their mean duration and their last success."""
    tasks = {lane.key: get_task_name(lane.key or "") for lane in lanes}
    counts = TaskCount.objects.filter(source=source, hour__in=hours, task__in=tasks.values())
    columns = ("task", "hour", "succeeded", "logged_error", "failed_attempts", "timed_attempts", "duration_ms")
    by_task = defaultdict(list)
    for count in counts.values_list(*columns, named=True):
        by_task[count.task].append(count)
    latest = read_latest({(source, task) for task in tasks.values()})

    counted_lanes = []
    for lane in lanes:
        task = tasks[lane.key]
        # `logged_error` counts the attempts that logged an error but did not fail, so they are successes here.
        successes = {count.hour: count.succeeded + count.logged_error for count in by_task[task]}
        failures = {count.hour: count.failed_attempts for count in by_task[task]}
        mean_ms = latest[source, task].mean_ms
        if timed_attempts := sum(count.timed_attempts for count in by_task[task]):
            mean_ms = sum(count.duration_ms for count in by_task[task]) / timed_attempts
        counted_lanes.append(
            replace(
                lane,
                successes=tuple(successes.get(hour, 0) for hour in hours),
                failures=tuple(failures.get(hour, 0) for hour in hours),
                mean_ms=mean_ms,
                last_success_at=latest[source, task].success_at,
            )
        )
    return counted_lanes


def _add_errors(source: str, lanes: Sequence[Lane]) -> list[Lane]:
    """Return the lanes, with `error_line` set for the first `MAX_ERRORS` that have retrying messages."""
    keys = [lane.key for lane in lanes if lane.retrying][:MAX_ERRORS]
    if not keys:
        return list(lanes)
    column = pauses.LANE_FIELDS[Source(source)]
    retrying = get_queued(source).filter(failing_since__isnull=False).order_by(f"-{column}", "-failing_since")
    retrying = retrying.values_list(column, "pk", Left("error", LOADED_ERROR_LENGTH))
    # One subquery for each lane finds its latest message. UNION ALL combines them into one query.
    first, *others = [retrying.filter(**{column: key})[:1] for key in keys]
    latest = {key: (pk, error) for key, pk, error in (first.union(*others, all=True) if others else first) if error}
    errors = hide_in_message_errors(source, list(latest.values()))
    error_lines = {key: shorten_error(errors[pk, error]) for key, (pk, error) in latest.items()}
    return [replace(lane, error_line=error_lines.get(lane.key, "")) for lane in lanes]
