"""Count how often a worker or pool process has crashed while running each task.

A task whose count reaches the option `max_worker_deaths` becomes a letter instead of running again. The counts are kept
on the disk, so that they survive the crash. The directory and its files use "deaths", the older word for crashes.
"""

import os
import re
import time
from contextlib import suppress
from pathlib import Path

from deadletters.client.storage.directories import hash_values
from deadletters.client.storage.spool import RECORD_ID, open_own, read_own_file

MAX_CRASHES = 100
MAX_TASKS = 10_000
MAX_AGE_SECONDS = 7 * 86_400
"""A count is deleted at this age, because some counts are never reset.

A count is not reset if its task reaches `max_worker_deaths`, or if it ends on another host.
"""
_SUFFIX = ".deaths"

TaskKey = tuple[str, str, str | None]
"""A task's name, ID and recovery token (or None). Each recovery has a new token, so its count starts at zero."""


class Crashes:
    """The crash counts of tasks, in a directory that several workers can share.

    Each task has a file with one line per crash. The line is the ID of the record that reports the crash.
    """

    def __init__(self, journal_directory: Path) -> None:
        self.directory = journal_directory / "deaths"

    def read(self, task: TaskKey) -> list[str]:
        """Return the record IDs of a task's crashes, oldest first and without duplicates."""
        with suppress(OSError):
            return sorted(set(re.findall(RECORD_ID, read_own_file(self._get_path(task)).decode(errors="replace"))))
        return []

    def add(self, task: TaskKey, record_id: str) -> bool:
        """Count a crash of a task. Adding the same `record_id` again does not raise the count.

        Returns:
            False if the crash was not added, because the task already has `MAX_CRASHES`.

        Raises:
            OSError: The file cannot be written.
        """
        if len(self.read(task)) >= MAX_CRASHES:
            return False
        self.directory.mkdir(mode=0o700, exist_ok=True)
        with open(self._get_path(task), "a", opener=open_own) as file:
            file.write(f"{record_id}\n")
        return True

    def reset(self, task: TaskKey) -> None:
        with suppress(OSError):
            self._get_path(task).unlink()

    def prune(self) -> None:
        """Delete the counts that are older than `MAX_AGE_SECONDS`. Keep at most the newest `MAX_TASKS` counts."""
        with suppress(OSError):
            paths = sorted(self.directory.glob(f"*{_SUFFIX}"), key=os.path.getmtime, reverse=True)
            for number, path in enumerate(paths):
                if number >= MAX_TASKS or path.stat().st_mtime < time.time() - MAX_AGE_SECONDS:
                    path.unlink()

    def _get_path(self, task: TaskKey) -> Path:
        return self.directory / (hash_values(*task) + _SUFFIX)
