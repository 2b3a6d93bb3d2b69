"""Choose and send the items of recovery runs, and write the state of both. The caller must lock a run to change it.

Start at `send_items`. It picks items with `choose_items` and passes them to `send_batch`, which calls the SQL function
that queues their messages. The functions after those mark canaries, skip or withdraw items, and update the run.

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
from deadletters.models import DeadLetter, ItemState, RecoveryItem, RecoveryRun, RecoveryToken, RunKind, RunState
from deadletters.models.run_reasons import ItemReason, StopReason
from deadletters.recovery import running_calls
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


def send_items(run: RecoveryRun, plan: Plan, limit: int) -> tuple[dict[str, int], int]:
    """Send the next `limit` items. Return the number sent to each source, and the number skipped.

    A manual run may send several letters of one stream together. Each message returns to its original position in the
    stream, so the queue still handles them in order.
    """
    item_ids = choose_items(run, plan, limit)
    return send_batch(run, plan, item_ids) if item_ids else ({}, 0)


def choose_items(run: RecoveryRun, plan: Plan, limit: int) -> list[UUID]:
    """Return the ids of up to `limit` waiting items that may be sent now, and may be in flight together.

    Of several identical calls, only the first is chosen. A plan with `Duplicates.CONCURRENT` lifts that limit.
    For an automatic run, or a run with a patch, at most one item of each stream is chosen.
    """
    # This lock keeps two transactions from sending the same call. If another transaction has the lock, the loop below
    # stops at the first item that needs it.
    has_call_lock = lock_calls()
    items = get_sendable_items(run, plan).order_by("-is_canary", "position")
    if run.has_gate:
        items = _select_first_in_streams(items, limit)
    allows_one_per_stream = bool(run.patch) or run.is_automatic
    # Items that must not be in flight together share a key: their call or their stream. `setdefault` keeps the first.
    chosen_ids: dict[UUID, UUID] = {}
    for item_id, stream_id, call_id in items.values_list("pk", "stream_id", "call_id")[:limit]:
        if allows_one_per_stream and stream_id:
            chosen_ids.setdefault(stream_id, item_id)
        elif call_id and not stream_id and plan.duplicates != Duplicates.CONCURRENT:  # A stream runs one at a time.
            if not has_call_lock:
                wake_dispatcher_after(LOCKED_RETRY_SECONDS)
                break
            chosen_ids.setdefault(call_id, item_id)
        else:
            chosen_ids.setdefault(item_id, item_id)
    return list(chosen_ids.values())


def _select_first_in_streams(items: QuerySet[RecoveryItem], limit: int) -> QuerySet[RecoveryItem]:
    """Narrow `items` to those that are first in their stream, preferably among the next `limit` items."""
    # The next `limit` items usually include a match. The later items are searched only if they do not.
    first_items = items.filter(IS_FIRST_IN_STREAM)
    next_ids = list(items.values_list("pk", flat=True)[:limit])
    next_items = first_items.filter(pk__in=next_ids)
    return next_items if next_items.exists() else first_items


def get_sendable_items(run: RecoveryRun, plan: Plan) -> QuerySet[RecoveryItem]:
    """Return the waiting items that the run may send now.

    An item is left out in each of these cases:

    - Recovery is paused for its source.
    - Its stream is blocked by a letter that another manual run is about to send. This applies only to manual runs.
    - It would be a canary, but its ETA is in the future while other items are due.
    - The run has a patch, and another item of its stream is in flight.
    - An identical call may still be running. A plan with `Duplicates.CONCURRENT` ignores this case.
    """
    items = run.items.filter(state=ItemState.WAITING)
    if paused := get_paused_sources():
        paused_letters = DeadLetter.objects.filter(paused.as_filter(), pk=OuterRef("dead_letter_id"))
        items = items.exclude(Exists(paused_letters))
    if run.kind == RunKind.MANUAL:
        items = items.exclude(_is_behind_other_run(run))
    if plan.is_in_canary(run) and not plan.ignore_eta:
        due_items = items.exclude(delayed_until__gt=Now())
        if due_items.exists():  # A canary that is not due would make the due items wait.
            items = due_items
    if run.patch:
        busy_streams = run.items.filter(state=ItemState.SENT, stream_id__isnull=False).values("stream_id")
        items = items.exclude(stream_id__in=busy_streams)
    if plan.duplicates != Duplicates.CONCURRENT:
        items = items.filter(running_calls.has_no_running_call(run))
    return items


def _is_behind_other_run(run: RecoveryRun) -> RawSQL:
    """Return a filter for the items whose stream is blocked by a letter that another manual run is about to send.

    Pausing recovery can spread the letters of one stream over several runs, which then resume in any order.
    """
    sql = """
        deadletters_recovery_items.stream_id IS NOT NULL AND EXISTS (
        SELECT FROM wh_dead_letters l
         CROSS JOIN LATERAL deadletters_blocking_letter(l) AS blocker(id)
         CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_items WHERE dead_letter_id = blocker.id OFFSET 0) i
         CROSS JOIN LATERAL (SELECT * FROM deadletters_recovery_runs WHERE run_id = i.run_id LIMIT 1) r
         WHERE l.dead_letter_id = deadletters_recovery_items.dead_letter_id AND i.state = 'waiting' AND i.run_id <> %s
           AND r.kind = 'manual' AND r.state IN ('ready', 'running') AND r.starts_at <= clock_timestamp() OFFSET 0)
    """
    return RawSQL(sql, [run.pk], BooleanField())  # noqa: S611 - a constant


def send_batch(run: RecoveryRun, plan: Plan, item_ids: list[UUID]) -> tuple[dict[str, int], int]:
    """Send the given waiting items. Return the number sent to each source, and the number skipped.

    Nothing is sent or skipped if `lock_groups` fails.
    """
    if not lock_groups(item_ids):
        return {}, 0
    letter_ids = RecoveryItem.objects.filter(pk__in=item_ids).values("dead_letter_id")
    if not run.destination:  # Each letter goes to its own destination, which may be out of date.
        destinations.refresh(DeadLetter.objects.filter(pk__in=letter_ids))
    # `warn_of_rerouting` adds the warning `MAY_NOT_RETURN` to a letter whose destination has changed since its import.
    # A policy's run calls it here, so that the warning stops the send. Other runs call it below, after sending, so that
    # the warning only affects how their canaries are judged.
    if run.has_gate:
        destinations.warn_of_rerouting(DeadLetter.objects.filter(pk__in=letter_ids))
    if plan.is_in_canary(run):
        RecoveryItem.objects.filter(pk__in=item_ids, is_canary=False).update(is_canary=True)

    build = run.generation if run.is_build_retry else None  # `generation` is the name of the deployed build.
    timeout = timedelta(seconds=plan.deadline_seconds)
    params: list[Any] = [item_ids, run.actor, run.kind, build, timeout, plan.include_held]
    counts = dict(fetch_all("SELECT * FROM deadletters_send_recovery_items(%s, %s, %s, %s, %s, %s)", params))

    if not run.has_gate:
        sent_ids = letter_ids.filter(state=ItemState.SENT)
        destinations.warn_of_rerouting(DeadLetter.objects.filter(pk__in=sent_ids))
    if plan.refused_signatures:
        _save_argument_choice(plan, item_ids)
    if plan.ignore_eta:
        sent = RecoveryItem.objects.filter(pk__in=item_ids, state=ItemState.SENT)
        ignore_etas(list(sent.values_list("dead_letter_id", flat=True)))
    skipped = counts.pop(None, 0)  # The SQL function counts skipped items under a NULL source.
    return counts, skipped


def _save_argument_choice(plan: Plan, item_ids: list[UUID]) -> None:
    """Copy the plan's `by_name` and `by_position` to the `RecoveryToken` of each item that was just sent.

    A `RecoveryToken` is the row that tracks one sent message. The options tell the worker how to pass a task's
    arguments after its parameters have changed. They apply only to the letters whose signature (source, task and
    parameter names) is in `plan.refused_signatures`.
    """
    letter_ids = RecoveryItem.objects.filter(pk__in=item_ids).values("dead_letter_id")
    letters = DeadLetter.objects.alias(signature=RawSQL(SIGNATURE_SQL, [], TextField()))  # noqa: S611 - a constant
    refused_letters = letters.filter(pk__in=letter_ids, signature__in=plan.refused_signatures or [])
    tokens = RecoveryToken.objects.filter(dead_letter__in=refused_letters, item_id__in=item_ids)
    tokens.update(by_name=plan.by_name, by_position=plan.by_position)


def lock_groups(item_ids: list[UUID]) -> bool:
    """Lock the groups of these items, so that no letter is sent after an operator has held its group.

    A new hold waits for this transaction. If a hold is already being saved, return False and wake the dispatcher to try
    again.
    """
    is_locked = fetch_value("SELECT deadletters_lock_item_groups(%s)", [item_ids])
    if not is_locked:
        wake_dispatcher_after(LOCKED_RETRY_SECONDS)
    return bool(is_locked)


# The query of `mark_canaries`. It has three steps:
# 1. `waiting` lists the items that are due, and flags the first of each stream or set of identical calls.
# 2. `ranked` numbers the flagged items within each message type and target (a destination or a perspective).
# 3. The UPDATE orders by that `rank`, and so takes one letter of each type and target before a second of any.
#
# There are three special cases:
# - If a destination keeps messages in order (`KEEPS_ORDER_SQL`), its oldest letters are chosen whatever their type.
# - Letters that may not return get their own canary, because the success of other letters says nothing about them.
# - In a build retry, letters that have been retried before are chosen last (`goes_last`). Letters that may not return
#   are exempt, because the run would pause if they had no canary.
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


def mark_canaries(run: RecoveryRun, count: int) -> None:
    """Mark up to `count` items as the canaries, which the run sends first.

    To test as many cases as possible, the canaries are the oldest letters of each message type and target (a
    destination or a perspective). Only the first letter of a stream, or the first of several identical calls, can be a
    canary.
    """
    if count:
        params = {
            "run": run.pk,
            "count": count,
            "is_build_retry": run.is_build_retry,
            "ordered_sources": list_ordered_sources(),
        }
        execute(_MARK_CANARIES_SQL, params)


def get_items_with_eta(run: RecoveryRun) -> QuerySet[RecoveryItem]:
    """Return the run's items in flight whose Celery task was scheduled for a later time (an ETA) by its sender.

    Items that are delayed for another reason, such as a retry or `Delay`, are left out.
    """
    # `delayed_until` is set for every kind of delay. Only an ETA or a retry also sets `due_at` on the item's
    # `RecoveryToken`, and `is_retrying=False` rules out the retry.
    tokens = RecoveryToken.objects.filter(dead_letter=OuterRef("dead_letter_id"), item_id=OuterRef("pk"))
    items = run.items.filter(state=ItemState.SENT, delayed_until__isnull=False, is_retrying=False)
    return items.filter(Exists(tokens.filter(due_at__isnull=False)))


def skip_rejected_items(run_id: UUID, plan: Plan) -> int:
    """Skip the waiting items whose letters may not be sent, and return their number.

    For example, a letter may be held, changed or closed. Items that only wait for their stream, or for the end of a
    pause, are not skipped. One call checks the next `SKIP_BATCH_SIZE` items.
    """
    params: list[Any] = [run_id, SKIP_BATCH_SIZE, plan.include_held]
    return int(fetch_value("SELECT deadletters_skip_rejected_items(%s, %s, %s)", params))


def skip_waiting_items(run_id: UUID) -> int:
    """Skip up to `SKIP_BATCH_SIZE` unsent items of a stopping run, and return their number."""
    waiting = RecoveryItem.objects.filter(run=run_id, state=ItemState.WAITING).order_by("position")
    batch = RecoveryItem.objects.filter(pk__in=waiting.values("pk")[:SKIP_BATCH_SIZE], state=ItemState.WAITING)
    return batch.update(state=ItemState.SKIPPED, reason=ItemReason.RUN_STOPPED, ended_at=Now())


def withdraw_items(run_id: UUID) -> frozenset[UUID]:
    """Withdraw the run's queued recoveries, make their items wait again, and return the IDs of their letters."""
    return frozenset(fetch_value("SELECT deadletters_withdraw_items(%s)", [run_id]))


def time_out_items(run_id: UUID, sent_by: datetime) -> int:
    """Time out the items in flight that were sent at or before `sent_by`, and return their number.

    This is for an operator who ends a run's wait, so the items do not count as failures. One call ends at most
    `MAX_ENDED_ITEMS` items.
    """
    return int(fetch_value("SELECT deadletters_end_wait(%s, %s, %s)", [run_id, sent_by, MAX_ENDED_ITEMS]))


def withdraw_blocked_items(run_id: UUID) -> None:
    """Cancel sent items that cannot run because an earlier letter failed again and blocks their stream."""
    execute("SELECT deadletters_withdraw_blocked_items(%s, %s)", [SKIP_BATCH_SIZE, run_id])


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
