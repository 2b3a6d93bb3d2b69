"""Store how often each task has succeeded, failed or logged an error."""

import json
from collections.abc import Mapping
from datetime import timedelta

from django.db.models.functions import Now

from deadletters.common.text import excerpt
from deadletters.connectors.importing.matching import MAX_TYPE_LENGTH
from deadletters.models import TaskCount
from queues.db import execute

COUNT_FIELDS = ("succeeded", "failed", "logged_error", "succeeded_since_failure")
RETENTION = timedelta(days=7)
MAX_TASKS = 2_000
"""The most rows for one source and hour. Concurrent heartbeats can exceed it by their own size."""
RESERVED_TASKS = 500
"""How many of those rows only a task that has logged an error can get."""
_MAX_COUNT = 10**9

# Locks: the rows of the reported tasks, in the order of their names.
_ADD_SQL = """
WITH stored AS MATERIALIZED (
    SELECT task FROM deadletters_task_counts WHERE source = %(source)s AND hour = date_trunc('hour', now(), 'UTC')
), reported AS (
    SELECT *, task IN (SELECT task FROM stored) AS is_stored
      FROM jsonb_to_recordset(%(rows)s::jsonb) AS r(
           task text, succeeded bigint, failed bigint, logged_error bigint, succeeded_since_failure bigint)
), numbered AS (
    SELECT *, (SELECT count(*) FROM stored)
              + row_number() OVER (PARTITION BY is_stored ORDER BY logged_error DESC, failed DESC) AS number
      FROM reported
)
INSERT INTO deadletters_task_counts AS c (
       source, hour, task, succeeded, failed, logged_error, succeeded_since_failure, last_logged_at)
SELECT %(source)s, date_trunc('hour', now(), 'UTC'), task, succeeded, failed, logged_error,
       CASE WHEN failed > 0 THEN least(succeeded_since_failure, succeeded) ELSE succeeded END,
       CASE WHEN logged_error > 0 THEN now() END
  FROM numbered
 WHERE is_stored OR number <= %(limit)s - CASE WHEN logged_error > 0 THEN 0 ELSE %(reserved)s END
 ORDER BY task
    ON CONFLICT (source, hour, task) DO UPDATE
   SET succeeded = c.succeeded + excluded.succeeded, failed = c.failed + excluded.failed,
       logged_error = c.logged_error + excluded.logged_error,
       succeeded_since_failure = excluded.succeeded_since_failure
                                 + CASE WHEN excluded.failed > 0 THEN 0 ELSE c.succeeded_since_failure END,
       last_logged_at = greatest(c.last_logged_at, excluded.last_logged_at)
"""


def add_counts(source: str, counts: Mapping[str, Mapping[str, int]]) -> None:
    """Add to the current hour. `counts` has any of `COUNT_FIELDS` for each task's name."""
    rows = {}
    for name in sorted(counts, key=lambda name: -counts[name].get("logged_error", 0))[:MAX_TASKS]:
        task = excerpt(name, MAX_TYPE_LENGTH) or "unknown"  # As in the task's letters.
        rows[task] = {field: min(max(counts[name].get(field, 0), 0), _MAX_COUNT) for field in COUNT_FIELDS}
    text = json.dumps([{"task": task, **values} for task, values in rows.items()])
    execute(_ADD_SQL, {"source": source, "rows": text, "limit": MAX_TASKS, "reserved": RESERVED_TASKS})


def delete_old_counts() -> None:
    TaskCount.objects.filter(hour__lt=Now() - RETENTION).delete()
