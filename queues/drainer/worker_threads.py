"""The worker threads that execute a lane's jobs, and the limits on their number.

A worker takes jobs from a deque and appends them to another when they have finished. The drain loop fills the first
deque and empties the second. It also moves jobs that cannot start in time from the first to the second. The threads
need no lock, because appending to a deque and popping from it are atomic.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial

from queues.core import tuning
from queues.core.sources import OUTBOX
from queues.drainer.database import Session
from queues.drainer.execute import JobRunner
from queues.drainer.lanes import Job, Lane
from queues.drainer.timer import Timer
from queues.workers.connections import count_usable_by_one_type

MAX_PARALLEL_DESTINATIONS = 16
TURN_SECONDS = 1
"""A worker takes no further job after this time, so that a lane that is waiting for a connection gets its turn."""
JOB_REQUEST_SECONDS = 1
"""How long a worker that has a connection waits for the drain loop to claim a message for it."""


def count_idle_workers(lane: Lane, all_lanes: Collection[Lane], pool_size: int) -> int:
    """Return how many more workers the lane's concurrency and the process's limits allow."""
    available = lane.concurrency - len(lane.workers)
    if lane.is_atomic:
        in_use = sum(len(other.workers) for other in all_lanes if other.is_atomic)
        usable = count_usable_by_one_type(pool_size - in_use, is_running=bool(lane.workers))
        available = min(available, usable)
    if lane.queue.source == OUTBOX and not lane.sends_alerts:
        publishing = sum(len(other.workers) for other in all_lanes if other.queue.source == OUTBOX)
        available = min(available, MAX_PARALLEL_DESTINATIONS - publishing)
    return max(available, 0)


@dataclass(frozen=True, kw_only=True)
class Worker:
    """One turn of a worker thread, in which it takes jobs of one lane for up to TURN_SECONDS.

    Attributes:
        jobs: The jobs to execute. Other workers of the lane may take from the same deque.
        finished: Receives each job that the worker has taken, whether or not its messages have started.
        reset_sql: The SQL that restores the database session after a handler.
        should_stop: Returns True if the remaining messages of a job must be released instead of started.
    """

    lane: Lane
    jobs: deque[Job]
    finished: deque[Job]
    reset_sql: str
    should_stop: Callable[[Job], bool]

    def run(self) -> None:
        """Execute jobs until none is ready or the turn is over."""
        # Resetting the database session after each message proves that the connection works. Keeping it open
        # therefore saves a checkout from the pool and its health check.
        session = Session(self.reset_sql, pooled=True, keep_open=self.lane.is_atomic)
        session.close_old_connections()
        try:
            if self.lane.is_atomic:
                self.connect_and_request_job(session)
            turn = Timer(TURN_SECONDS)
            while not turn.is_due():
                try:
                    job = self.jobs.popleft()
                except IndexError:
                    return
                self.execute(job, session)
        finally:
            session.connection.close()

    def run_alone(self) -> None:
        """Execute isolated jobs for one turn, and release the rest so that other lanes and drainers are not held up."""
        try:
            self.run()
        finally:
            self.finished.extend(self.jobs)

    def connect_and_request_job(self, session: Session) -> None:
        """Connect before taking a job, because non-atomic handlers can occupy the whole pool for minutes.

        During a long wait, the drain loop releases the waiting job to other processes. The worker then keeps its new
        connection and requests another job. Otherwise its lane could lose every turn to those handlers.
        """
        started = time.monotonic()
        session.connection.ensure_connection()
        has_waited = time.monotonic() - started >= tuning.RELEASE_UNSTARTED_SECONDS / 2
        if has_waited and not self.jobs:
            request = threading.Event()
            self.lane.job_requests.append(request)
            request.wait(JOB_REQUEST_SECONDS)

    def execute(self, job: Job, session: Session) -> None:
        """Execute a job, and update the lane's estimate of the time per message."""
        started = time.monotonic()
        try:
            JobRunner(job, session, partial(self.should_stop, job)).run()
            if delivered := len(job.recorded) + len(job.unsaved):
                self.lane.observe((time.monotonic() - started) / delivered)
        finally:
            self.finished.append(job)
