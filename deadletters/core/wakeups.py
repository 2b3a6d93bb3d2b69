"""Wake-ups of what steps the recovery runs, and of the schedule."""

from dataclasses import replace

from queues import wakeups
from queues.wakeups import Wakeup

DISPATCHER = Wakeup(task="deadletters.dispatch_runs", queue="recovery")
SCHEDULER = Wakeup(task="deadletters.recover_due", queue="recovery")


def wake_dispatcher() -> None:
    """Have the open runs stepped when the present transaction commits: an answer came, or a person acted."""
    wakeups.send_on_commit(DISPATCHER)


def wake_dispatcher_after(seconds: float) -> None:
    """Have the open runs stepped so long after the present transaction commits: a rate allows more by then."""
    wakeups.send_on_commit(replace(DISPATCHER, delay_seconds=seconds))


def wake_scheduler() -> None:
    """Have the schedule look at what is due, and go on with its passes, when the present transaction commits."""
    wakeups.send_on_commit(SCHEDULER)
