"""Send wake-ups, which start the two Celery tasks for recovery without waiting for their schedule.

- The *scheduler* finds the letters that are due for recovery, and adds them to recovery runs.
- The *dispatcher* sends the letters of each run (see `deadletters.recovery`).

A wake-up is sent when the current transaction commits, so that the task sees the committed changes.
"""

from dataclasses import replace

from django.db import transaction

from queues.maintenance import periodic
from queues.workers import wakeups
from queues.workers.wakeups import Wakeup

DISPATCHER = Wakeup(task="deadletters.dispatch_runs", role="recovery")
SCHEDULER = Wakeup(task="deadletters.recover_due", role="recovery")
APPLY_CHANGES = "apply changes"
"""The name of the periodic job that applies policy changes and starts the recoveries that operators have requested."""


def wake_dispatcher() -> None:
    """Start the dispatcher, the Celery task that sends the letters of recovery runs, once the transaction commits."""
    wakeups.send_on_commit(DISPATCHER)


def wake_dispatcher_after(seconds: float) -> None:
    """Start the dispatcher `seconds` after the transaction commits, for example to wait for a rate limit."""
    wakeups.send_on_commit(replace(DISPATCHER, delay_seconds=seconds))


def wake_scheduler() -> None:
    """Start the scheduler task once the transaction commits.

    The task applies pending policy changes, and starts the recoveries that operators have requested.
    """
    # The scheduler task runs only the periodic jobs that are due, so make this job due first.
    transaction.on_commit(lambda: periodic.make_due(APPLY_CHANGES), robust=True)
    wakeups.send_on_commit(SCHEDULER)
