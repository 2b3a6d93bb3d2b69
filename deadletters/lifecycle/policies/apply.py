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
from queues.db import execute, fetch_value

BATCH_ROWS = 1_000
"""Letters per transaction."""
NEW_LETTER_WINDOW = timedelta(minutes=15)
"""How far back to search held groups for letters that missed the hold, because both were committed at once."""
MAX_HELD_GROUPS = 1_000


def lock_policies() -> None:
    """Wait for automatic sends and other changes of policies, and keep them off until the transaction ends."""
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.policies'))")


def try_share_policies() -> bool:
    """Keep the policies and the schedule as they are, until the transaction ends. Return False if they are changing."""
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock_shared(hashtext('deadletters.policies'))"))


def enqueue_policy_update(*scopes: PolicyScope) -> Cancellation:
    """Create jobs for the open letters of changed policies. Call this in the transaction that has saved the change.

    Returns:
        The recoveries that the change has cancelled.
    """
    lock_policies()
    PolicyUpdateJob.objects.bulk_create(PolicyUpdateJob(**scope._asdict()) for scope in scopes)
    wakeups.wake_scheduler()
    return cancel_unwanted_recoveries()


def enqueue_group_update(group_id: UUID) -> Cancellation:
    """Create a job for a group's letters and run its first batch. Call this in the transaction of the change.

    Returns:
        The recoveries that the group's hold has cancelled at once. The scheduler cancels any others.
    """
    cancellation = _cancel_held_recoveries(group_id) | cancel_unwanted_recoveries()
    _process_batch(PolicyUpdateJob.objects.create(group_id=group_id))
    wakeups.wake_scheduler()
    return cancellation


@transaction.atomic
def cancel_unwanted_recoveries(*, is_schedule_enabled: bool = True) -> Cancellation:
    """Cancel the recoveries that automation has queued and would no longer send. Skips locked letters."""
    cancellation = Cancellation()
    for _ in range(2):  # The second pass takes those that would now overtake a withdrawn letter of their stream.
        letter_ids = fetch_value("SELECT deadletters_find_unwanted(%s)", [is_schedule_enabled])
        if not letter_ids:
            break
        cancellation |= cancel_recoveries(DeadLetter.objects.filter(pk__in=letter_ids), skip_locked=True)
    return cancellation


def process_updates(*, seconds: float) -> bool:
    """Catch up with what a change has missed, then work on the pending jobs. Return True if `seconds` passed first."""
    deadline = time.monotonic() + seconds
    cancel_unwanted_recoveries()
    while _apply_to_unlocked(
        queries.find_new_in_held_groups(within=NEW_LETTER_WINDOW, max_groups=MAX_HELD_GROUPS, limit=BATCH_ROWS)
    ):
        if time.monotonic() >= deadline:
            return True

    # Group jobs come first, because a hold is more urgent than a new delay.
    jobs = PolicyUpdateJob.objects.select_for_update(skip_locked=True).order_by(
        F("group_id").asc(nulls_last=True), "id"
    )
    deferred_job_ids: set[int] = set()
    while True:
        with transaction.atomic():
            job = jobs.exclude(pk__in=deferred_job_ids).first()
            if job is None:
                return False
            has_more_to_cancel = job.group_id is not None and _cancel_held_recoveries(job.group_id).has_more
            # The last batch deletes the job, so process no batch until all recoveries have been cancelled.
            if not has_more_to_cancel and not _process_batch(job):
                deferred_job_ids.add(job.pk)
        if time.monotonic() >= deadline:
            return True


def _cancel_held_recoveries(group_id: UUID) -> Cancellation:
    letters = queries.select_held_recoveries(group_id).exclude(last_event=Event.CANCEL)
    return cancel_recoveries(letters, skip_locked=True)


def _process_batch(job: PolicyUpdateJob) -> bool:
    """Process a job's next batch. Return False if some of its letters were locked."""
    if job.group_id:
        # If the group has been released, first release the letters that still carry its hold.
        still_held_ids = queries.find_stale_group_holds(job.group_id, BATCH_ROWS)
        if still_held_ids:
            return _apply_to_unlocked(still_held_ids) == len(still_held_ids)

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
