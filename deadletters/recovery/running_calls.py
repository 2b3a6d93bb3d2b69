"""Keep a run from sending a call while an identical call may still be running.

A call may be running in two cases:

- It is in flight.
- Its *outcome is unknown*. The recovery has ended, for example with a timeout, but a consumer may still have its
  message. A recovery token tracks that message, and the SQL function `deadletters_awaits_outcome` tells whether the
  token still awaits the consumer's result.

`RawSQL` accepts only positional parameters, so each subquery is returned together with its parameters. `OFFSET 0` keeps
PostgreSQL from flattening a subquery into a join, so that it looks up each row by its key.
"""

from uuid import UUID

from django.db.models import BooleanField
from django.db.models.expressions import RawSQL
from django.db.models.functions import Now

from deadletters.models import ItemState, RecoveryRun, RecoveryStatus
from deadletters.models.run_reasons import ItemReason
from queues.db import fetch_all

Subquery = tuple[str, list[UUID | None]]
"""The SQL that selects some call ids, and its parameters."""


def has_no_running_call(run: RecoveryRun) -> RawSQL:
    """Return a filter for the items of `run` whose call is not running anywhere.

    A call counts as running while it is in flight. It also counts if its recovery has ended with an unknown outcome,
    for example with a timeout.
    """
    # Calls in flight are read from both the items and the letters, because each table misses some:
    # - After a patch has edited a letter, only its item has the original `call_id`.
    # - If a recovery has no run, or its item has timed out, only the letter shows that it is still under way.
    # `array_remove` drops the NULLs, because a single NULL would keep `NOT IN` from matching any item.
    unknown_calls_sql, params = _select_unknown_calls(run)
    sql = f"""
        call_id IS NULL OR call_id NOT IN (SELECT unnest(array_remove(ARRAY(
            SELECT i.call_id FROM deadletters_recovery_items i WHERE i.state = 'sent'
            UNION ALL
            {unknown_calls_sql}
            UNION ALL
            SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l
             WHERE l.recovery_status = {RecoveryStatus.RECOVERING}), NULL)))
    """  # noqa: S608 - built from constants
    return RawSQL(sql, params, BooleanField())  # noqa: S611 - built from constants


def skip_calls_with_unknown_outcome(run: RecoveryRun) -> int:
    """Skip a locked run's waiting items for which an identical call has an unknown outcome. Return their number."""
    sql, params = _select_unknown_calls(run)
    call_ids = {call_id for (call_id,) in fetch_all(sql, params)}
    items = run.items.filter(state=ItemState.WAITING, call_id__in=call_ids)
    return items.update(state=ItemState.SKIPPED, reason=ItemReason.DUPLICATE_UNKNOWN, ended_at=Now())


def _select_unknown_calls(run: RecoveryRun) -> Subquery:
    """Select the calls that `run` must not repeat, because their outcome is unknown."""
    own_sql, own_params = _select_own_unknown_calls(run)
    recent_sql, recent_params = _select_recent_unknown_calls(run)
    return f"{own_sql} UNION ALL {recent_sql}", own_params + recent_params


def _select_own_unknown_calls(run: RecoveryRun) -> Subquery:
    """Return SQL that selects the calls which `run` itself has sent, and whose outcome is unknown.

    There is no time limit, so the run never repeats these calls. For a policy's run, the SQL selects nothing.
    """
    # An item's outcome is unknown in two cases:
    # - It has timed out.
    # - It was refused or interrupted ('refused'), or has failed as a separate letter ('other_letter'), but one of its
    #   tokens still awaits a result. That token's message may yet run.
    sql = """
        SELECT i.call_id FROM deadletters_recovery_items i
         WHERE i.run_id = %s AND i.state IN ('timed_out', 'failed_differently') AND i.call_id IS NOT NULL
           AND (i.state = 'timed_out' OR i.reason IN ('refused', 'other_letter') AND EXISTS (
                SELECT FROM deadletters_recovery_tokens t
                 WHERE t.dead_letter_id = i.dead_letter_id AND t.item_id = i.item_id
                   AND deadletters_awaits_outcome(t) OFFSET 0))
    """
    if run.has_gate:
        # A policy's run may never end, so it would block these calls forever. `run_id = NULL` selects no rows.
        return sql, [None]
    return sql, [run.pk]


def _select_recent_unknown_calls(run: RecoveryRun) -> Subquery:
    """Return SQL that selects the calls whose recovery has ended with an unknown outcome in the last hour.

    The recovery may belong to any run, or to none. A call is left out if the operator who started `run` has accepted
    the risk of repeating it.
    """
    # `EXISTS` keeps the occurrences (`o`) whose token still awaits a result. Each yields its letter's call id, or NULL
    # if the letter is neither open (PENDING) nor held.
    #
    # `NOT EXISTS` leaves out a letter if the operator has accepted the risk. That needs all of these:
    # - `run` is a manual run that selected the letter after its recovery had ended. By starting the run, the operator
    #   has acknowledged the letter's warnings.
    # - The run has not skipped the letter because of a warning (`i.reason`).
    # - The letter has no warning with the restriction 'in_flight', which operators cannot override.
    sql = f"""
        SELECT (SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l
                 WHERE l.dead_letter_id = o.dead_letter_id
                   AND (l.recovery_status IN ({RecoveryStatus.PENDING}, {RecoveryStatus.HELD})) IS TRUE)
          FROM deadletters_occurrences o
         WHERE o.recovery_ended_at > now() - interval '1 hour' AND o.outcome IN ('timed_out', 'refused', 'withdrawn')
           AND EXISTS (SELECT FROM deadletters_recovery_tokens t
                        WHERE t.dead_letter_id = o.dead_letter_id AND t.occurrence_number = o.number
                          AND deadletters_awaits_outcome(t) OFFSET 0)
           AND NOT EXISTS (
               SELECT FROM deadletters_recovery_items i JOIN deadletters_recovery_runs r USING (run_id)
                WHERE i.dead_letter_id = o.dead_letter_id AND i.run_id = %s AND r.kind = 'manual'
                  AND r.snapshot_at > o.recovery_ended_at AND i.reason NOT IN ('has_warnings', 'in_flight')
                  AND deadletters_get_warning_restriction(o.dead_letter_id) IS DISTINCT FROM 'in_flight' OFFSET 0)
    """  # noqa: S608 - built from constants
    return sql, [run.pk]
