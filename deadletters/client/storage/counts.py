"""Count the outcomes of each task, for the heartbeats."""

import json
import math
import threading
import time
from collections import Counter, defaultdict
from typing import Any, Literal

MAX_BATCH_BYTES = 50_000
MAX_NAME_LENGTH = 1_000


class TaskCounter:
    """Hands out counts in numbered batches, so that the dashboard can ignore a batch that it already has.

    Only registered tasks are counted, which bounds the memory.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()  # Celery can end tasks inside a signal handler.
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
        """Return the fields of a heartbeat. The counts stay the same until `confirm_batch()`."""
        if self.waiting and not self.batch:
            self.sequence += 1
            size = 0
            with self.lock:  # Tasks that log errors go first, and then those that have waited longest.
                for name in sorted(self.waiting, key=lambda name: not self.waiting[name]["logged_error"]):
                    size += len(json.dumps({name: self.waiting[name]}))
                    if size > MAX_BATCH_BYTES:
                        break
                    self.batch[name] = self.waiting.pop(name)
                    self.batch_since.append(self.waiting_since.pop(name))
        age = math.ceil(time.monotonic() - min(self.batch_since)) if self.batch else 0
        return {"counts_sequence": self.sequence, "task_counts": self.batch, "counts_age": age}

    def confirm_batch(self) -> None:
        self.batch = {}
        self.batch_since = []
