"""Wrappers for the SQL functions that change a letter's status, look for identical calls and unblock streams.

Their locks last until the caller's transaction ends. They do not check permissions or write audit entries. "Locked
letters" means that the caller must already have locked those rows. `deadletters.recovery` defines the terms.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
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
"""Letters per statement."""

_HOLDS_AFTER_RESTORE: dict[str | None, HoldReason] = {
    HoldReason.INSPECT: HoldReason.INSPECT,
    HoldReason.UPGRADED: HoldReason.INSPECT,
    HoldReason.NO_OUTCOME: HoldReason.INSPECT,
    HoldReason.REFUSED: HoldReason.REFUSED,
    HoldReason.NEEDS_BUILD: HoldReason.REFUSED,
}
"""Maps a letter's current hold to the hold that `hold_restored` gives it instead of `RESTORED`.

These letters must stay held when the `RESTORED` holds are released, so each gets a hold that only an operator can end.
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
    HAS_WARNINGS = "has_warnings"  # The user has not acknowledged them.
    SAME_CALL_RUNNING = "same_call_running"  # A run is sending an identical call.
    RECOVERY_PAUSED = "recovery_paused"  # An operator has paused all recovery of the letter's source.
    BROKEN = "broken"  # The stored row cannot be inserted into its queue.
    LOCKED = "locked"  # Another transaction holds a lock that the recovery needs.


@dataclass(frozen=True)
class Cancellation:
    """The letters whose recoveries were withdrawn, and those whose messages may already have been sent.

    An instance is falsy if no letter was recovering. `has_more` means that more than `MAX_CANCELLED` letters were
    recovering, so the rest have not been examined.
    """

    withdrawn: frozenset[UUID] = frozenset()
    too_late: frozenset[UUID] = frozenset()
    has_more: bool = False

    def __bool__(self) -> bool:
        return bool(self.withdrawn or self.too_late)

    def __or__(self, other: "Cancellation") -> "Cancellation":
        """Combine two results. A letter that either has withdrawn no longer counts as too late."""
        withdrawn = self.withdrawn | other.withdrawn
        return Cancellation(withdrawn, (self.too_late | other.too_late) - withdrawn, self.has_more or other.has_more)

    def for_letter(self, dead_letter_id: UUID) -> "Cancellation":
        return Cancellation(self.withdrawn & {dead_letter_id}, self.too_late & {dead_letter_id})

    def as_json(self) -> dict[str, int]:
        """Return the counts for an audit entry or a command's output, or nothing if no letter was recovering."""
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
    """Apply an event to locked letters, and return the ids of the letters whose status allowed it."""
    reason = None if hold_reason is None else str(hold_reason)
    arguments = [uuid_array(list(dead_letter_ids)), str(event), reason]
    return list(fetch_value("SELECT deadletters_apply_event(%s::uuid[], %s, clock_timestamp(), %s)", arguments))


def cancel_recoveries(letters: DeadLetterQuerySet, *, skip_locked: bool = False) -> Cancellation:
    """Lock the recovering letters, and withdraw each recovery that is still in its queue. See `withdraw.sql`.

    With `skip_locked`, a letter that another transaction has locked is left as it is, and counts as too late.
    """
    recovering = letters.filter(recovery_status=RECOVERING)
    # Letters that an earlier call was too late for sort last, so that repeating the call reaches new letters.
    is_cancelled = Q(last_event=Event.CANCEL, last_event__isnull=False)
    ordered = recovering.alias(is_cancelled=is_cancelled).order_by("is_cancelled")
    candidate_ids = list(ordered.values_list("pk", flat=True)[: MAX_CANCELLED + 1])
    letter_ids = candidate_ids[:MAX_CANCELLED]
    chosen = recovering.filter(pk__in=letter_ids).order_by("pk")
    locked = list(chosen.select_for_update(skip_locked=skip_locked).values_list("pk", flat=True))
    withdrawn: frozenset[UUID] = frozenset()
    for start in range(0, len(locked), CANCEL_BATCH_ROWS):
        cancelled_ids = apply_event(locked[start : start + CANCEL_BATCH_ROWS], Event.CANCEL)
        withdrawn |= withdraw_cancelled(cancelled_ids)
    return Cancellation(withdrawn, frozenset(letter_ids) - withdrawn, has_more=len(candidate_ids) > MAX_CANCELLED)


def hold_restored(dead_letter_ids: Sequence[UUID]) -> Cancellation:
    """Hold locked letters after a database restore, and cancel their recoveries.

    Their work may have been done since the backup was taken. Resolved letters are left unchanged.
    """
    letters = DeadLetter.objects.filter(pk__in=dead_letter_ids)
    cancellation = cancel_recoveries(letters)
    apply_event(cancellation.too_late, Event.CANCEL, HoldReason.RESTORED)
    sql = """
        SELECT r.hold_reason, array_agg(id) AS ids
          FROM unnest(%s::uuid[]) AS id, deadletters_get_restriction(id, now()) r GROUP BY 1
    """
    for row in fetch_all(sql, [uuid_array(dead_letter_ids)]):
        apply_event(row.ids, Event.HOLD, _HOLDS_AFTER_RESTORE.get(row.hold_reason, HoldReason.RESTORED))
    return cancellation


def withdraw_cancelled(dead_letter_ids: Sequence[UUID]) -> frozenset[UUID]:
    """Withdraw the cancelled recoveries of locked letters whose messages are in their queues. Return the ids."""
    withdrawn = fetch_value("SELECT deadletters_withdraw_cancelled(%s::uuid[])", [uuid_array(dead_letter_ids)])
    if withdrawn:
        wake_dispatcher()
    return frozenset(withdrawn)


def recover(dead_letter_id: UUID, actor: str) -> RecoverResult | None:
    """Put the letter's message back in its queue. Return None if there is no such letter. See `recover.sql`."""
    code = fetch_value("SELECT recover_dead_letter(%s, %s)", [dead_letter_id, actor])
    return None if code is None else RecoverResult(code)


def ignore_etas(dead_letter_ids: Sequence[UUID]) -> int:
    """Make the recoveries of locked letters due now if they wait for their task's ETA. Return their number."""
    return int(fetch_value("SELECT deadletters_ignore_etas(%s::uuid[])", [uuid_array(dead_letter_ids)]))


def lock_calls() -> bool:
    """Try to take the advisory lock for sending calls. Return False if another transaction holds it.

    Without this lock, two transactions could each find that a call is not in flight, and both send it.
    """
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.send_calls'))"))


def is_call_in_run(dead_letter_id: UUID) -> bool:
    """Return True if a run has sent a call that is identical to a letter's, or may be sending it at this moment."""
    sql = "SELECT deadletters_get_call_id(l, l.destination) FROM wh_dead_letters l WHERE l.dead_letter_id = %s"
    call_id = fetch_value(sql, [dead_letter_id])
    if not call_id:
        return False
    items = RecoveryItem.objects.filter(call_id=call_id).exclude(dead_letter_id=dead_letter_id)
    # If another transaction holds the lock, it may be sending one of the waiting items and not have committed yet.
    may_be_sending = not lock_calls() and items.filter(state=ItemState.WAITING, run__state=RunState.RUNNING).exists()
    return may_be_sending or items.filter(state=ItemState.SENT).exists()


def unblock_streams(dead_letter_ids: Sequence[UUID]) -> None:
    """Remove the blocks of locked letters on their streams. See `triage.sql`."""
    # The function locks each letter's stream. A consistent order prevents deadlocks.
    execute(
        "SELECT deadletters_unblock_stream(l) FROM wh_dead_letters l"
        " WHERE dead_letter_id = ANY (%s) AND stream_id IS NOT NULL"
        " ORDER BY concat_ws(':', source_table, perspective_name), stream_id",
        [list(dead_letter_ids)],
    )
