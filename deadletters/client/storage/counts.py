"""Count how often each task succeeds, fails or logs an error. Heartbeats send the counts to the dashboard."""

import json
import math
import threading
import time
from collections import Counter, defaultdict
from typing import Any, Literal

MAX_BATCH_BYTES = 50_000
MAX_NAME_LENGTH = 1_000


class TaskCounter:
    """Counts task outcomes, and returns the counts in numbered batches.

    Each heartbeat repeats the current batch until `confirm_batch` is called. The number lets the dashboard ignore
    repeats. Only registered tasks are counted, which bounds the memory.

    Attributes:
        waiting: The counts that are not in a batch yet, by task name and then by outcome.
        batch: The counts that are being sent, in the same shape.
        sequence: The number of the latest batch.
        waiting_since: The monotonic time of the oldest count in `waiting`, by task name.
        batch_since: The time of the oldest count of each task in `batch`, as a list.
    """

    def __init__(self) -> None:
        # The lock is reentrant because Celery can end tasks inside a signal handler.
        self.lock = threading.RLock()
        self.waiting: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.batch: dict[str, Counter[str]] = {}
        self.sequence = 0
        self.waiting_since: dict[str, float] = {}
        self.batch_since: list[float] = []

    def add(self, task_name: str, kind: Literal["succeeded", "failed", "logged_error"]) -> None:
        with self.lock:
            name = task_name[:MAX_NAME_LENGTH]
            self.waiting_since.setdefault(name, time.monotonic())
            self.waiting[name][kind] += 1

    def get_batch(self) -> dict[str, Any]:
        """Return the heartbeat fields for the current batch, and start a new batch if there is none.

        The same counts are returned until `confirm_batch()` is called. "counts_age" is the age of the oldest count, in
        seconds.
        """
        if self.waiting and not self.batch:
            self.sequence += 1
            size = 0
            with self.lock:
                # Not all tasks may fit. Take those that have logged errors first, and then the others. The sort is
                # stable, so within each part the task that has waited longest comes first.
                for name in sorted(self.waiting, key=lambda name: not self.waiting[name]["logged_error"]):
                    size += len(json.dumps({name: self.waiting[name]}))
                    if size > MAX_BATCH_BYTES:
                        break
                    self.batch[name] = self.waiting.pop(name)
                    self.batch_since.append(self.waiting_since.pop(name))
        age = math.ceil(time.monotonic() - min(self.batch_since)) if self.batch else 0
        return {"counts_sequence": self.sequence, "task_counts": self.batch, "counts_age": age}

    def confirm_batch(self) -> None:
        """Forget the current batch, because the dashboard has received it."""
        self.batch = {}
        self.batch_since = []
