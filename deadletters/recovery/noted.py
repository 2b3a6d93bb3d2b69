"""Skip the letters of a run that have notes, and hold them for inspection. This is the plan option `skip_noted`.

A note such as "Paid by phone" can mean that a message must never run. Skipping is not enough: if the letter stayed
open, a policy or the next deploy could still send it.
"""

from collections.abc import Sequence
from itertools import batched
from uuid import UUID

from django.db.models.functions import Now

from deadletters.audit import log
from deadletters.audit.log import Actor
from deadletters.letters.services.inspection import hold_for_inspection
from deadletters.models import DeadLetter, Disposition, HoldReason, ItemState, RecoveryItem
from deadletters.models.run_reasons import ItemReason
from deadletters.recovery.queries.notes import NOTED_ITEMS_SQL
from queues.db import fetch_all

BATCH_SIZE = 1_000
"""Letters per statement."""


def skip_and_hold(run_id: UUID, actor: Actor, reason: str) -> int:
    """Skip the waiting items of a locked run whose letters have a note, and hold those letters.

    A note on one of a letter's subjects, such as an order or a customer, counts too. Return the number of skipped
    items. Each hold is audited with `actor` and `reason`. The letters stay locked until the transaction ends.
    """
    letter_ids = sorted({row.dead_letter_id for row in fetch_all(NOTED_ITEMS_SQL, {"run": run_id})})
    skipped = 0
    for batch in batched(letter_ids, BATCH_SIZE):
        _hold_letters(batch, actor, reason)
        items = RecoveryItem.objects.filter(run=run_id, dead_letter_id__in=batch, state=ItemState.WAITING)
        skipped += items.update(state=ItemState.SKIPPED, reason=ItemReason.HAS_NOTE, ended_at=Now())
    return skipped


def _hold_letters(letter_ids: Sequence[UUID], actor: Actor, reason: str) -> None:
    """Hold unresolved letters for inspection, cancel their automatic recoveries, and audit both."""
    held_ids, cancellation = hold_for_inspection(letter_ids)
    # A recovery that could not be cancelled will still get an outcome, which would clear the hold `INSPECT`.
    too_late = DeadLetter.objects.filter(pk__in=cancellation.too_late)
    too_late.update(
        operator_disposition=Disposition.HOLD_INDEFINITELY, held_by_group=None, hold_reason=HoldReason.NOTED
    )

    entries = []
    for letter_id in [*held_ids, *cancellation.too_late]:
        entries.append({"dead_letter_id": letter_id, "after": cancellation.for_letter(letter_id).as_json() or None})
    log.record_many(entries, actor=actor, action="hold_noted", reason=reason)
