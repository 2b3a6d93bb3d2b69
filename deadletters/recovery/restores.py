"""Prevent work from being repeated after the database has been restored from a backup.

A letter that is open in the backup may have been recovered after the backup was taken, and recovering it again would
repeat its work. `hold_backup` therefore holds every unresolved letter. Once an operator has checked them,
`release_backup` ends those holds. Operators run both through the command `dead_letters after-restore`.
"""

from collections.abc import Iterator
from itertools import batched
from typing import Any, NamedTuple
from uuid import UUID

from django.contrib.auth.base_user import AbstractBaseUser
from django.db import transaction
from django.db.models.functions import Now

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.letters.services.bulk import BATCH_ROWS, triage_unresolved
from deadletters.lifecycle.rules import HELD, Event
from deadletters.lifecycle.transitions import Cancellation, apply_event, hold_restored
from deadletters.models import UNRESOLVED, DeadLetter, HoldReason, RecoveryRun, RunState, Schedule, TaskDelivery
from deadletters.models.letters import DeadLetterQuerySet
from deadletters.recovery import joint_pauses, services
from queues.core.sources import SOURCES
from queues.db import execute
from queues.models import SourcePause
from queues.models.controls import RECOVERY
from queues.sql import RESTORE_AUTHOR

RESTORED = "The database was restored from a backup."
MAY_HAVE_RUN = "This letter may have been recovered after that backup was taken. Check before you recover it."


class RestoreResult(NamedTuple):
    """The result of `hold_backup`: the numbers of held letters and stopped runs, and the cancelled recoveries."""

    held: int
    stopped: int
    cancellation: Cancellation


def hold_backup(*, user: Any, reason: str = "") -> RestoreResult:
    """After a database restore, stop all recovery runs, hold every unresolved letter, and add a note to each letter.

    Celery tasks that were running at the time of the backup may have finished since, so they are flagged with
    `is_restored`. If a flagged task is later reported as lost, its letter is held as well.

    Each batch is its own transaction, and it is safe to call this function again.

    Raises:
        PermissionDenied: `user` may not triage the letters of all sources, or may not stop one of the runs.
    """
    actor = log.authorize(user, permissions.TRIAGE)
    TaskDelivery.objects.running().update(is_restored=True)
    Schedule.objects.update(counts_from=Now())  # The backup lacks the successes since it was made.
    held = 0
    cancellation = Cancellation()
    # A run that has a `stop_reason` is already stopping.
    runs = RecoveryRun.objects.filter(stop_reason="").exclude(state__in=[RunState.STOPPED, RunState.FINISHED])
    run_ids = list(runs.values_list("pk", flat=True))
    for run_id in run_ids:
        cancellation |= services.stop(user=user, run_id=run_id, reason=RESTORED)
    for letters in _split_into_batches(DeadLetter.objects.filter(recovery_status__in=UNRESOLVED)):
        with transaction.atomic():
            ids = list(letters.locked().values_list("pk", flat=True))
            result = hold_restored(ids)
            entries = [{"dead_letter_id": pk, "after": result.for_letter(pk).as_json() or None} for pk in ids]
            log.record_many(entries, actor=actor, action="hold_restored", reason=reason)
        held += len(ids)
        cancellation |= result
    # A letter may also be held for another reason. The note warns the operator who releases that hold.
    triage_unresolved(user=user, action="note", changes={"text": f"{RESTORED} {MAY_HAVE_RUN}"})
    return RestoreResult(held, len(run_ids), Cancellation(cancellation.withdrawn, cancellation.too_late))


@transaction.atomic
def pause_backup(*, user: AbstractBaseUser) -> None:
    """Pause the queues and recovery in the name of `user`, whose pauses replace those of the restore's detection."""
    execute("SELECT queues_pause_if_restored()")
    joint_pauses.pause(user=user, targets=[RECOVERY, *SOURCES], reason=RESTORED)
    SourcePause.with_recovery.filter(paused_by=RESTORE_AUTHOR).delete()


def release_backup(*, user: Any, reason: str = "") -> tuple[int, int]:
    """Release the letters that `hold_backup` has held.

    Returns:
        The number of letters that were released, and how many of those are still held for another reason.

    Raises:
        PermissionDenied: `user` may not recover the letters of all sources.
    """
    actor = log.authorize(user, permissions.RECOVER)
    released = still_held = 0
    for letters in _split_into_batches(
        DeadLetter.objects.filter(recovery_status=HELD, hold_reason=HoldReason.RESTORED)
    ):
        with transaction.atomic():
            ids = apply_event(letters.locked().values_list("pk", flat=True), Event.RELEASE)
            entries = [{"dead_letter_id": pk} for pk in ids]
            log.record_many(entries, actor=actor, action="release_restored", reason=reason)
            still_held += DeadLetter.objects.filter(pk__in=ids, recovery_status=HELD).count()
        released += len(ids)
    return released, still_held


def _split_into_batches(letters: DeadLetterQuerySet) -> Iterator[DeadLetterQuerySet]:
    ids: list[UUID] = list(letters.order_by("pk").values_list("pk", flat=True))
    for batch in batched(ids, BATCH_ROWS):
        yield letters.filter(pk__in=batch)
