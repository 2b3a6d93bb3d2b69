"""Wake-ups for the recovery tasks. Each is sent when the current transaction commits."""

from dataclasses import replace

from django.db import transaction

from queues.maintenance import periodic
from queues.workers import wakeups
from queues.workers.wakeups import Wakeup

DISPATCHER = Wakeup(task="deadletters.dispatch_runs", role="recovery")
SCHEDULER = Wakeup(task="deadletters.recover_due", role="recovery")
APPLY_CHANGES = "apply changes"
"""The name of the periodic work that `wake_scheduler` asks for."""


def wake_dispatcher() -> None:
    """Ask the dispatcher to advance the active recovery runs."""
    wakeups.send_on_commit(DISPATCHER)


def wake_dispatcher_after(seconds: float) -> None:
    """Wake the dispatcher after a delay, for example when a run's rate limit allows more letters."""
    wakeups.send_on_commit(replace(DISPATCHER, delay_seconds=seconds))


def wake_scheduler() -> None:
    """Ask the scheduler to continue pending policy updates, and to send the letters that an operator has requested."""
    transaction.on_commit(lambda: periodic.make_due(APPLY_CHANGES), robust=True)
    wakeups.send_on_commit(SCHEDULER)
