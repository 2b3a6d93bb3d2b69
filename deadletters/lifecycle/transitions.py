"""Python wrappers for the SQL functions that recover, cancel and hold letters, and unblock their streams.

The functions do not check permissions or write audit entries, and their locks last until the caller's transaction ends.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import batched
from uuid import UUID

from django.db.models import Q
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from deadletters.base.wakeups import wake_dispatcher
from deadletters.lifecycle.rules import RECOVERING, Event
from deadletters.models import DeadLetter, HoldReason, ItemState, RecoveryItem, RunState
from deadletters.models.letters import DeadLetterQuerySet
from queues.db import execute, fetch_all, fetch_value, uuid_array

MAX_CANCELLED = 10_000
"""The most recoveries that one call of `cancel_recoveries` examines."""
CANCEL_BATCH_ROWS = 250
"""How many recoveries `cancel_recoveries` cancels with one SQL statement."""

_HOLDS_AFTER_RESTORE: dict[str | None, HoldReason] = {
    HoldReason.INSPECT: HoldReason.INSPECT,
    HoldReason.NOTED: HoldReason.INSPECT,
    HoldReason.NO_OUTCOME: HoldReason.INSPECT,
    HoldReason.OLDER_RUN: HoldReason.INSPECT,
    HoldReason.REFUSED: HoldReason.REFUSED,
    HoldReason.NEEDS_BUILD: HoldReason.REFUSED,
}
"""The holds that `hold_restored` gives instead of `HoldReason.RESTORED`, as {current hold: new hold}.

A letter with one of these current holds was held for a reason other than the restore. If it got `RESTORED`, releasing
the holds of the restore would release it too. So it gets `INSPECT` or `REFUSED`, which only an operator can end.
"""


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
    HAS_WARNINGS = "has_warnings"  # The user has not acknowledged the letter's warnings.
    SAME_CALL_RUNNING = "same_call_running"  # A run is sending an identical call.
    RECOVERY_PAUSED = "recovery_paused"  # An operator has paused all recovery of the letter's source.
    BROKEN = "broken"  # The stored row cannot be inserted into its queue.
    LOCKED = "locked"  # Another transaction holds a lock that the recovery needs.


@dataclass(frozen=True)
class Cancellation:
    """The result of cancelling recoveries. An instance is falsy if no letter was recovering.

    Attributes:
        withdrawn: The IDs of the letters whose messages were removed from their queues in time.
        too_late: The IDs of the letters whose messages could not be removed, and so may still run.
        has_more: More than `MAX_CANCELLED` letters were recovering, and the rest have not been examined.
    """

    withdrawn: frozenset[UUID] = frozenset()
    too_late: frozenset[UUID] = frozenset()
    has_more: bool = False

    def __bool__(self) -> bool:
        return bool(self.withdrawn or self.too_late)

    def __or__(self, other: Cancellation) -> Cancellation:
        """Combine two results. A letter that is withdrawn in either result does not count as too late."""
        withdrawn = self.withdrawn | other.withdrawn
        too_late = (self.too_late | other.too_late) - withdrawn
        return Cancellation(withdrawn, too_late, self.has_more or other.has_more)

    def for_letter(self, dead_letter_id: UUID) -> Cancellation:
        return Cancellation(self.withdrawn & {dead_letter_id}, self.too_late & {dead_letter_id})

    def as_json(self) -> dict[str, int]:
        """Return the counts for an audit entry or a command's output, or {} if no letter was recovering."""
        counts: dict[str, int] = {}
        if self:
            counts = {"withdrawn": len(self.withdrawn), "too_late": len(self.too_late)}
        if self.has_more:
            counts["has_more"] = True
        return counts

    def describe(self) -> str:
        """Return translated sentences with the counts, or "" if no letter was recovering."""
        sentences = []
        if count := len(self.withdrawn):
            text = ngettext("Cancelled %(count)s recovery.", "Cancelled %(count)s recoveries.", count)
            sentences.append(text % {"count": f"{count:,}"})
        if count := len(self.too_late):
            text = ngettext(
                "Too late for %(count)s recovery, which may still run.",
                "Too late for %(count)s recoveries, which may still run.",
                count,
            )
            sentences.append(text % {"count": f"{count:,}"})
        if self.has_more:
            sentences.append(_("More recoveries remain, and have not been cancelled yet."))
        return " ".join(sentences)


def apply_event(dead_letter_ids: Iterable[UUID], event: Event, hold_reason: HoldReason | None = None) -> list[UUID]:
    """Change the status of letters as `rules.TRANSITIONS` defines for `event`. The caller must have locked them.

    Pass `hold_reason` if the system is holding the letters.

    Returns:
        The IDs of the letters whose status allowed the event.
    """
    reason = None if hold_reason is None else str(hold_reason)
    arguments = [uuid_array(list(dead_letter_ids)), str(event), reason]
    return list(fetch_value("SELECT deadletters_apply_event(%s::uuid[], %s, clock_timestamp(), %s)", arguments))


def cancel_recoveries(letters: DeadLetterQuerySet, *, skip_locked: bool = False) -> Cancellation:
    """Cancel the recoveries of `letters`, and remove their messages from the queues where that is still possible.

    Locks the letters. The SQL is in `withdraw.sql`.

    Args:
        letters: The letters. Those that are not recovering are ignored, and at most `MAX_CANCELLED` are examined.
        skip_locked: Do not wait for a letter that another transaction has locked. Such a letter is left unchanged, and
            is reported in `Cancellation.too_late`.
    """
    recovering = letters.filter(recovery_status=RECOVERING)
    # A letter stays recovering if its cancellation came too late. Sort such letters last, so that calling this function
    # again reaches new letters. The `isnull` test makes the expression False, not NULL, if `last_event` is NULL.
    is_cancelled = Q(last_event=Event.CANCEL, last_event__isnull=False)
    ordered = recovering.alias(is_cancelled=is_cancelled).order_by("is_cancelled")
    candidate_ids = list(ordered.values_list("pk", flat=True)[: MAX_CANCELLED + 1])
    letter_ids = candidate_ids[:MAX_CANCELLED]
    chosen = recovering.filter(pk__in=letter_ids).order_by("pk")
    locked_ids = list(chosen.select_for_update(skip_locked=skip_locked).values_list("pk", flat=True))
    withdrawn: frozenset[UUID] = frozenset()
    for batch in batched(locked_ids, CANCEL_BATCH_ROWS):
        cancelled_ids = apply_event(batch, Event.CANCEL)
        withdrawn |= withdraw_cancelled(cancelled_ids)
    too_late = frozenset(letter_ids) - withdrawn
    return Cancellation(withdrawn, too_late, has_more=len(candidate_ids) > MAX_CANCELLED)


def hold_restored(dead_letter_ids: Sequence[UUID]) -> Cancellation:
    """Hold letters after a database restore, and cancel their recoveries. The caller must have locked the letters.

    The letters are held because their work may have been done since the backup was taken. Resolved letters are left
    unchanged.
    """
    letters = DeadLetter.objects.filter(pk__in=dead_letter_ids)
    cancellation = cancel_recoveries(letters)
    # If its cancellation came too late, a letter stays recovering and cannot be held yet. Store its hold for later.
    apply_event(cancellation.too_late, Event.CANCEL, HoldReason.RESTORED)
    # Group the letters by their current hold reason, which determines their new one.
    sql = """
        SELECT r.hold_reason, array_agg(id) AS ids
          FROM unnest(%s::uuid[]) AS id, deadletters_get_restriction(id, now()) r GROUP BY 1
    """
    for row in fetch_all(sql, [uuid_array(dead_letter_ids)]):
        apply_event(row.ids, Event.HOLD, _HOLDS_AFTER_RESTORE.get(row.hold_reason, HoldReason.RESTORED))
    return cancellation


def withdraw_cancelled(dead_letter_ids: Sequence[UUID]) -> frozenset[UUID]:
    """Remove the messages of cancelled recoveries from their queues. The caller must have locked the letters.

    Returns:
        The IDs of the letters whose messages were still queued, and have been removed.
    """
    withdrawn = fetch_value("SELECT deadletters_withdraw_cancelled(%s::uuid[])", [uuid_array(dead_letter_ids)])
    if withdrawn:
        wake_dispatcher()
    return frozenset(withdrawn)


def recover(dead_letter_id: UUID, actor: str) -> RecoverResult | None:
    """Put the letter's message back in its queue. Return None if there is no such letter. See `recover.sql`."""
    code = fetch_value("SELECT deadletters_recover_letter(%s, %s)", [dead_letter_id, actor])
    return None if code is None else RecoverResult(code)


def ignore_etas(dead_letter_ids: Sequence[UUID]) -> int:
    """Make queued recoveries due now, even if their task is scheduled for a later time (its ETA).

    The caller must have locked the letters.

    Returns:
        The number of recoveries that were waiting for an ETA.
    """
    return int(fetch_value("SELECT deadletters_ignore_etas(%s::uuid[])", [uuid_array(dead_letter_ids)]))


def lock_calls() -> bool:
    """Try to take the advisory lock that keeps identical calls from being sent at once.

    Without this lock, two transactions could each find that a call is not running, and both send it.

    Returns:
        False, without waiting, if another transaction holds the lock.
    """
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.send_calls'))"))


def is_call_in_run(dead_letter_id: UUID) -> bool:
    """Return True if a recovery run is sending another letter with the same task and arguments as this letter.

    The other letter counts if it has been sent and has no outcome yet. It also counts if it is waiting in a run while
    another transaction is sending letters, because that transaction may be sending it.
    """
    sql = "SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l WHERE l.dead_letter_id = %s"
    call_id = fetch_value(sql, [dead_letter_id])
    if not call_id:
        return False
    items = RecoveryItem.objects.filter(call_id=call_id).exclude(dead_letter_id=dead_letter_id)
    # If `lock_calls` fails, another transaction may be sending one of the waiting items and not have committed yet.
    may_be_sending = not lock_calls() and items.filter(state=ItemState.WAITING, run__state=RunState.RUNNING).exists()
    return may_be_sending or items.filter(state=ItemState.SENT).exists()


def unblock_streams(dead_letter_ids: Sequence[UUID]) -> None:
    """Let the streams that these letters block continue with their later messages.

    The caller must have locked the letters. The SQL is in `triage.sql`.
    """
    # The function locks each letter's stream. A consistent order prevents deadlocks.
    execute(
        "SELECT deadletters_unblock_stream(l) FROM wh_dead_letters l"
        " WHERE dead_letter_id = ANY (%s) AND stream_id IS NOT NULL"
        " ORDER BY concat_ws(':', source_table, perspective_name), stream_id",
        [list(dead_letter_ids)],
    )
