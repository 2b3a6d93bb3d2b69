"""Count and summarise the letters that a run would send, for the preview that an operator reads before starting it.

To bound their cost, most queries cover only the first `MAX_ITEMS` waiting items. `query_items` provides those items by
putting `WITH items AS (...)` in front of a query. A query that needs more CTEs therefore starts with a comma.

The `*_SQL` constants are fragments of queries. In them, `l` is the letter's row in `wh_dead_letters`.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from django.utils.translation import gettext as _

from deadletters.client.messaging.messages import SIGNATURE_CHANGED
from deadletters.connectors.registry import get_connectors
from deadletters.models import Disposition, ItemState, RecoveryItem, RecoveryStatus
from queues.db import Row, fetch_all

MAX_ITEMS = 100_000
MAX_TYPE_COUNTS = 1_000
MAX_SIGNATURES = 20

# An item's `cycle` and `row_version` are copies of the letter's two change counters, taken when the run selected the
# letter. If either differs from the letter's current value, the letter has changed since.
ITEMS_CTE = """
WITH items AS MATERIALIZED (
    SELECT dead_letter_id, position, stream_id, cycle, row_version, call_id FROM deadletters_recovery_items
     WHERE run_id = %(run)s AND state = 'waiting' ORDER BY position LIMIT %(max_items)s)
"""
# Where the letter would be sent: to the destination that was chosen for the run, or else to its own.
DESTINATION_SQL = """
coalesce((SELECT nullif(destination, '') FROM deadletters_recovery_runs WHERE run_id = %(run)s), l.destination)
"""
SIGNATURE_SQL = "jsonb_build_array(source_table, message_type, metadata -> 'parameters')::text"
# True if the letter's destination delivers all its messages in order, even those without a stream. Celery tasks are
# excluded. The parameter `ordered_sources` is the result of `list_ordered_sources`.
KEEPS_ORDER_SQL = """
l.source_table = ANY (%(ordered_sources)s) AND l.origin ->> 'message_format' IS DISTINCT FROM 'celery'
"""
# True if the letter may not return (`WarningCode.MAY_NOT_RETURN`).
MAY_NOT_RETURN_SQL = """(l.warnings @> '[{"code": "may_not_return"}]') IS TRUE"""
# The worker's explanation, if it refused the letter's last recovery because the task's parameters have changed.
# Otherwise NULL. The CASE also gives NULL for these letters:
# - Letters that were never sent (`recoveries_total` is 0).
# - Letters that have changed since the run selected them, whose refusal could be newer than the operator's preview.
SIGNATURE_REFUSAL_SQL = f"""
CASE WHEN l.recoveries_total > 0 AND l.row_version = items.row_version THEN (
     SELECT t.refusal_text FROM deadletters_get_refusal(l.dead_letter_id) t
      WHERE t.refusal_code = '{SIGNATURE_CHANGED}')
END"""  # noqa: S608 - built from constants
# Why the letter of the item `i` may not be sent, or NULL if it may.
#
# 1. A letter that was changed or deleted after the run selected it is 'changed'.
# 2. `deadletters_get_rejection` is called only if the letter could be rejected, which means one of these:
#    - Its status is not `PENDING` (open).
#    - It may have warnings, such as that its task is still running.
#    - An operator has asked to hold it or give it up, for example (`operator_disposition`).
#    - A background job is still applying some group's hold, or its release, to the letters.
#
# The first call of that function ignores holds (`include_held` is true). If it finds no rejection, a second call
# respects them. So a letter counts as held only if the hold is the only reason.
_REJECTION_SQL = f"""
CASE WHEN (l.cycle, l.row_version) IS DISTINCT FROM (i.cycle, i.row_version) THEN 'changed'
     WHEN l.recovery_status <> {RecoveryStatus.PENDING} OR deadletters_may_have_warnings(l)
          OR l.operator_disposition <> {Disposition.NONE}
          OR EXISTS (SELECT FROM deadletters_policy_update_jobs WHERE group_id IS NOT NULL)
     THEN (SELECT r.rejection FROM unnest(ARRAY[true, false]) AS include_held,
                  deadletters_get_rejection(
                      p_letter => l.dead_letter_id, p_cycle => NULL, p_row_version => NULL, p_kind => 'manual',
                      p_include_held => include_held, p_confirmed_at => now(), p_run => NULL, p_now => now()) r
            WHERE r.rejection IS NOT NULL LIMIT 1)
END"""  # noqa: S608 - built from constants


@dataclass(frozen=True)
class TypeCount:
    """The number of a run's letters that have the same source, message type and target.

    The `target` is the letters' destination or perspective, or "" if they have neither.
    """

    source: str
    type: str
    target: str
    count: int


@dataclass(frozen=True)
class ErrorCount:
    """The number of a run's letters that have the same error fingerprint.

    `last_failed_at` is the latest failure of any letter with that fingerprint, including letters outside the run.
    """

    fingerprint: str
    count: int
    last_failed_at: datetime | None


@dataclass(frozen=True)
class AgeSummary:
    """How long ago a run's letters were dead-lettered.

    `buckets` is a histogram of (label, count) pairs. `oldest` and `newest` are the earliest and the latest
    `dead_lettered_at`, or None if there are no letters.
    """

    buckets: Sequence[tuple[str, int]]
    oldest: datetime | None
    newest: datetime | None


@dataclass(frozen=True)
class Unsendable:
    """The numbers of letters that a run would skip, by reason.

    Attributes:
        changed: Letters that have changed since the run selected them. This count also includes every reason other than
            the two below.
        held: Letters that are held.
        in_flight: Letters whose task may still be running elsewhere.
    """

    changed: int
    held: int
    in_flight: int


@dataclass(frozen=True)
class IdenticalCalls:
    """The number of a run's letters that would call the same task with the same arguments as another letter.

    `calls` is the number of distinct calls among them. For example, three copies of one call and two copies of another
    make 5 `letters` and 2 `calls`.
    """

    letters: int
    calls: int

    def describe(self) -> str:
        numbers = {"letters": f"{self.letters:,}", "calls": f"{self.calls:,}"}
        if self.calls == 1:
            return _("%(letters)s letters are the same call") % numbers
        return _("%(letters)s letters are copies of %(calls)s calls") % numbers


@dataclass(frozen=True)
class Order:
    """The facts that decide whether a run's letters will be processed in their original order.

    Attributes:
        streams: The number of streams (ordered sequences of messages) that the letters belong to.
        unordered: The number of letters that can be processed in any order. They have no stream, and their destination
            does not keep messages in order.
        has_early_canaries: True if a canary may be sent ahead of older letters, to a destination that keeps messages in
            order.
    """

    streams: int
    unordered: int
    has_early_canaries: bool

    def describe(self) -> str:
        if self.has_early_canaries:
            return _(
                "Oldest first, but the order cannot be kept: a letter whose failure might not be reported goes first."
            )
        if self.unordered > 1:
            return _("Oldest first, but the order cannot be kept: letters without a stream are processed in parallel.")
        return _("Oldest first.")


def list_ordered_sources() -> list[str]:
    """Return the sources whose destinations keep the order of all messages."""
    return [name for name, connector in get_connectors().items() if connector.keeps_order]


def query_items(sql: str, run_id: UUID, **params: Any) -> Sequence[Row]:
    """Run `sql` with the run's first `MAX_ITEMS` waiting items available as the CTE `items`, and return its rows.

    `sql` can use the parameter `run`, which is the run's ID, and those in `params`.
    """
    return fetch_all(ITEMS_CTE + sql, {"run": run_id, "max_items": MAX_ITEMS, **params})


def is_truncated(run_id: UUID) -> bool:
    """Return True if the preview covers only part of a run, because more than `MAX_ITEMS` letters are unsent."""
    waiting = RecoveryItem.objects.filter(run=run_id, state=ItemState.WAITING).order_by("position")
    return waiting[MAX_ITEMS : MAX_ITEMS + 1].exists()


def count_by_type(run_id: UUID) -> Sequence[TypeCount]:
    """Count a run's letters by source, message type and destination or perspective, largest count first."""
    sql = f"""
        SELECT l.source_table AS source, left(l.message_type, 500) AS type,
               left(coalesce({DESTINATION_SQL}, l.perspective_name, ''), 500) AS target, sum(l.count)::bigint AS count
          FROM (SELECT source_table, message_type, destination, perspective_name, count(*)
                  FROM items JOIN wh_dead_letters USING (dead_letter_id) GROUP BY 1, 2, 3, 4) l
         GROUP BY 1, 2, 3 ORDER BY 4 DESC, 1, 2, 3 LIMIT %(limit)s
    """  # noqa: S608 - built from constants
    return [TypeCount(**row._asdict()) for row in query_items(sql, run_id, limit=MAX_TYPE_COUNTS)]


def summarize_failures(run_id: UUID, now: datetime) -> tuple[Sequence[ErrorCount], AgeSummary]:
    """Return the counts of a run's letters by error fingerprint (largest first), and a summary of their ages."""
    labels = [_("under 1 hour"), _("under 1 day"), _("under 7 days"), _("under 30 days"), _("older")]
    bounds = [timedelta(hours=1), timedelta(days=1), timedelta(days=7), timedelta(days=30)]
    # One row for each fingerprint and age bucket. `width_bucket` returns the index of the bucket in `labels`.
    sql = """
        SELECT l.error_fingerprint AS fingerprint, l.error_fingerprint_version AS version,
               width_bucket(%(now)s - l.dead_lettered_at, %(bounds)s::interval[]) AS bucket, count(*) AS letters,
               min(l.dead_lettered_at) AS oldest, max(l.dead_lettered_at) AS newest,
               (SELECT d.dead_lettered_at FROM wh_dead_letters d
                 WHERE d.error_fingerprint = l.error_fingerprint AND d.dead_lettered_at IS NOT NULL
                   AND d.error_fingerprint_version = l.error_fingerprint_version
                 ORDER BY 1 DESC LIMIT 1) AS last_failed_at
          FROM items JOIN wh_dead_letters l USING (dead_letter_id) GROUP BY 1, 2, 3 ORDER BY 1
    """
    rows = query_items(sql, run_id, now=now, bounds=bounds)
    by_error: Counter[tuple[str, int, datetime | None]] = Counter()
    by_age: Counter[int] = Counter()
    for row in rows:
        by_age[row.bucket] += row.letters
        if row.fingerprint is not None:
            by_error[row.fingerprint, row.version, row.last_failed_at] += row.letters
    errors = [
        ErrorCount(fingerprint, count, last_failed_at)
        for (fingerprint, _version, last_failed_at), count in by_error.most_common()
    ]
    ages = AgeSummary(
        buckets=[(label, by_age[bucket]) for bucket, label in enumerate(labels)],
        oldest=min((row.oldest for row in rows), default=None),
        newest=max((row.newest for row in rows), default=None),
    )
    return errors, ages


def summarize_order(run_id: UUID) -> Order:
    """Find out whether a run's letters will be processed in their original order. `Order` explains the result."""
    # `destinations` has one row for each destination that keeps its messages in order.
    # `has_early_canaries` is true if only some of a destination's letters match `MAY_NOT_RETURN_SQL`. Those letters get
    # a canary of their own, which may overtake older letters.
    # `unordered` counts the letters without a stream, minus those that go to one of `destinations`.
    sql = f"""
        , destinations AS MATERIALIZED (
            SELECT count(*) FILTER (WHERE items.stream_id IS NULL) AS without_stream,
                   bool_or({MAY_NOT_RETURN_SQL}) AND NOT bool_and({MAY_NOT_RETURN_SQL}) AS has_early_canaries
              FROM items JOIN wh_dead_letters l USING (dead_letter_id)
             WHERE {KEEPS_ORDER_SQL} GROUP BY {DESTINATION_SQL}
        )
        SELECT count(DISTINCT stream_id) AS streams,
               count(*) - count(stream_id)
               - (SELECT coalesce(sum(without_stream), 0)::bigint FROM destinations) AS unordered,
               EXISTS (SELECT FROM destinations WHERE has_early_canaries) AS has_early_canaries
          FROM items
    """  # noqa: S608 - built from constants
    row = query_items(sql, run_id, ordered_sources=list_ordered_sources())[0]
    return Order(**row._asdict())


def count_identical_calls(run_id: UUID) -> IdenticalCalls:
    """Count the run's waiting letters that would call the same task with the same arguments as another one.

    This count covers the whole run, not only the first `MAX_ITEMS` letters.
    """
    sql = """
        SELECT coalesce(sum(letters), 0)::integer AS letters, count(*) AS calls
          FROM (SELECT count(*) AS letters FROM deadletters_recovery_items
                 WHERE run_id = %s AND state = 'waiting' AND call_id IS NOT NULL
                 GROUP BY call_id HAVING count(*) > 1) calls
    """
    return IdenticalCalls(**fetch_all(sql, [run_id])[0]._asdict())


def find_refused_signatures(run_id: UUID) -> Sequence[Row]:
    """Group the run's letters by signature, and return the signatures that have a letter which a worker has refused.

    A worker can refuse a recovery if the task's parameters have changed since the letter failed. For the signatures
    returned here, the operator can choose to pass the arguments by name or by position.

    Returns:
        Up to `MAX_SIGNATURES` rows, most letters first, with these fields:

        - `signature`: The signature, as the text of a JSON array.
        - `letters`: The number of letters with this signature, whether or not they were refused.
        - `held`: How many of those letters are held.
        - `fits_by_name`: True if the worker would accept the arguments of a refused letter by name.
        - `letter_id`: One of the refused letters, as an example.
    """
    # `t` is the letter's refusal, or NULLs if it has none. `OFFSET 0` keeps PostgreSQL from inlining that subquery.
    # `array_agg(...)[1]` picks the example. It prefers a letter whose arguments fit by name, then a refusal that lists
    # the worker's parameter names, and then the newest refusal.
    sql = f"""
        SELECT {SIGNATURE_SQL} AS signature, count(*) AS letters, bool_or(t.fits_by_name) AS fits_by_name,
               count(*) FILTER (WHERE l.recovery_status = {RecoveryStatus.HELD}) AS held,
               (array_agg(t.dead_letter_id ORDER BY t.fits_by_name DESC, t.refusal_parameters IS NULL, t.id DESC)
                FILTER (WHERE t.id IS NOT NULL))[1] AS letter_id
          FROM items JOIN wh_dead_letters l USING (dead_letter_id)
          LEFT JOIN LATERAL (SELECT * FROM deadletters_get_refusal(l.dead_letter_id)
                              WHERE {SIGNATURE_REFUSAL_SQL} IS NOT NULL OFFSET 0) t ON true
         GROUP BY 1 HAVING count(t.id) > 0 ORDER BY 2 DESC, 1 LIMIT %(limit)s
    """  # noqa: S608 - built from constants
    return query_items(sql, run_id, limit=MAX_SIGNATURES)


def count_unsendable(run_id: UUID) -> Unsendable:
    """Count the letters that would be skipped if the run started now, without `Plan.include_held`."""
    # `OFFSET 0` keeps PostgreSQL from inlining the subquery, which would repeat the calls for each of the three counts.
    sql = f"""
        SELECT count(*) FILTER (WHERE rejection NOT IN ('held', 'in_flight')) AS changed,
               count(*) FILTER (WHERE rejection = 'held') AS held,
               count(*) FILTER (WHERE rejection = 'in_flight') AS in_flight
          FROM (SELECT {_REJECTION_SQL} AS rejection
                  FROM items i LEFT JOIN wh_dead_letters l USING (dead_letter_id) OFFSET 0) letters
    """  # noqa: S608 - built from constants
    return Unsendable(**query_items(sql, run_id)[0]._asdict())


class Obstacles(NamedTuple):
    """The facts about one waiting letter for which a run may skip it.

    Attributes:
        rejection: See `_REJECTION_SQL`.
        has_warnings: The letter has a warning that an operator must acknowledge.
        blocker_id: The earlier letter that blocks its stream.
        is_blocker_waiting: That letter is waiting in the same run.
        call_id: The hash that identical calls share.
    """

    letter_id: UUID
    rejection: str | None
    has_warnings: bool | None
    blocker_id: UUID | None
    is_blocker_waiting: bool
    call_id: UUID | None


def list_obstacles(run_id: UUID, *, with_warnings: bool, with_calls: bool) -> list[Obstacles]:
    """Return the run's letters that have any obstacle. Warnings and calls are only read if they are asked for."""
    sql = f"""
        SELECT letter_id, rejection, has_warnings, blocker_id,
               blocker_id IS NOT NULL AND EXISTS (
                   SELECT FROM deadletters_recovery_items b
                    WHERE b.run_id = %(run)s AND b.dead_letter_id = blocker_id AND (b.state = 'waiting') IS TRUE
                   OFFSET 0) AS is_blocker_waiting,
               call_id
          FROM (SELECT i.dead_letter_id AS letter_id, {_REJECTION_SQL} AS rejection,
                       CASE WHEN %(with_warnings)s AND deadletters_may_have_warnings(l) THEN (
                            SELECT true FROM deadletters_get_warnings(l.dead_letter_id)
                             WHERE warning_class <> 'notice' LIMIT 1) END AS has_warnings,
                       blocker.id AS blocker_id,
                       CASE WHEN %(with_calls)s THEN i.call_id END AS call_id
                  FROM items i LEFT JOIN wh_dead_letters l USING (dead_letter_id)
                  -- A subquery would get a copy of the whole row, with its payload.
                  LEFT JOIN LATERAL deadletters_blocking_letter(l) AS blocker(id) ON i.stream_id IS NOT NULL
                OFFSET 0) letters
         WHERE num_nonnulls(rejection, has_warnings, blocker_id, call_id) > 0
    """  # noqa: S608 - built from constants
    return [Obstacles(*row) for row in query_items(sql, run_id, with_warnings=with_warnings, with_calls=with_calls)]
