"""The Celery beat scheduler of the stand-alone product, which reads its schedule from the database."""

import math
import time
from typing import Any

from django.db import InterfaceError, OperationalError
from django_celery_beat.schedulers import DatabaseScheduler

CHECK_SECONDS = 4
"""The minimum time between two checks for schedule edits. It is just below beat's longest sleep of 5 seconds."""


class Scheduler(DatabaseScheduler):  # type: ignore[misc]  # beat is untyped
    """django-celery-beat's scheduler, changed to make fewer queries and to survive a database outage."""

    checked_at = -math.inf

    def schedule_changed(self) -> bool:
        """Return True if the schedule has been edited. The database is asked at most once in `CHECK_SECONDS`.

        The base class would make a query every time that beat reads the schedule.
        """
        if time.monotonic() < self.checked_at + CHECK_SECONDS:
            return False
        has_changed = bool(super().schedule_changed())
        # Take the time after the query, which can last longer than `CHECK_SECONDS` if the database does not respond.
        self.checked_at = time.monotonic()
        return has_changed

    def all_as_schedule(self) -> dict[str, Any]:
        """Load the schedule's entries from the database, or return the previous entries if it is unavailable.

        Beat reloads the entries every five minutes, and would exit if that raised an error.
        """
        try:
            self.entries: dict[str, Any] = super().all_as_schedule()
        except InterfaceError, OperationalError:
            if not hasattr(self, "entries"):
                raise
        return self.entries
