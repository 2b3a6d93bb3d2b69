"""Answer questions about a source's Celery queues from the heartbeats of its live workers.

Each worker's `SourceWorker` row lists the queues that it consumes (`destinations`), and has its route table (`routes`),
which maps each task name to the queue that the worker's code sends it to. The queries here find the queues that have
consumers, and the queue to which a task is routed now.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import Any
from uuid import UUID

from django.urls import NoReverseMatch

from deadletters.base.urls import build_public_url
from deadletters.client import check_task
from deadletters.common.failures.reasons import FailureReason
from deadletters.connectors.base import Connector
from deadletters.models import DeadLetter, SourceWorker
from deadletters.models.sources import IS_LIVE_SQL, MAX_VARIANTS
from queues.db import fetch_all, fetch_value

MAX_WORKERS = 200
MAX_OFFERED_QUEUES = 1_000
MAX_SEARCHED_TABLES = 200
"""How many distinct route tables of a source are searched for a task.

Queries that read whole tables use the lower limit `MAX_VARIANTS`, because they cost more than looking up a task.
"""
FAILED_ROUTE_SQL = "l.metadata #>> '{properties, deadletters, route}'"
"""SQL for the queue to which the worker routed a task at the time of its failure. `l` is the task's letter.

If this queue differs from the one in which the task failed, the sender overrode the route on purpose.
"""

# Selects each distinct route table of the sources' live workers, with the id of the newest worker that has it.
# PostgreSQL stores large values compressed, and would decompress a table again for each task that is looked up.
# Appending '{}' makes a decompressed copy once. "OFFSET 0" keeps PostgreSQL from inlining the subquery.
_ROUTE_TABLES_SQL = f"""
SELECT s.name AS source, newest.id,
       (SELECT routes || '{{}}' FROM deadletters_source_workers WHERE id = newest.id) AS routes
  FROM unnest(%(sources)s::text[]) AS s(name), LATERAL (
       SELECT max(id) AS id FROM deadletters_source_workers WHERE source = s.name AND {IS_LIVE_SQL}
        GROUP BY routes_hash ORDER BY 1 DESC LIMIT %(limit)s) newest
OFFSET 0
"""  # noqa: S608 - built from constants

# Looks up each task in those tables. If several tables have the task, the newest worker's table wins.
_ROUTES_SQL = f"""
SELECT DISTINCT ON (source, task) source, task, queue
  FROM ({_ROUTE_TABLES_SQL}) tables,
       LATERAL (SELECT task, routes ->> task AS queue FROM unnest(%(tasks)s::text[]) AS task OFFSET 0) route
 WHERE queue IS NOT NULL ORDER BY source, task, id DESC
"""  # noqa: S608 - built from constants

# Lists every queue to which those tables route a task, other than the tasks of the package `queues`.
_ROUTED_QUEUES_SQL = f"""
SELECT DISTINCT source, value AS queue FROM ({_ROUTE_TABLES_SQL}) tables, jsonb_each_text(routes)
 WHERE key NOT LIKE 'queues.%%'
"""  # noqa: S608 - built from constants

# Lists the consumed queues, starting with those that have the most workers. Among equals, the queues of single workers
# (Celery's `worker_direct`, ending in ".dq2") come last. If `queues` is NULL, all queues are listed.
_CONSUMED_SQL = f"""
SELECT source, queue
  FROM (SELECT source, destinations, count(*) AS workers FROM deadletters_source_workers
         WHERE source = ANY (%(sources)s) AND {IS_LIVE_SQL} GROUP BY 1, 2) alike, unnest(destinations) AS queue
 WHERE %(queues)s::text[] IS NULL OR queue = ANY (%(queues)s::text[])
 GROUP BY 1, 2 ORDER BY sum(workers) DESC, queue LIKE '%%.dq2', queue LIMIT %(limit)s
"""  # noqa: S608 - built from constants

# Selects a varied sample of a source's live workers, so that a large fleet hides no queue and no unusual worker:
# - `consumers` has a row for each worker and each of its first 50 queues.
# - `numbered` groups those rows by queue and worker configuration, and numbers the workers in each group.
# - The result takes the first worker of every group, then the second, and so on.
# A queue is private if it has only one consumer and no task is routed to it. The CASE replaces its name with NULL, so
# that workers with private queues do not each form a group of their own.
_SAMPLE_SQL = f"""
WITH consumers AS (
    SELECT id, brokers, checks, spool_id <> '' AS has_spool, cardinality(warnings) AS warnings,
           cardinality(destinations) AS queues,
           CASE WHEN count(*) OVER (PARTITION BY queue) > 1 OR queue = ANY (%(routed)s::text[]) THEN queue END AS queue
      FROM deadletters_source_workers LEFT JOIN unnest(destinations[:50]) AS queue ON true
     WHERE source = %(source)s AND {IS_LIVE_SQL}
), numbered AS (
    SELECT id, row_number() OVER (PARTITION BY queue, queues, brokers, checks, has_spool, warnings
                                      ORDER BY id DESC) AS number
      FROM consumers
)
SELECT ARRAY(SELECT id FROM numbered GROUP BY id ORDER BY min(number), id DESC LIMIT %(limit)s)
"""  # noqa: S608 - built from constants


def load_routes(sources: Collection[str], tasks: Collection[str]) -> dict[tuple[str, str], str]:
    """Return the queue to which each task is routed now, by (source, task name).

    If live workers disagree, as during a deployment, the worker that started last decides.
    """
    rows = fetch_all(_ROUTES_SQL, {"sources": list(sources), "tasks": list(tasks), "limit": MAX_SEARCHED_TABLES})
    return {(row.source, row.task): row.queue for row in rows}


def find_routed(sources: Collection[str]) -> set[tuple[str, str]]:
    """Return the (source, queue) pairs to which the live workers of `sources` route an application's task."""
    rows = fetch_all(_ROUTED_QUEUES_SQL, {"sources": list(sources), "limit": MAX_VARIANTS})
    return {(row.source, row.queue) for row in rows}


def _list_routed_queues(source: str) -> list[str]:
    return [queue for _source, queue in find_routed([source])]


def find_consumed(sources: Collection[str], queues: Collection[str]) -> set[tuple[str, str]]:
    """Return the (source, queue) pairs, among the given sources and queues, that have a live worker."""
    rows = fetch_all(_CONSUMED_SQL, {"sources": list(sources), "queues": list(queues), "limit": None})
    return {(row.source, row.queue) for row in rows}


def find_new_route(letter: DeadLetter) -> str | None:
    """Return the queue to which the workers now route a letter's task, if that route has changed since it failed.

    Returns None if the route is unknown or unchanged, or if it is already the letter's destination.
    """
    # `source_table` holds the name of the letter's source, and `message_type` the name of its task.
    queue = load_routes([letter.source_table], [letter.message_type]).get((letter.source_table, letter.message_type))
    sql = f"SELECT {FAILED_ROUTE_SQL} FROM wh_dead_letters l WHERE dead_letter_id = %s"  # noqa: S608 - a constant
    route_at_failure = fetch_value(sql, [letter.pk])
    return None if queue in (letter.destination, route_at_failure) else queue


def describe_check(source: str, task_id: UUID) -> dict[str, Any]:
    """Return the data for the client's `check` command, which sends a test task that fails on purpose.

    Returns:
        The `source`, a sample of its live `workers`, and the `letter_url` of the test task with `task_id`. The URL is
        None until that task has a letter.
    """
    routed = _list_routed_queues(source)
    sample = fetch_value(_SAMPLE_SQL, {"source": source, "routed": routed, "limit": MAX_WORKERS})
    workers = SourceWorker.objects.filter(pk__in=sample).order_by("-last_seen_at")
    letters = DeadLetter.objects.filter(source_table=source, source_id=task_id, message_type=check_task.NAME)
    url = None
    if letter := letters.only("pk").first():
        url = str(letter.pk)  # The fallback if this runs in a worker whose settings lack the dashboard's URLs.
        with suppress(NoReverseMatch, AttributeError):
            url = build_public_url(letter.get_absolute_url())
    fields = ("name", "destinations", "brokers", "checks", "spool_id", "warnings")
    return {"source": source, "workers": list(workers.values(*fields)), "letter_url": url}


class WorkerConnector(Connector):
    """Base class of the connectors whose failures come from workers that send heartbeats."""

    reason_labels = {
        FailureReason.MAX_ATTEMPTS_EXCEEDED: "Exception or rejection",
        FailureReason.LEASE_EXPIRED: "Time limit or lost worker",
        FailureReason.UNKNOWN: "Unregistered task or other failure",
        FailureReason.SERIALIZATION_ERROR: "Invalid message",
        FailureReason.POISON_REDELIVERY_LOOP: "Worker crash loop",
    }

    def list_queues(self) -> Collection[str]:
        consumed = fetch_all(_CONSUMED_SQL, {"sources": [self.name], "queues": None, "limit": MAX_OFFERED_QUEUES})
        return {row.queue for row in consumed} | set(_list_routed_queues(self.name))

    def find_unconsumed(self, queues: Collection[str]) -> Collection[str]:
        return set(queues) - {queue for _source, queue in find_consumed([self.name], queues)}
