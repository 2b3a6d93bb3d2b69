"""The dashboard's Celery tasks. All state is in the database, so each task is safe to repeat or interrupt.

Importing this module also registers the recovery schedule and the work in `deadletters.periodic_work`.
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
    """Run the periodic work that is due, which includes the recovery scan, `periodic_work.recover_due_letters`.

    This task does not call the scan directly, because its messages can arrive late, pile up in the broker, or be sent
    as wake-ups while the schedule is disabled. The beat entry `RECOVERY_SCHEDULE` and the time of the last scan decide
    whether a scan is due.
    """
    poller.poll_or_merge(task)


@queues_task(name=DISPATCHER.task)
def dispatch_runs(task: Task) -> None:
    """Advance the active recovery runs. Requeues itself while work remains."""
    # Without a free connection, the runs are left to the periodic work "dispatch runs", in any process.
    with suppress(NoFreeConnection), connect_for_periodic_work():
        if periodic_work.advance_runs():
            wakeups.send(DISPATCHER)
    if not task.request.called_directly:
        poller.poll_if_due(task)  # Beat's tasks may be waiting in the broker behind many copies of this task.


schedule.ENTRIES.append(RECOVERY_SCHEDULE)
periodic.PROVIDERS.insert(0, periodic_work.list_work)
