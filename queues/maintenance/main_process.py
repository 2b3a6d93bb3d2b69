"""A background thread in each Celery worker's main process, for duties that cannot be left to Celery beat.

Beat's tick reaches only one worker, and stops when beat stops. So this thread:

- does the part of the worker's start-up that needs the database, and retries until that succeeds;
- recovers the messages of crashed drainers, whose crash journals are files on this host;
- sends ticks in beat's place when beat's ticks are late;
- polls for due messages, if this worker does not consume the Celery queue of the ticks;
- asks for a wake-up, if this worker is idle although it could run due messages.
"""

import time
from collections.abc import Callable, Collection
from functools import partial

from queues import hooks, perspectives
from queues.conf import conf
from queues.drainer.crash_recovery import recover_crashed_drains
from queues.logs import get_logger
from queues.maintenance import beat_watch, due_messages, job_runner, poller
from queues.workers import capacity, heartbeat, schedule, shared_state, shutdown, wakeups
from queues.workers.connections import MAIN_PROCESS_FALLBACK_SECONDS, connect_for_short_queries
from queues.workers.targets import list_targets

log = get_logger(__name__)

BEAT_CHECK_SECONDS = 30
"""The interval between checks of beat while its ticks arrive on time."""
SPARE_WAKEUPS = (5, 100)
"""The extra wake-ups of the first and second attempt to wake every worker. See `due_messages.wake_all_consumers`."""

_connect = partial(connect_for_short_queries, fallback_seconds=MAIN_PROCESS_FALLBACK_SECONDS)


def start_watching(celery_queues: Collection[str]) -> None:
    """Start the background thread of a worker that consumes `celery_queues`.

    A worker needs the thread if it receives drain tasks or beat's ticks. For other workers, this does nothing.
    """
    targets = list_targets(celery_queues)
    receives_ticks = schedule.get_tick().queue in celery_queues
    if targets and conf().celery_queues is None:
        log.error("wakeups_turned_off", remedy='A worker needs them. Do not set QUEUES["CELERY_QUEUES"] to None.')
    if targets or receives_ticks:
        job_runner.start_thread(partial(_watch, targets, receives_ticks=receives_ticks))


def _watch(targets: Collection[str], *, receives_ticks: bool) -> None:
    """Do the thread's duties once per poll interval, until the worker shuts down. Errors are only logged."""
    is_starting = True
    repeat_at = time.monotonic()
    check_beat_at = time.monotonic() + BEAT_CHECK_SECONDS
    while not shutdown.is_requested():
        time.sleep(max(repeat_at - time.monotonic(), 0))
        repeat_at = time.monotonic() + conf().poll_interval_seconds
        if shared_state.current.is_waiting.value or shutdown.is_requested():
            continue
        maybe_due = targets
        with poller.log_failure(), _connect():
            if is_starting:
                _prepare_worker(targets)
                is_starting = False
            recover_crashed_drains()  # Workers on other hosts cannot read this host's crash journals.
            if not receives_ticks:  # Do not rely on another worker to receive the ticks and poll.
                maybe_due = due_messages.wake_due_targets(targets)
            elif time.monotonic() >= check_beat_at:
                is_beat_late = _stand_in_for_beat()
                if not is_beat_late:  # While beat is late, every iteration sends a tick.
                    check_beat_at = time.monotonic() + BEAT_CHECK_SECONDS
        with poller.log_failure():
            _wake_if_idle(maybe_due)


def _wake_if_idle(targets: Collection[str]) -> None:
    """If this worker is idle and can run due messages of `targets`, send wake-ups until it or another worker does.

    One wake-up is usually enough. If none reaches this worker, and messages stay due, every worker is woken.
    """
    interval = conf().poll_interval_seconds
    idle_since = time.monotonic() - interval
    steps: list[Callable[[str], None]] = [due_messages.wake]
    steps += [partial(due_messages.wake_all_consumers, spare=spare) for spare in SPARE_WAKEUPS]
    for wake in steps:
        worker = heartbeat.CeleryWorker.current
        if not targets or worker is None or worker.is_busy or poller.has_task_looked_since(idle_since):
            return
        with _connect():
            targets = due_messages.find_runnable_targets(targets)
            for target in targets:
                wake(target)
        if targets:
            time.sleep(interval / 4)


def _prepare_worker(targets: Collection[str]) -> None:
    """Do the part of a worker's start-up that needs the database. It is safe to repeat."""
    if targets:
        # Record this build's projections and dead-letter hooks in the database.
        perspectives.subscribe()
        hooks.subscribe()
    for target in targets:
        # The broker may have lost a wake-up that was waiting for a worker. Let the next poll send a new one at once.
        due_messages.acknowledge(target)
    if worker := heartbeat.CeleryWorker.current:
        capacity.log_warnings(targets, child_processes=worker.child_processes)


def _stand_in_for_beat() -> bool:
    """If the ticks from Celery beat are late, send a tick in beat's place and return True."""
    if is_late := beat_watch.is_tick_late():
        # The argument is the task's `is_from_worker`.
        wakeups.send(wakeups.Wakeup(task=schedule.TICK_TASK, role=schedule.get_tick().role, args=(True,)))
    return is_late
