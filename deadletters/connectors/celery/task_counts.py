"""Store how often each task has succeeded, failed or logged an error, as one `TaskCount` per source, task and hour."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import timedelta

from django.db.models.functions import Now

from deadletters.common.text import excerpt
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH
from deadletters.models import SourceWorker, TaskCount
from queues.db import execute

COUNT_FIELDS = ("succeeded", "failed", "logged_error")
"""The counts that a client reports. The built-in queues also count `failed_attempts`."""
RETENTION = timedelta(days=7)
MAX_TASKS = 2_000
"""The maximum number of rows for one source and hour. Concurrent heartbeats can together exceed it."""
RESERVED_TASKS = 500
"""How many of the `MAX_TASKS` rows are reserved for tasks that have logged an error."""
_MAX_COUNT = 10**9


def get_task_name(name: str) -> str:
    """Return the name under which a task is counted, which is also the type of its imported letters."""
    return excerpt(name, MAX_TYPE_LENGTH) or "unknown"


def add_counts(source: str, counts: Mapping[str, Mapping[str, int]], age: float = 0) -> None:
    """Add a batch of task counts to the source's hourly totals.

    Args:
        source: The source of the tasks' letters.
        counts: The counts by task name, such as `{"shop.charge": {"succeeded": 3}}`. A missing count is 0.
        age: How many seconds ago the counting began. The whole batch is added to the hour of that time.
    """
    rows: dict[str, dict[str, int]] = {}
    fields = (*COUNT_FIELDS, "failed_attempts")
    # If there are too many tasks, keep those that have logged the most errors.
    names_by_logged_errors = sorted(counts, key=lambda name: -counts[name].get("logged_error", 0))
    for name in names_by_logged_errors[:MAX_TASKS]:
        rows[get_task_name(name)] = {field: min(max(counts[name].get(field, 0), 0), _MAX_COUNT) for field in fields}
    text = json.dumps([{"task": task, **values} for task, values in rows.items()])
    interval = timedelta(seconds=min(max(age, 0), RETENTION.total_seconds()))
    execute(
        "SELECT deadletters_add_task_counts(%s, %s, %s, %s, %s)", [source, text, interval, MAX_TASKS, RESERVED_TASKS]
    )


def count_crashes(source: str, tasks: Iterable[str]) -> None:
    """Count tasks that were lost in worker crashes as failures. `tasks` has the task name of each crash.

    Does nothing for a source whose workers report no task counts. Its totals would have crashes but no successes, as if
    every task had failed.
    """
    # `counts_sequence` numbers a worker's batches of counts. It is NULL if the worker reports none.
    if SourceWorker.objects.filter(source=source, counts_sequence__isnull=False).exists():
        add_counts(source, {task: {"failed": count} for task, count in Counter(tasks).items()})


def delete_old_counts() -> None:
    TaskCount.objects.filter(hour__lt=Now() - RETENTION).delete()
