"""Log the task names and IDs of the records that a stopping worker has not sent to the dashboard.

If the worker's disk is deleted with it, as a container's is, these log lines are the only trace of the records.
"""

import threading
import time
from itertools import batched, islice

from deadletters.client.logs import log
from deadletters.client.storage.spool import MAX_LOGGED, Spool, describe

MAX_READ = 20_000
READ_SECONDS = 3
NAMES_PER_LINE = 10
"""The number of records in each log line. It is low enough that even the longest names are not truncated."""


class UnsentLog:
    """Logs each unsent record in a spool once, up to `MAX_LOGGED` records in all.

    Attributes:
        count: The number of records that have been logged.
        seen: The IDs of the records that have been read.
        others: Descriptions of the records that are not failures and have yet to be logged, by record ID.
    """

    def __init__(self, spool: Spool) -> None:
        self.spool = spool
        self.lock = threading.Lock()
        self.count = 0
        self.seen: set[str] = set()
        self.others: dict[str, str] = {}

    def write(self, *, only_failures: bool = False) -> None:
        """Log the unsent records that earlier calls have not logged, with the failures first.

        Pass `only_failures` while tasks can still fail, so that less important records do not use up `MAX_LOGGED`.
        """
        with self.lock:
            deadline = time.monotonic() + READ_SECONDS
            failures: list[str] = []
            # Read at most `MAX_READ` records over all calls, and none once the log is full.
            limit = MAX_READ - len(self.seen) if self.count < MAX_LOGGED else 0
            for record in islice(self.spool.read_unsent(skip=self.seen), limit):
                self.seen.add(record["record_id"])
                if record.get("kind") == "failure":
                    failures.append(describe(record))
                elif record.get("type") or record.get("id"):  # Skip a record that names no task.
                    self.others[record["record_id"]] = describe(record)
                if self.count + len(failures) >= MAX_LOGGED or time.monotonic() > deadline:
                    break
            self._write_lines(failures)
            if not only_failures:
                # Leave out the records that have been sent since they were read.
                self._write_lines([text for name, text in self.others.items() if self.spool.contains(name)])
                self.others.clear()

    def _write_lines(self, names: list[str]) -> None:
        names = names[: MAX_LOGGED - self.count]
        for line in batched(names, NAMES_PER_LINE):
            # The numbers make each line unique, so that the logger does not suppress it as a repeat.
            log.error("Not sent so far (%d to %d): %s", self.count + 1, self.count + len(line), ", ".join(line))
            self.count += len(line)
        if names and self.count == MAX_LOGGED:
            log.error("No more than %d unsent records are named.", MAX_LOGGED)
