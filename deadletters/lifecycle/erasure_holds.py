"""Hold the letters that an erasure keeps because they also carry another subject's work.

Such a letter still has the erased subject's data, which its handler could write back to the application. So no policy
or deploy may send it. An operator decides, and can edit the payload first.
"""

from collections.abc import Collection
from uuid import UUID

from django.db.models import Exists, OuterRef

from deadletters.audit import log
from deadletters.lifecycle.policy_updates import cancel_unwanted_recoveries
from deadletters.lifecycle.rules import OPEN, Event
from deadletters.lifecycle.transitions import apply_event, cancel_recoveries
from deadletters.models import UNRESOLVED, DeadLetter, HoldReason, RecoveryItem, RunKind


def hold_shared_letters(letter_ids: Collection[UUID], actor: log.Actor) -> None:
    """Lock, hold and audit the unresolved letters that do not have this hold yet, and cancel automatic recoveries.

    A recovery that an operator has started goes on, as does one that can no longer be cancelled. Its letter is held if
    the recovery fails.
    """
    unresolved = DeadLetter.objects.filter(pk__in=letter_ids, recovery_status__in=UNRESOLVED)
    new_ids = list(unresolved.exclude(hold_reason=HoldReason.ERASED).locked().values_list("pk", flat=True))
    if not new_ids:
        return
    letters = DeadLetter.objects.filter(pk__in=new_ids)
    letters.exclude(recovery_status=OPEN).update(hold_reason=HoldReason.ERASED)
    automatic_items = RecoveryItem.objects.filter(pk=OuterRef("current_item_id")).exclude(run__kind=RunKind.MANUAL)
    cancellation = cancel_recoveries(letters.filter(Exists(automatic_items)))
    if cancellation:
        cancel_unwanted_recoveries()  # Later letters of a stream must not overtake a cancelled letter.
    apply_event(new_ids, Event.HOLD, HoldReason.ERASED)
    entries = ({"dead_letter_id": pk, "after": cancellation.for_letter(pk).as_json() or None} for pk in new_ids)
    log.record_many(entries, actor=actor, action="erase_hold")
