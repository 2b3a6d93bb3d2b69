"""Store how often each task has succeeded, failed or logged an error, as one `TaskCount` per source, task and hour."""

import json
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta
from typing import NamedTuple

from django.db.models import Exists, OuterRef, Q
from django.db.models.functions import Now

from deadletters.common.text import excerpt
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH
from deadletters.models import SourceWorker, TaskCount
from queues.core.sources import INBOX, PERSPECTIVES
from queues.db import execute, fetch_all

COUNT_FIELDS = ("succeeded", "failed", "logged_error")
"""The counts that a client reports. The built-in queues also count `failed_attempts`, and time their attempts."""
RETENTION = timedelta(days=7)
MAX_TASKS = 2_000
"""The maximum number of rows for one source and hour. Concurrent heartbeats can together exceed it."""
RESERVED_TASKS = 500
"""How many of the `MAX_TASKS` rows are reserved for tasks that have logged an error."""
_MAX_COUNT = 10**9

# A late batch can give an earlier hour the latest time, so the three latest hours with a success are compared.
_LATEST_SQL = """
SELECT t.source, t.task, success.at AS success_at, success.mean_ms
  FROM unnest(%s::text[], %s::text[]) AS t(source, task), LATERAL (
       SELECT max(last_success_at) AS at,
              sum(duration_ms)::float / nullif(sum(timed_attempts), 0) AS mean_ms
         FROM (SELECT * FROM deadletters_task_counts c
                WHERE c.source = t.source AND c.task = t.task AND last_success_at IS NOT NULL
                ORDER BY hour DESC LIMIT 3) latest) success
"""


class Latest(NamedTuple):
    """When a task last succeeded, and its mean duration around that time."""

    success_at: datetime | None
    mean_ms: float | None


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
    fields = (*COUNT_FIELDS, "failed_attempts", "timed_attempts", "duration_ms")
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


def read_latest(tasks: Collection[tuple[str, str]]) -> dict[tuple[str, str], Latest]:
    """Return the latest success of each `(source, task)`, in one query. Each task is a result of `get_task_name`."""
    rows = fetch_all(_LATEST_SQL, [[source for source, _task in tasks], [task for _source, task in tasks]])
    return {(row.source, row.task): Latest(row.success_at, row.mean_ms) for row in rows}


def delete_old_counts() -> None:
    """Delete the expired counts, but keep the last success of each handler."""
    successes = TaskCount.objects.filter(last_success_at__isnull=False)
    later = successes.filter(source=OuterRef("source"), task=OuterRef("task"), hour__gt=OuterRef("hour"))
    is_kept = Q(~Exists(later), source__in=[INBOX, PERSPECTIVES], last_success_at__isnull=False)
    TaskCount.objects.filter(~is_kept, hour__lt=Now() - RETENTION).delete()
