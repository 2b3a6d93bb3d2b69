"""Choose and send the items of recovery runs, and write the state of both. The caller must lock a run to change it.

Start at `send_items`. It chooses among `get_sendable_items`, and passes them to `send_batch`, which calls the SQL
function that queues their messages.

In the SQL, `OFFSET 0` and `LATERAL (... LIMIT 1)` keep PostgreSQL from flattening a subquery into a join, so that it
looks up each row by its key.
"""

from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db.models import BooleanField, Exists, F, Func, OuterRef, Q, QuerySet, TextField
from django.db.models.expressions import RawSQL
from django.db.models.functions import Now

from deadletters.base.wakeups import wake_dispatcher_after
from deadletters.connectors import destinations
from deadletters.lifecycle.pauses import get_paused_sources
from deadletters.lifecycle.transitions import ignore_etas, lock_calls
from deadletters.models import DeadLetter, ItemState, RecoveryItem, RecoveryRun, RecoveryStatus, RunKind, RunState
from deadletters.models.letters import RecoveryToken
from deadletters.models.run_reasons import ItemReason, StopReason
from deadletters.recovery.plan import Duplicates, Plan
from deadletters.recovery.queries.preview import (
    KEEPS_ORDER_SQL,
    MAY_NOT_RETURN_SQL,
    SIGNATURE_SQL,
    list_ordered_sources,
)
from queues.db import execute, fetch_all, fetch_value

SKIP_BATCH_SIZE = 5_000
MAX_ENDED_ITEMS = 10_000
LOCKED_RETRY_SECONDS = 0.2

IS_FIRST_IN_STREAM = Q(stream_id=None) | ~Q(
    Func(
        "dead_letter_id",
        template="(deadletters_get_earlier_letter(%(expressions)s) IS NOT NULL)",
        output_field=BooleanField(),
    )
)
"""Matches the items whose letter does not have to wait for an earlier letter of its stream."""

# `mark_canaries` gives the rules. `rank` numbers the letters of each type and target, so ordering by it takes one
# letter of each before a second of any.
_MARK_CANARIES_SQL = f"""
WITH waiting AS (
    SELECT item_id, dead_letter_id, position,
           row_number() OVER (PARTITION BY coalesce(stream_id, call_id, item_id) ORDER BY position) = 1 AS is_first
      FROM deadletters_recovery_items
     WHERE run_id = %(run)s AND state = 'waiting' AND (delayed_until > now()) IS NOT TRUE
), ranked AS (
    SELECT i.item_id, may_not_return, %(is_build_retry)s AND l.recoveries_total > 0 AND NOT may_not_return AS goes_last,
           row_number() OVER (
           PARTITION BY CASE WHEN NOT ({KEEPS_ORDER_SQL}) THEN l.message_type END,
                        l.destination, l.perspective_name, may_not_return
           ORDER BY i.position) AS rank
      FROM waiting i
     CROSS JOIN LATERAL (SELECT * FROM wh_dead_letters d WHERE d.dead_letter_id = i.dead_letter_id LIMIT 1) l
     CROSS JOIN LATERAL (SELECT {MAY_NOT_RETURN_SQL} AS may_not_return) w
     WHERE i.is_first
)
UPDATE deadletters_recovery_items SET is_canary = true
 WHERE item_id = ANY (ARRAY(
       SELECT item_id FROM ranked ORDER BY goes_last, rank, may_not_return DESC, item_id LIMIT %(count)s))
"""  # noqa: S608 - built from constants

# Selects the calls of one run whose outcome is unknown, and which may therefore still be running.
# An outcome is unknown after a timeout, or after a refusal whose token shows that the message may have been published.
# Within a run, such a call stays blocked until the run ends. A policy's run is exempt, because it may never end.
_UNKNOWN_IN_RUN_SQL = """
SELECT i.call_id FROM deadletters_recovery_items i
 WHERE i.run_id = %s AND i.state IN ('timed_out', 'failed_differently') AND i.call_id IS NOT NULL
   AND (i.state = 'timed_out' OR i.reason IN ('refused', 'other_letter') AND EXISTS (
        SELECT FROM deadletters_recovery_tokens t
         WHERE t.dead_letter_id = i.dead_letter_id AND t.item_id = i.item_id
           AND deadletters_awaits_outcome(t) OFFSET 0))
"""

# The unknown outcome of any other recovery blocks its call for an hour.
_UNKNOWN_ELSEWHERE_SQL = f"""
SELECT (SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l  -- NULL unless the letter is open.
         WHERE l.dead_letter_id = o.dead_letter_id
           AND (l.recovery_status IN ({RecoveryStatus.PENDING}, {RecoveryStatus.HELD})) IS TRUE)
  FROM deadletters_occurrences o
 WHERE o.recovery_ended_at > now() - interval '1 hour' AND o.outcome IN ('timed_out', 'refused', 'withdrawn')
   AND EXISTS (SELECT FROM deadletters_recovery_tokens t
                WHERE t.dead_letter_id = o.dead_letter_id AND t.occurrence_number = o.number
                  AND deadletters_awaits_outcome(t) OFFSET 0)
   -- An operator who has since included the letter in this run has acknowledged its warning, if a run can.
   AND NOT EXISTS (SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
                    WHERE i.dead_letter_id = o.dead_letter_id AND i.run_id = %s AND r.kind = 'manual'
                      AND r.snapshot_at > o.recovery_ended_at AND i.reason NOT IN ('has_warnings', 'in_flight')
                      AND deadletters_get_warning_restriction(o.dead_letter_id) IS DISTINCT FROM 'in_flight' OFFSET 0)
"""  # noqa: S608 - built from constants
_UNCONFIRMED_CALLS_SQL = f"{_UNKNOWN_IN_RUN_SQL} UNION ALL {_UNKNOWN_ELSEWHERE_SQL}"

# Matches the items for which no identical call is in flight or has an unknown outcome. Calls in flight are read from
# two tables. Sent items include a letter that a patch has changed. Recovering letters include a recovery that has no
# run, or whose item has timed out.
_IS_CALL_FREE_SQL = f"""
call_id IS NULL OR call_id NOT IN (SELECT unnest(array_remove(ARRAY(
    SELECT i.call_id FROM deadletters_recovery_items i WHERE i.state = 'sent'
    UNION ALL
    {_UNCONFIRMED_CALLS_SQL}
    UNION ALL
    SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l
     WHERE l.recovery_status = {RecoveryStatus.RECOVERING}), NULL)))
"""  # noqa: S608 - built from constants

# Matches the items whose stream is blocked by a letter that another manual run is about to send.
# A pause can leave the letters of a stream in several runs, which then resume in any order.
_IS_BEHIND_OTHER_RUN_SQL = """
deadletters_recovery_items.stream_id IS NOT NULL AND EXISTS (
    SELECT FROM wh_dead_letters l
     CROSS JOIN LATERAL deadletters_blocking_letter(l) AS blocker(id)
     CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items WHERE dead_letter_id = blocker.id OFFSET 0) i
     CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_runs WHERE run_id = i.run_id LIMIT 1) r
     WHERE l.dead_letter_id = deadletters_recovery_items.dead_letter_id AND i.state = 'waiting' AND i.run_id <> %s
       AND r.kind = 'manual' AND r.state IN ('ready', 'running') AND r.starts_at <= clock_timestamp() OFFSET 0)
"""


def update_run(run_id: UUID, **fields: Any) -> None:
    """Update a run and increment its `row_version`."""
    RecoveryRun.objects.filter(pk=run_id).update(**fields, row_version=F("row_version") + 1)


def set_stop_reason(run_id: UUID, reason: StopReason, **params: object) -> None:
    """Record why a run stops. The dispatcher then skips its waiting items and ends it."""
    update_run(run_id, stop_reason=reason, stop_params=params)


def end_run(run_id: UUID, state: RunState) -> None:
    """Put a run in a final state. Items in flight can still get their outcome."""
    # The patch and the warnings may contain personal data or secrets, which must not outlive a purge of the letters.
    update_run(run_id, state=state, finished_at=Now(), patch="", warnings=[], pause_reason="")


def mark_canaries(run: RecoveryRun, count: int) -> None:
    """Mark the `count` items that the run sends first. They are the oldest of each message type and target.

    - Only the first letter of a stream, or the first of several identical calls, can be a canary.
    - If a destination keeps messages in order, its oldest letters are chosen whatever their type.
    - Letters that may not return get a canary of their own, so that other canaries do not pass on their behalf.
    - A build retry prefers letters that have never been retried, whatever their type. That preference does not apply to
      letters that may not return, because the run would pause without their canary.
    """
    if count:
        params = {
            "run": run.pk,
            "count": count,
            "is_build_retry": run.is_build_retry,
            "ordered_sources": list_ordered_sources(),
        }
        execute(_MARK_CANARIES_SQL, params)


def send_items(run: RecoveryRun, plan: Plan, limit: int) -> tuple[dict[str, int], int]:
    """Send the next `limit` items. Return the number sent to each source, and the number skipped.

    Several letters of a stream can be in flight together. They return to their original positions, so the queue
    keeps them in order.
    """
    item_ids = choose_items(run, plan, limit)
    return send_batch(run, plan, item_ids) if item_ids else ({}, 0)


def get_sendable_items(run: RecoveryRun, plan: Plan) -> QuerySet[RecoveryItem]:
    """Return the waiting items that the run may send now.

    An item has to wait if:
    - recovery is paused for its source;
    - this is a manual run, and another manual run is about to send the letter that blocks the item's stream;
    - its ETA is in the future, and the run is in its canary phase and has other items that are due;
    - the run has a patch, and another item of its stream is in flight; or
    - an identical call may still be running, unless the plan sends duplicates concurrently.
    """
    items = run.items.filter(state=ItemState.WAITING)
    if paused := get_paused_sources():
        items = items.exclude(Exists(DeadLetter.objects.filter(paused.as_filter(), pk=OuterRef("dead_letter_id"))))
    if run.kind == RunKind.MANUAL:
        items = items.exclude(RawSQL(_IS_BEHIND_OTHER_RUN_SQL, [run.pk], BooleanField()))  # noqa: S611 - a constant
    if plan.is_in_canary(run) and not plan.ignore_eta:
        due_items = items.exclude(delayed_until__gt=Now())
        if due_items.exists():  # A canary that is not due would make the due items wait.
            items = due_items
    if run.patch:
        busy_streams = run.items.filter(state=ItemState.SENT, stream_id__isnull=False).values("stream_id")
        items = items.exclude(stream_id__in=busy_streams)
    if plan.duplicates != Duplicates.CONCURRENT:
        # The first parameter is for `_UNKNOWN_IN_RUN_SQL`. NULL matches no item, which exempts a policy's run.
        own_run_id = None if run.is_by_policy else run.pk
        params = [own_run_id, run.pk]
        items = items.filter(RawSQL(_IS_CALL_FREE_SQL, params, BooleanField()))  # noqa: S611 - a constant
    return items


def get_scheduled_items(run: RecoveryRun) -> QuerySet[RecoveryItem]:
    """Return the items in flight whose `delayed_until` is their task's ETA, and not the result of an attempt."""
    tokens = RecoveryToken.objects.filter(dead_letter=OuterRef("dead_letter_id"), item_id=OuterRef("pk"))
    items = run.items.filter(state=ItemState.SENT, delayed_until__isnull=False, is_retrying=False)
    return items.filter(Exists(tokens.filter(due_at__isnull=False)))


def choose_items(run: RecoveryRun, plan: Plan, limit: int) -> list[UUID]:
    """Return the ids of up to `limit` sendable items that may be in flight together.

    Only the first of several identical calls is chosen, unless the plan sends them concurrently. An automatic run, or a
    run with a patch, also chooses only the first item of each stream.
    """
    has_lock = lock_calls()
    items = get_sendable_items(run, plan).order_by("-is_canary", "position")
    if run.has_gate:
        items = _select_first_in_streams(items, limit)
    keeps_order = bool(run.patch) or run.is_automatic
    first_items: dict[UUID, UUID] = {}  # The key is the call or stream that allows only one item, or else the item.
    for item_id, stream_id, call_id in items.values_list("pk", "stream_id", "call_id")[:limit]:
        if call_id and plan.duplicates != Duplicates.CONCURRENT:
            if not has_lock:
                wake_dispatcher_after(LOCKED_RETRY_SECONDS)
                break
            first_items.setdefault(call_id, item_id)
        elif keeps_order and stream_id:
            first_items.setdefault(stream_id, item_id)
        else:
            first_items.setdefault(item_id, item_id)
    return list(first_items.values())


def _select_first_in_streams(items: QuerySet[RecoveryItem], limit: int) -> QuerySet[RecoveryItem]:
    """Narrow `items` to those that are first in their stream."""
    # The next `limit` items usually include such an item. Checking them first saves reading all the later items.
    first_items = items.filter(IS_FIRST_IN_STREAM)
    next_items = first_items.filter(pk__in=list(items.values_list("pk", flat=True)[:limit]))
    return next_items if next_items.exists() else first_items


def skip_unconfirmed_calls(run: RecoveryRun) -> int:
    """Skip the waiting items for which an identical call has an unknown outcome, and return their number."""
    call_ids = {call_id for (call_id,) in fetch_all(_UNCONFIRMED_CALLS_SQL, [run.pk] * 2)}
    items = run.items.filter(state=ItemState.WAITING, call_id__in=call_ids)
    return items.update(state=ItemState.SKIPPED, reason=ItemReason.DUPLICATE_UNKNOWN, ended_at=Now())


def send_batch(run: RecoveryRun, plan: Plan, item_ids: list[UUID]) -> tuple[dict[str, int], int]:
    """Send the given waiting items. Return the number sent to each source, and the number skipped.

    Nothing is sent or skipped if `lock_groups` fails.
    """
    if not lock_groups(item_ids):
        return {}, 0
    letter_ids = RecoveryItem.objects.filter(pk__in=item_ids).values("dead_letter_id")
    if not run.destination:
        destinations.refresh(DeadLetter.objects.filter(pk__in=letter_ids))
    # A policy's run adds the warning before sending, so that the warning stops the send. Other runs add it afterwards,
    # so that it only affects how their canaries are judged.
    if run.is_by_policy:
        destinations.warn_of_rerouting(DeadLetter.objects.filter(pk__in=letter_ids))
    if plan.is_in_canary(run):
        RecoveryItem.objects.filter(pk__in=item_ids, is_canary=False).update(is_canary=True)
    build = run.generation if run.is_build_retry else None
    timeout = timedelta(seconds=plan.deadline_seconds)
    params: list[Any] = [item_ids, run.actor, run.kind, build, timeout, plan.include_held]
    counts = dict(fetch_all("SELECT * FROM deadletters_send_recovery_items(%s, %s, %s, %s, %s, %s)", params))
    if not run.is_by_policy:
        sent_ids = letter_ids.filter(state=ItemState.SENT)
        destinations.warn_of_rerouting(DeadLetter.objects.filter(pk__in=sent_ids))
    if plan.refused_signatures:  # Record the operator's choice of how these letters' arguments are passed.
        letters = DeadLetter.objects.alias(signature=RawSQL(SIGNATURE_SQL, [], TextField()))  # noqa: S611 - a constant
        covered = letters.filter(pk__in=letter_ids, signature__in=plan.refused_signatures)
        tokens = RecoveryToken.objects.filter(dead_letter__in=covered, item_id__in=item_ids)
        tokens.update(by_name=plan.by_name, by_position=plan.by_position)
    if plan.ignore_eta:
        sent = RecoveryItem.objects.filter(pk__in=item_ids, state=ItemState.SENT)
        ignore_etas(list(sent.values_list("dead_letter_id", flat=True)))
    skipped = counts.pop(None, 0)  # The SQL function counts skipped items under a NULL source.
    return counts, skipped


def lock_groups(item_ids: list[UUID]) -> bool:
    """Lock the groups of these items, so that no letter is sent after an operator has held its group.

    A new hold waits for this transaction. If a hold is already being saved, return False and wake the dispatcher to try
    again.
    """
    is_locked = fetch_value("SELECT deadletters_lock_item_groups(%s)", [item_ids])
    if not is_locked:
        wake_dispatcher_after(LOCKED_RETRY_SECONDS)
    return bool(is_locked)


def skip_rejected_items(run_id: UUID, plan: Plan) -> int:
    """Skip the items whose letter is held or has changed, among the next `SKIP_BATCH_SIZE`. Return their number."""
    params: list[Any] = [run_id, SKIP_BATCH_SIZE, plan.include_held]
    return int(fetch_value("SELECT deadletters_skip_rejected_items(%s, %s, %s)", params))


def skip_waiting_items(run_id: UUID) -> int:
    """Skip up to `SKIP_BATCH_SIZE` unsent items of a stopping run, and return their number."""
    waiting = RecoveryItem.objects.filter(run=run_id, state=ItemState.WAITING).order_by("position")
    batch = RecoveryItem.objects.filter(pk__in=waiting.values("pk")[:SKIP_BATCH_SIZE], state=ItemState.WAITING)
    return batch.update(state=ItemState.SKIPPED, reason=ItemReason.RUN_STOPPED, ended_at=Now())


def take_back_items(run_id: UUID) -> int:
    """Withdraw the run's recoveries that are still queued, make their items wait again, and return their number."""
    return len(fetch_value("SELECT deadletters_take_back_items(%s)", [run_id]))


def time_out_items(run_id: UUID, sent_by: datetime) -> int:
    """Stop waiting for up to `MAX_ENDED_ITEMS` items in flight, and return their number. They are not failures."""
    return int(fetch_value("SELECT deadletters_end_wait(%s, %s, %s)", [run_id, sent_by, MAX_ENDED_ITEMS]))


def withdraw_blocked_items(run_id: UUID) -> None:
    """Take back sent items that cannot run because an earlier letter failed again and blocks their stream."""
    execute("SELECT deadletters_withdraw_blocked_items(%s, %s)", [SKIP_BATCH_SIZE, run_id])
