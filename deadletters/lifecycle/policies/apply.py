"""Apply a changed policy or group hold to existing letters.

The transaction that makes the change also creates a `PolicyUpdateJob`. The job stores a cursor, so any worker can
continue it.
"""

import time
from collections.abc import Sequence
from datetime import timedelta
from uuid import UUID

from django.db import transaction
from django.db.models import F

from deadletters.base import wakeups
from deadletters.lifecycle.policies import queries
from deadletters.lifecycle.policies.decisions import apply_policies
from deadletters.lifecycle.policies.queries import PolicyScope
from deadletters.lifecycle.rules import Event
from deadletters.lifecycle.transitions import Cancellation, cancel_recoveries
from deadletters.models import DeadLetter, PolicyUpdateJob

BATCH_ROWS = 1_000
"""Letters per transaction."""
NEW_LETTER_WINDOW = timedelta(minutes=15)
"""How far back to search held groups for letters that missed the hold, because both were committed at once."""
MAX_HELD_GROUPS = 1_000


def enqueue_policy_update(scope: PolicyScope) -> None:
    """Create a job for a policy's open letters. Call this in the transaction that changes the policy."""
    PolicyUpdateJob.objects.create(**scope._asdict())
    wakeups.wake_scheduler()


def enqueue_group_update(group_id: UUID) -> Cancellation:
    """Create a job for a group's letters and run its first batch. Call this in the transaction of the change.

    Returns:
        The recoveries that the group's hold has cancelled at once. The job cancels any others.
    """
    cancellation = _cancel_held_recoveries(group_id)
    _process_batch(PolicyUpdateJob.objects.create(group_id=group_id))
    wakeups.wake_scheduler()
    return cancellation


def process_updates(*, seconds: float) -> bool:
    """Hold new letters in held groups, then work on the pending jobs. Return True if `seconds` passed first."""
    deadline = time.monotonic() + seconds
    while _apply_to_unlocked(
        queries.find_new_in_held_groups(within=NEW_LETTER_WINDOW, max_groups=MAX_HELD_GROUPS, limit=BATCH_ROWS)
    ):
        if time.monotonic() >= deadline:
            return True

    # Group jobs come first, because a hold is more urgent than a new cooldown.
    jobs = PolicyUpdateJob.objects.select_for_update(skip_locked=True).order_by(
        F("group_id").asc(nulls_last=True), "id"
    )
    deferred: set[int] = set()
    while True:
        with transaction.atomic():
            job = jobs.exclude(pk__in=deferred).first()
            if job is None:
                return False
            has_more = job.group_id is not None and _cancel_held_recoveries(job.group_id).has_more
            # A batch can end the job, so all recoveries are cancelled first.
            if not has_more and not _process_batch(job):
                deferred.add(job.pk)
        if time.monotonic() >= deadline:
            return True


def _cancel_held_recoveries(group_id: UUID) -> Cancellation:
    letters = queries.select_held_recoveries(group_id).exclude(last_event=Event.CANCEL)
    return cancel_recoveries(letters, skip_locked=True)


def _process_batch(job: PolicyUpdateJob) -> bool:
    """Process a job's next batch. Return False if some of its letters were locked."""
    if job.group_id and (stale := queries.find_stale_group_holds(job.group_id, BATCH_ROWS)):
        return _apply_to_unlocked(stale) == len(stale)

    after = (job.cursor_at, job.cursor_id) if job.cursor_at and job.cursor_id else None
    if job.group_id:
        batch = queries.scan_by_group(job.group_id, after=after, limit=BATCH_ROWS)
    else:
        batch = queries.scan_by_scope(PolicyScope.of(job), after=after, limit=BATCH_ROWS)
    if batch.cursor is None:
        job.delete()
        return True
    if _apply_to_unlocked(batch.ids) < len(batch.ids):
        return False  # The cursor stays, so the batch is repeated later.
    job.cursor_at, job.cursor_id = batch.cursor
    job.save(update_fields=["cursor_at", "cursor_id"])
    return True


@transaction.atomic
def _apply_to_unlocked(ids: Sequence[UUID]) -> int:
    unlocked = DeadLetter.objects.filter(pk__in=ids).select_for_update(skip_locked=True)
    unlocked_ids = list(unlocked.values_list("pk", flat=True))
    apply_policies(unlocked_ids)
    return len(unlocked_ids)
