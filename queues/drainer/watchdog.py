"""Enforce time limits on handlers that cannot be cancelled. Python cannot stop a thread, so the process exits."""

import faulthandler
import os
import sys
import time
from collections.abc import Iterable
from itertools import dropwhile
from pathlib import Path
from traceback import walk_stack
from typing import NoReturn

from deadletters.common.failures.failure import Failure, attribution
from queues.conf import conf
from queues.core.exceptions import TimeLimitExceeded
from queues.drainer import dispatch, sentry
from queues.drainer.crash_journal import State
from queues.drainer.crash_recovery import StuckHandler, recover_journal
from queues.drainer.delivery import Delivery
from queues.drainer.lanes import Claim
from queues.drainer.threads import get_threads
from queues.logs import get_logger
from queues.workers import heartbeat

log = get_logger(__name__)

CANCELLATION_SECONDS = 2.0
"""The time that a cancelled async handler gets to clean up before it counts as stuck."""
STDERR = 2  # The file descriptor of standard error.


def find_overdue(claims: Iterable[Claim]) -> list[tuple[Claim, Delivery]]:
    """Return each delivery that is still running CANCELLATION_SECONDS after its time limit, with its claim."""
    cutoff = time.monotonic() - CANCELLATION_SECONDS
    return [
        (claim, delivery)
        for claim in claims
        for job in claim.jobs
        for delivery in job.deliveries
        if (deadline := delivery.deadline) is not None and deadline < cutoff
    ]


def exit_process(
    overdue: list[tuple[Claim, Delivery]], journal_directory: Path, *, running_alone: bool, outage_at: float
) -> NoReturn:
    """End this process because handlers have exceeded their time limit. The exit status is EX_TEMPFAIL.

    Before the exit, the claimed messages are dealt with as after a crash:

    - An overdue attempt fails with `TimeLimitExceeded`.
    - Other running attempts are recorded as interrupted, which usually refunds them.
    - Messages that have not started are released.

    Async handlers are a special case, because they share one event loop. If one of them blocks that loop, the others
    can become overdue too. Unless the handler was running alone, the culprit is then unknown. So no attempt gets the
    timeout error, and the running attempts count as crashed.

    Args:
        overdue: The result of `find_overdue`.
        journal_directory: The drain's crash journal, from which the results are derived.
        running_alone: Only one worker thread is running.
        outage_at: When the drain last found the database unavailable, in seconds since the epoch. An overdue attempt
            that started earlier may just have been waiting for the database, so it counts as interrupted.
    """
    try:
        log.warning("time_limit_exceeded", message_ids=[str(delivery.row.message_id) for _, delivery in overdue])
        faulthandler.dump_traceback(STDERR)
        is_loop_blocked = get_threads().is_event_loop_blocked()
        is_culprit_known = running_alone or not is_loop_blocked
        stuck = {}
        # Without a known culprit, the journal stays as it is, so `recover_journal` treats the exit as a crash.
        if is_culprit_known:
            for claim, delivery in overdue:
                # If the event loop is blocked, the line that blocks it is on the stack of the loop's thread.
                thread_id = get_threads().event_thread_id if is_loop_blocked else delivery.thread_id
                stuck[delivery.row.message_id] = StuckHandler(_describe_stack(delivery, thread_id), delivery)
                # `recover_journal` reads this state. TIMED_OUT fails the attempt with `TimeLimitExceeded`. UNRECORDED
                # makes the attempt count as interrupted instead.
                started_before_outage = (delivery.started_at or 0) <= outage_at
                state = State.UNRECORDED if started_before_outage else State.TIMED_OUT
                claim.journal.set_state(delivery.index, state)
        # The next drain on this host would recover the journal too, but a restarted container may have lost the files.
        recover_journal(journal_directory, stuck)
        heartbeat.report_exit()
    finally:
        sentry.flush()
        os._exit(os.EX_TEMPFAIL)


def _describe_stack(delivery: Delivery, thread_id: int | None) -> Failure:
    """Return the failure of an overdue handler, with a traceback that ends at the line that its thread is running."""
    frame = sys._current_frames().get(thread_id or 0)
    stack = list(walk_stack(frame))[::-1] if frame else []
    # Each entry is (frame, line number). Leave out the frames before `JobRunner.call_handler`, if it is there.
    handler_stack = list(dropwhile(lambda entry: entry[0].f_code.co_name != "call_handler", stack))
    callers = handler_stack or stack
    return attribution(TimeLimitExceeded(dispatch.get_time_limit(delivery.handler)), callers=callers)


def arm_backstop(claims: Iterable[Claim]) -> None:
    """Start or restart a last-resort timer that ends the process if the drain loop hangs. Without claims, cancel it.

    The drain loop normally enforces the time limits. But C code that holds the GIL, such as a runaway regular
    expression, stops that loop too. The timer of `faulthandler` does not need the GIL.
    """
    time_limits = [dispatch.get_time_limit(claim.lane.handler) for claim in claims]
    if time_limits:
        # Fire later than the drain loop would have ended the process. The second CANCELLATION_SECONDS is a margin.
        seconds = max(time_limits) + 2 * CANCELLATION_SECONDS + conf().shutdown_grace_seconds
        faulthandler.dump_traceback_later(seconds, exit=True, file=STDERR)
    else:
        faulthandler.cancel_dump_traceback_later()
