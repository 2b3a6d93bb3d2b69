"""The dashboard's Celery tasks. All state is in the database, so each task is safe to repeat or interrupt.

Every process imports this module, so the tasks import `periodic_work`, and with it the recovery, only when they run.
"""

from contextlib import suppress

from celery import Task

from deadletters.base.wakeups import DISPATCHER, SCHEDULER
from queues import schema
from queues.maintenance import poller
from queues.tasks import queues_task
from queues.workers import wakeups
from queues.workers.connections import NoFreeConnection, connect_for_periodic_work


@queues_task(name=SCHEDULER.task)
def recover_due(task: Task) -> None:
    """Start the automatic recovery if its schedule says that it is due, and then do the rest of a poll.

    The task's arrival does not prove that the recovery is due, because tasks can be late or pile up in the broker.
    """
    from deadletters.periodic_work import RECOVERY_JOB

    poller.poll_or_merge(task, first=RECOVERY_JOB)


@queues_task(name=DISPATCHER.task)
def dispatch_runs(task: Task) -> None:
    """Send the next letters of the active recovery runs. The task queues itself again while work remains."""
    from deadletters.periodic_work import advance_runs

    # If this process has no free database connection, the periodic job "dispatch runs" advances the runs later.
    with suppress(NoFreeConnection), connect_for_periodic_work():
        if advance_runs(may_continue=schema.may_work):  # This task has no lease for which `migrate` could wait.
            wakeups.send(DISPATCHER)
    if not task.request.called_directly:
        # Celery beat's tasks check for due messages and periodic jobs, but they can get stuck in the broker behind many
        # copies of this task. So make that check here as well.
        poller.poll_if_due(task)
