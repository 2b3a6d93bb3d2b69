"""Pause the work of a database that has been restored from a dump. `sql/restores.sql` explains the detection.

Claims and polls check for a restore in SQL. This module adds a line in the log, for `migrate` and a starting worker.
"""

from queues.db import fetch_value
from queues.logs import get_logger

log = get_logger(__name__)


def pause_if_restored() -> None:
    if fetch_value("SELECT queues_pause_if_restored()"):
        log.warning(
            "database_restored",
            effect="The queues and recovery are paused, because finished work could run again.",
            remedy="See docs/how-to/backup.md.",
        )
