"""The beat scheduler of the stand-alone product."""

import math
import time
from typing import Any

from django.db import InterfaceError, OperationalError
from django_celery_beat.schedulers import DatabaseScheduler

CHECK_SECONDS = 4
"""Just below the five seconds after which beat wakes up at the latest."""


class Scheduler(DatabaseScheduler):  # type: ignore[misc]  # beat is untyped
    """Asks the database for edits once each time that beat wakes up, instead of whenever it reads the schedule."""

    checked_at = -math.inf

    def schedule_changed(self) -> bool:
        if time.monotonic() < self.checked_at + CHECK_SECONDS:
            return False
        has_changed = bool(super().schedule_changed())
        self.checked_at = time.monotonic()  # A silent database can make the check last longer than the interval.
        return has_changed

    def all_as_schedule(self) -> dict[str, Any]:
        """Keep the entries while the database is unavailable. Beat reloads them every five minutes, and would exit."""
        try:
            self.entries: dict[str, Any] = super().all_as_schedule()
        except (InterfaceError, OperationalError):
            if not hasattr(self, "entries"):
                raise
        return self.entries
