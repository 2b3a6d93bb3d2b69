"""Wake-ups for the recovery tasks. Each is sent when the current transaction commits."""

from dataclasses import replace

from queues import wakeups
from queues.wakeups import Wakeup

DISPATCHER = Wakeup(task="deadletters.dispatch_runs", role="recovery")
SCHEDULER = Wakeup(task="deadletters.recover_due", role="recovery")


def wake_dispatcher() -> None:
    """Ask the dispatcher to advance the active recovery runs."""
    wakeups.send_on_commit(DISPATCHER)


def wake_dispatcher_after(seconds: float) -> None:
    """Wake the dispatcher after a delay, for example when a run's rate limit allows more letters."""
    wakeups.send_on_commit(replace(DISPATCHER, delay_seconds=seconds))


def wake_scheduler() -> None:
    """Ask the scheduler to recover due letters and to continue pending policy updates."""
    wakeups.send_on_commit(SCHEDULER)
