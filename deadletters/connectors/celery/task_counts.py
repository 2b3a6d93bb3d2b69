"""Store how often each task has succeeded, failed or logged an error."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import timedelta

from django.db.models.functions import Now

from deadletters.common.text import excerpt
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH
from deadletters.models import SourceWorker, TaskCount
from queues.db import execute

COUNT_FIELDS = ("succeeded", "failed", "logged_error", "without_exception")
RETENTION = timedelta(days=7)
MAX_TASKS = 2_000
"""The most rows for one source and hour. Concurrent heartbeats can exceed it by their own size."""
RESERVED_TASKS = 500
"""How many of those rows only a task that has logged an error can get."""
_MAX_COUNT = 10**9

# Locks: the rows of the reported tasks, in the order of their names.
_ADD_SQL = """
WITH batch AS NOT MATERIALIZED (
    SELECT started_at, date_trunc('hour', started_at, 'UTC') AS hour
      FROM (SELECT statement_timestamp() - %(age)s) AS b(started_at)
), stored AS MATERIALIZED (
    SELECT task FROM deadletters_task_counts JOIN batch USING (hour) WHERE source = %(source)s
), reported AS (
    SELECT *, task IN (SELECT task FROM stored) AS is_stored
      FROM jsonb_to_recordset(%(rows)s::jsonb)
           AS r(task text, succeeded bigint, failed bigint, logged_error bigint, without_exception bigint)
), numbered AS (
    SELECT *, (SELECT count(*) FROM stored)
              + row_number() OVER (PARTITION BY is_stored ORDER BY logged_error DESC, failed DESC) AS number
      FROM reported
)
INSERT INTO deadletters_task_counts AS c (
       source, hour, task, started_at, succeeded, failed, logged_error, without_exception,
       succeeded_since_failure, failure_reported_at, last_logged_at)
SELECT %(source)s, hour, task, started_at, succeeded, failed, logged_error, without_exception,
       0, CASE WHEN failed > 0 THEN statement_timestamp() END, CASE WHEN logged_error > 0 THEN now() END
  FROM numbered, batch
 WHERE is_stored OR number <= %(limit)s - CASE WHEN logged_error > 0 THEN 0 ELSE %(reserved)s END
 ORDER BY task
    ON CONFLICT (source, hour, task) DO UPDATE
   SET started_at = least(coalesce(c.started_at, c.hour), excluded.started_at),
       succeeded = c.succeeded + excluded.succeeded, failed = c.failed + excluded.failed,
       logged_error = c.logged_error + excluded.logged_error,
       without_exception = c.without_exception + excluded.without_exception,
       succeeded_since_failure = CASE
           WHEN excluded.failed > 0 THEN 0
           WHEN excluded.started_at >= c.failure_reported_at THEN c.succeeded_since_failure + excluded.succeeded
           ELSE c.succeeded_since_failure END,
       failure_reported_at = greatest(c.failure_reported_at, excluded.failure_reported_at),
       last_logged_at = greatest(c.last_logged_at, excluded.last_logged_at)
"""


def add_counts(source: str, counts: Mapping[str, Mapping[str, int]], age: float = 0) -> None:
    """Add a batch to the hour in which it began, `age` seconds ago. It has any of `COUNT_FIELDS` for each task."""
    rows = {}
    for name in sorted(counts, key=lambda name: -counts[name].get("logged_error", 0))[:MAX_TASKS]:
        task = excerpt(name, MAX_TYPE_LENGTH) or "unknown"  # As in the task's letters.
        rows[task] = {field: min(max(counts[name].get(field, 0), 0), _MAX_COUNT) for field in COUNT_FIELDS}
    text = json.dumps([{"task": task, **values} for task, values in rows.items()])
    interval = timedelta(seconds=min(max(age, 0), RETENTION.total_seconds()))
    execute(_ADD_SQL, {"source": source, "rows": text, "age": interval, "limit": MAX_TASKS, "reserved": RESERVED_TASKS})


def count_deaths(source: str, tasks: Iterable[str]) -> None:
    """Count the runs that died with their workers as failures, unless the source's other runs are not counted."""
    if SourceWorker.objects.filter(source=source, counts_sequence__isnull=False).exists():
        add_counts(source, {task: {"failed": count} for task, count in Counter(tasks).items()})


def delete_old_counts() -> None:
    TaskCount.objects.filter(hour__lt=Now() - RETENTION).delete()
