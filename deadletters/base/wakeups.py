"""Wake-ups, which start the Celery tasks for recovery without waiting for their next scheduled run.

The *scheduler* finds due letters and adds them to recovery runs. The *dispatcher* sends the letters of each run (see
`deadletters.recovery`). A wake-up is sent when the current transaction commits, so that the task sees its changes.
"""

from dataclasses import replace

from django.db import transaction

from queues.maintenance import periodic
from queues.workers import wakeups
from queues.workers.wakeups import Wakeup

DISPATCHER = Wakeup(task="deadletters.dispatch_runs", role="recovery")
SCHEDULER = Wakeup(task="deadletters.recover_due", role="recovery")
APPLY_CHANGES = "apply changes"
"""The name of the periodic job that `wake_scheduler()` makes due. `deadletters.periodic_work` defines the job."""


def wake_dispatcher() -> None:
    """Ask the dispatcher to advance the active recovery runs."""
    wakeups.send_on_commit(DISPATCHER)


def wake_dispatcher_after(seconds: float) -> None:
    """Wake the dispatcher after a delay, for example when a run's rate limit allows more letters."""
    wakeups.send_on_commit(replace(DISPATCHER, delay_seconds=seconds))


def wake_scheduler() -> None:
    """Ask the scheduler to apply pending policy changes, and to recover the letters that operators have requested."""
    transaction.on_commit(lambda: periodic.make_due(APPLY_CHANGES), robust=True)
    wakeups.send_on_commit(SCHEDULER)
