"""Wrappers for the SQL that changes a letter's status, checks its call and unblocks its stream.

Their locks last until the caller's transaction ends. They do not check permissions or write audit entries.
"""

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple
from uuid import UUID

from deadletters.core.wakeups import wake_dispatcher
from deadletters.lifecycle import RECOVERING, Decision, Event
from deadletters.models import ItemState, RecoveryItem, RunState
from deadletters.models.letters import DeadLetterQuerySet
from queues.db import execute, fetch_value, uuid_array


class RecoverResult(StrEnum):
    """The result of a recovery request. Only SENT changes the letter."""

    SENT = "sent"
    RECOVERING = "recovering"
    RECOVERED = "recovered"
    REDELIVERED = "redelivered"
    GIVEN_UP = "given_up"
    CONFLICT = "conflict"  # The message is already queued, or another letter has its id.
    UNSUPPORTED = "unsupported"  # There is no queue for the letter's source.
    NO_DESTINATION = "no_destination"  # See `DeadLetter.unrecoverable_reason`.
    HAS_WARNINGS = "has_warnings"  # The user has not acknowledged them.
    SAME_CALL_RUNNING = "same_call_running"  # A run is sending an identical call.
    BROKEN = "broken"  # The stored row cannot be inserted into its queue.
    LOCKED = "locked"  # Another transaction holds a lock that the recovery needs.


class Cancellation(NamedTuple):
    """The letters whose recoveries were withdrawn, and those whose messages may already have been sent."""

    withdrawn: frozenset[UUID] = frozenset()
    too_late: frozenset[UUID] = frozenset()


def apply_event(dead_letter_ids: Iterable[UUID], event: Event, hold_reason: Decision | None = None) -> list[UUID]:
    """Apply an event to those of the locked letters whose status allows it, and return their ids."""
    arguments = [uuid_array(list(dead_letter_ids)), str(event), hold_reason and str(hold_reason)]
    return list(fetch_value("SELECT deadletters_apply_event(%s::uuid[], %s, clock_timestamp(), %s)", arguments))


def cancel_recoveries(letters: DeadLetterQuerySet) -> Cancellation:
    """Lock the recovering letters, and withdraw each recovery that is still in its queue. See `sql/withdraw.sql`."""
    recovering = list(letters.filter(recovery_status=RECOVERING).locked().values_list("pk", flat=True))
    if not recovering:
        return Cancellation()
    withdrawn = withdraw_cancelled(apply_event(recovering, Event.CANCEL))
    return Cancellation(withdrawn, frozenset(recovering) - withdrawn)


def withdraw_cancelled(dead_letter_ids: Sequence[UUID]) -> frozenset[UUID]:
    """Withdraw the cancelled recoveries of locked letters whose messages are in their queues. Return the ids."""
    withdrawn = fetch_value("SELECT deadletters_withdraw_cancelled(%s::uuid[])", [uuid_array(dead_letter_ids)])
    if withdrawn:
        wake_dispatcher()
    return frozenset(withdrawn)


def recover(dead_letter_id: UUID, actor: str) -> RecoverResult | None:
    """Put the letter's message back in its queue. Return None if there is no such letter. See `sql/recover.sql`."""
    code = fetch_value("SELECT recover_dead_letter(%s, %s)", [dead_letter_id, actor])
    return None if code is None else RecoverResult(code)


def ignore_etas(dead_letter_ids: Sequence[UUID]) -> int:
    """Make those recoveries of locked letters that wait for their task's ETA due now, and return their number."""
    return int(fetch_value("SELECT deadletters_ignore_etas(%s::uuid[])", [uuid_array(dead_letter_ids)]))


def lock_calls() -> bool:
    """Keep others from finding the same calls free, until the transaction ends. Return False if one is looking."""
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.send_calls'))"))


def is_call_in_run(dead_letter_id: UUID) -> bool:
    """Return True if a run has sent a call that is identical to a letter's, or may be sending it at this moment."""
    sql = "SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l WHERE l.dead_letter_id = %s"
    if not (call_id := fetch_value(sql, [dead_letter_id])):
        return False
    items = RecoveryItem.objects.filter(call_id=call_id).exclude(dead_letter_id=dead_letter_id)
    may_be_next = not lock_calls() and items.filter(state=ItemState.WAITING, run__state=RunState.RUNNING).exists()
    return may_be_next or items.filter(state=ItemState.SENT).exists()


def unblock_streams(dead_letter_ids: Sequence[UUID]) -> None:
    """Remove the blocks of locked letters on their streams. See `sql/triage.sql`."""
    # Each call locks a stream. A consistent order prevents deadlocks.
    execute(
        "SELECT deadletters_unblock_stream(l) FROM wh_dead_letters l"
        " WHERE dead_letter_id = ANY (%s) AND stream_id IS NOT NULL"
        " ORDER BY concat_ws(':', source_table, perspective_name), stream_id",
        [list(dead_letter_ids)],
    )
