"""The beat scheduler of the stand-alone product."""

import math
import time

from django_celery_beat.schedulers import DatabaseScheduler

CHECK_SECONDS = 4
"""Just below the five seconds after which beat wakes up at the latest."""


class Scheduler(DatabaseScheduler):  # type: ignore[misc]  # beat is untyped
    """Asks the database for edits once each time that beat wakes up, instead of whenever it reads the schedule."""

    checked_at = -math.inf

    def schedule_changed(self) -> bool:
        if time.monotonic() < self.checked_at + CHECK_SECONDS:
            return False
        self.checked_at = time.monotonic()
        return bool(super().schedule_changed())
