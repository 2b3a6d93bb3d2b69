"""Save results after their job has ended, so that the failures of an outage share a transaction.

A job with a failure waits in `Lane.failed`, while its worker thread continues with the jobs that are ready. The worker
saves the batch when it is full or old, or when no job is ready. So a lone failure is saved at once.

The drain loop renews the leases, so it must not be kept busy by masking or by a log handler. It saves a failure only if
no worker can. Meanwhile the crash journal keeps each result, which crash recovery saves after a kill.
"""

import time
from collections import defaultdict, deque
from collections.abc import Sequence
from contextlib import suppress

from queues.core import tuning
from queues.core.outcomes import OutcomeKind
from queues.drainer import record, stalls
from queues.drainer.delivery import Result
from queues.drainer.lanes import Claim, Job, Lane
from queues.drainer.session import Session

MAX_SAVE_SECONDS = 1
"""A batch has no more failures than the latest batch suggests can be saved and logged in this time."""
OVERDUE_SECONDS = 0.25
"""The drain loop takes over a failure whose job started this long ago, as when a slow handler has followed it."""


def should_wait(job: Job) -> bool:
    """Return True if a job that has ended belongs in `Lane.failed`. A delay or a release waits like a failure."""
    if any(result.may_be_outage for result in job.unsaved):  # Only the drain loop knows whether there was an outage.
        return False
    return has_failed(job)


def has_failed(job: Job) -> bool:
    return any(result.kind is not OutcomeKind.SUCCESS for result in job.unsaved)


def is_batch_ready(lane: Lane) -> bool:
    count = len(lane.failed)
    is_full = count >= tuning.FAILURE_BATCH or count * lane.seconds_per_save >= MAX_SAVE_SECONDS
    return is_full or _get_age(lane) >= tuning.FAILURE_BATCH_MS / 1000


def _get_age(lane: Lane) -> float:
    """Return the seconds since the start of the first job in `lane.failed`, or 0 if there is none."""
    try:
        return time.monotonic() - lane.failed[0].started_at
    except IndexError:  # Another thread may take the jobs at any moment.
        return 0


def take_overdue(lane: Lane) -> list[Job]:
    """Return the failed jobs that the drain loop must save. While workers remain, that is one at a time."""
    if not lane.workers:  # A worker that raises an error leaves its batch behind.
        return _take(lane, len(lane.failed))
    is_overdue = _get_age(lane) >= OVERDUE_SECONDS and not lane.saving.locked()
    return _take(lane, 1) if is_overdue else []


def _take(lane: Lane, limit: int) -> list[Job]:
    jobs = []
    with suppress(IndexError):
        for _ in range(limit):
            jobs.append(lane.failed.popleft())
    return jobs


def can_worker_save(lane: Lane, session: Session) -> bool:
    """Return False if a worker must leave its results to the drain loop, instead of waiting for a pooled connection."""
    # An urgent lane must not even risk waiting, because a handler could take the connection that is free now.
    return not session.must_wait and not lane.is_urgent


def save_batch(lane: Lane, session: Session, finished: deque[Job], *, may_block: bool) -> None:
    """Save the lane's failed jobs on a worker thread, and move them to `finished`, also if they are not saved.

    Args:
        may_block: Wait for a save that another worker has begun. A worker without failures of its own does not.
    """
    if not lane.failed or (lane.saving.locked() and not may_block):
        return
    session.cancel_next_transaction()
    with lane.saving:
        jobs = _take(lane, len(lane.failed))
        jobs_by_claim: dict[Claim, list[Job]] = defaultdict(list)
        for job in jobs:
            jobs_by_claim[job.claim].append(job)
        started = time.monotonic()
        stalls.start_step()
        try:
            if jobs and can_worker_save(lane, session):
                for same_claim in jobs_by_claim.values():
                    save_jobs(same_claim)
                lane.seconds_per_save = (time.monotonic() - started) / len(jobs)
                session.clean_up()
        finally:
            stalls.end_step()
            finished.extend(jobs)


def save_jobs(jobs: Sequence[Job]) -> None:
    """Save the unsaved results of jobs that belong to one claim. Each moves to `Job.recorded` once it is committed."""
    journal = jobs[0].claim.journal
    job_by_delivery = {result.delivery: job for job in jobs for result in job.unsaved}
    for delivery in job_by_delivery:
        journal.mark_saving(delivery.index)

    def move_to_recorded(saved: Result) -> None:
        job = job_by_delivery[saved.delivery]
        job.recorded.append(saved)
        job.unsaved = [result for result in job.unsaved if result.delivery is not saved.delivery]
        journal.mark_recorded(saved.delivery.index)

    record.save([result for job in jobs for result in job.unsaved], move_to_recorded)
