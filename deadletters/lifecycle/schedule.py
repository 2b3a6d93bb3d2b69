"""The recovery schedule, which is a beat entry that an administrator can edit."""

from deadletters.base.wakeups import SCHEDULER
from queues.workers.schedule import Entry, get_timetable

RECOVERY_SCHEDULE = Entry(name="dead letters: recover due letters", task=SCHEDULER.task, role="recovery", seconds=60)


def is_recovery_enabled() -> bool:
    """Return whether automatic recovery is on, which means that its beat entry is enabled. Makes at most one query."""
    return get_timetable(RECOVERY_SCHEDULE).is_enabled
