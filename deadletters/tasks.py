"""The dashboard's Celery tasks. All state is in the database, so each task is safe to repeat or interrupt.

Importing this module also registers the recovery schedule with Celery beat, and the periodic jobs that
`deadletters.periodic_work` lists.
"""

from contextlib import suppress

from celery import Task

from deadletters import periodic_work
from deadletters.base.wakeups import DISPATCHER, SCHEDULER
from deadletters.lifecycle.schedule import RECOVERY_SCHEDULE
from queues.maintenance import periodic, poller
from queues.tasks import queues_task
from queues.workers import schedule, wakeups
from queues.workers.connections import NoFreeConnection, connect_for_periodic_work


@queues_task(name=SCHEDULER.task)
def recover_due(task: Task) -> None:
    """Run the periodic jobs that are due, including the job that starts automatic recoveries.

    Receiving this task does not mean that an automatic recovery is due. The task can arrive late or pile up in the
    broker. It is also sent just to wake a worker, even while the recovery schedule is disabled. So the task only
    checks which jobs are due, according to their schedules and their last runs.
    """
    poller.poll_or_merge(task)


@queues_task(name=DISPATCHER.task)
def dispatch_runs(task: Task) -> None:
    """Send the next letters of the active recovery runs. The task queues itself again while work remains."""
    # If this process has no free database connection, the periodic job "dispatch runs" advances the runs later.
    with suppress(NoFreeConnection), connect_for_periodic_work():
        if periodic_work.advance_runs():
            wakeups.send(DISPATCHER)
    if not task.request.called_directly:
        # Celery beat's tasks check for due messages and periodic jobs, but they can get stuck in the broker behind many
        # copies of this task. So make that check here as well.
        poller.poll_if_due(task)


schedule.ENTRIES.append(RECOVERY_SCHEDULE)
periodic.PROVIDERS.insert(0, periodic_work.list_jobs)  # List these jobs before the maintenance jobs of `queues`.
