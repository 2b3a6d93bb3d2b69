"""Count how often each task has died, for the option `max_worker_deaths`."""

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
"""A count is left behind if its task reaches the cap, or finishes on another host."""
_SUFFIX = ".deaths"

TaskKey = tuple[str, str, str | None]
"""A task's name, ID and recovery token. Each recovery therefore starts at zero."""


class Crashes:
    """A file for each task, with the record IDs of its deliveries that died. Workers can share the directory."""

    def __init__(self, journal_directory: Path) -> None:
        self.directory = journal_directory / "deaths"

    def read(self, task: TaskKey) -> list[str]:
        """Return the record IDs, oldest first."""
        with suppress(OSError):
            return sorted(set(re.findall(RECORD_ID, read_own_file(self._get_path(task)).decode(errors="replace"))))
        return []

    def add(self, task: TaskKey, record_id: str) -> bool:
        """Count a crash, once however often it is added. Return False if the count is full. Raises OSError."""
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
        """Delete the counts that are too old or too many."""
        with suppress(OSError):
            paths = sorted(self.directory.glob(f"*{_SUFFIX}"), key=os.path.getmtime, reverse=True)
            for number, path in enumerate(paths):
                if number >= MAX_TASKS or path.stat().st_mtime < time.time() - MAX_AGE_SECONDS:
                    path.unlink()

    def _get_path(self, task: TaskKey) -> Path:
        return self.directory / (hash_values(*task) + _SUFFIX)
