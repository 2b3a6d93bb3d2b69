"""Apply a changed policy or group hold to existing letters.

The transaction that makes the change also creates a `PolicyUpdateJob`. The job stores a cursor, so any worker can
continue it.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import F

from deadletters.core import wakeups
from deadletters.models import DeadLetter, PolicyUpdateJob
from deadletters.policies import queries
from deadletters.policies.decisions import apply_policies
from deadletters.policies.queries import PolicyScope

BATCH_ROWS = 1_000
"""Letters per transaction."""
NEW_LETTER_WINDOW = timedelta(minutes=15)
"""How far back to search held groups for letters that missed the hold, because both were committed at once."""
MAX_HELD_GROUPS = 1_000


@dataclass(frozen=True, kw_only=True)
class ScanResult:
    """The number of letters checked, and whether the time ran out before the scan was complete."""

    scanned: int
    has_more: bool


def enqueue_policy_update(scope: PolicyScope) -> None:
    """Create a job for a policy's open letters. Call this in the transaction that changes the policy."""
    PolicyUpdateJob.objects.create(**scope._asdict())
    wakeups.wake_scheduler()


def enqueue_group_update(group_id: UUID) -> None:
    """Create a job for a group's letters and run its first batch. Call this in the transaction of the change."""
    _process_batch(PolicyUpdateJob.objects.create(group_id=group_id))
    wakeups.wake_scheduler()


def process_updates(*, seconds: float) -> ScanResult:
    """Hold new letters in held groups, then work on the pending jobs, for about `seconds`."""
    deadline = time.monotonic() + seconds
    scanned = 0
    while count := _apply_to_unlocked(
        queries.find_new_in_held_groups(within=NEW_LETTER_WINDOW, max_groups=MAX_HELD_GROUPS, limit=BATCH_ROWS)
    ):
        scanned += count
        if time.monotonic() >= deadline:
            return ScanResult(scanned=scanned, has_more=True)

    # Group jobs come first, because a hold is more urgent than a new cooldown.
    jobs = PolicyUpdateJob.objects.select_for_update(skip_locked=True).order_by(
        F("group_id").asc(nulls_last=True), "id"
    )
    deferred: set[int] = set()
    while True:
        with transaction.atomic():
            job = jobs.exclude(pk__in=deferred).first()
            if job is None:
                return ScanResult(scanned=scanned, has_more=False)
            count, is_complete = _process_batch(job)
        scanned += count
        if not is_complete:
            deferred.add(job.pk)
        if time.monotonic() >= deadline:
            return ScanResult(scanned=scanned, has_more=True)


def _process_batch(job: PolicyUpdateJob) -> tuple[int, bool]:
    """Process a job's next batch. Return the number of letters checked, and False if some were locked."""
    if job.group_id and (stale := queries.find_stale_group_holds(job.group_id, BATCH_ROWS)):
        count = _apply_to_unlocked(stale)
        return count, count == len(stale)

    after = (job.cursor_at, job.cursor_id) if job.cursor_at and job.cursor_id else None
    if job.group_id:
        batch = queries.scan_by_group(job.group_id, after=after, limit=BATCH_ROWS)
    else:
        batch = queries.scan_by_scope(PolicyScope.of(job), after=after, limit=BATCH_ROWS)
    if batch.cursor is None:
        job.delete()
        return 0, True
    count = _apply_to_unlocked(batch.ids)
    if count < len(batch.ids):
        return count, False  # The cursor stays, so the batch is repeated later.
    job.cursor_at, job.cursor_id = batch.cursor
    job.save(update_fields=["cursor_at", "cursor_id"])
    return count, True


@transaction.atomic
def _apply_to_unlocked(ids: Sequence[UUID]) -> int:
    unlocked = DeadLetter.objects.filter(pk__in=ids).select_for_update(skip_locked=True)
    unlocked_ids = list(unlocked.values_list("pk", flat=True))
    apply_policies(unlocked_ids)
    return len(unlocked_ids)
