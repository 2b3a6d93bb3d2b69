"""Describe each source's workers for the Sources page. Only a search loads more rows as the fleet grows."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from django.db.models import Case, Count, Q, QuerySet, When, Window
from django.db.models.functions import Length, RowNumber

from deadletters.connectors.celery.workers import HAS_UNSENT_RECORDS, HAS_WARNINGS
from deadletters.models import SourceWorker
from deadletters.models.sources import IS_LIVE, IS_LIVE_SQL
from queues.db import Row, fetch_all
from queues.masking.text import mask_text

MAX_LISTED = 20
"""The most rows in each of a source's lists."""
MAX_EXPANDED = 3_000
"""How many queues, and how many warnings, are read from a source's workers. Workers that are alike count once."""

# Workers that are alike are combined before their queues are expanded. Those that share a spool report the same
# records, which count once. Celery's worker_direct gives each worker a queue whose name ends in ".dq2".
# The shortest lists of queues are expanded first. The workers with the others are listed without a queue.
# Each build gets a row before any gets a second, because one worker on an old build keeps letters waiting.
_GROUPS_SQL = f"""
WITH alike AS (
    SELECT source, build, array_replace(destinations, name || '.dq2', '*.dq2') AS destinations,
           CASE WHEN spooled > 0 THEN coalesce(nullif(spool_id, ''), id::text) END AS spool,
           count(*) AS workers, min(name) AS name, max(spooled) AS spooled, max(last_seen_at) AS last_seen_at
      FROM deadletters_source_workers WHERE source = ANY (%(sources)s) AND {IS_LIVE_SQL} GROUP BY 1, 2, 3, 4
), counted AS (
    SELECT *, sum(cardinality(destinations)) OVER (
               PARTITION BY source ORDER BY cardinality(destinations), spooled DESC, workers DESC, name
               ROWS UNBOUNDED PRECEDING
           ) <= %(expanded)s AS is_expanded
      FROM alike
), spools AS (
    SELECT source, build, CASE WHEN queue LIKE '%%.dq2' THEN '*.dq2' ELSE coalesce(queue, '') END COLLATE "C" AS queue,
           spool,
           sum(workers) AS workers, min(name) AS name, max(spooled) AS spooled, max(last_seen_at) AS last_seen_at
      FROM counted LEFT JOIN unnest(CASE WHEN is_expanded THEN destinations END) AS queue ON true
     GROUP BY 1, 2, 3, 4
), groups AS (
    SELECT source, build, queue, sum(workers)::bigint AS workers, min(name) AS name, sum(spooled) AS spooled,
           max(last_seen_at) AS last_seen_at,
           row_number() OVER (PARTITION BY source, build
                                  ORDER BY sum(spooled) DESC, sum(workers) DESC, queue) AS number_in_build
      FROM spools GROUP BY 1, 2, 3
), numbered AS (
    SELECT *, count(*) OVER (PARTITION BY source) AS total,
           row_number() OVER (PARTITION BY source ORDER BY number_in_build, spooled DESC, workers DESC, build) AS number
      FROM groups
)
SELECT * FROM numbered WHERE number <= %(limit)s ORDER BY workers DESC, build, queue
"""  # noqa: S608 - built from constants

_WARNINGS_SQL = f"""
WITH alike AS (
    SELECT source, warnings, count(*) AS workers, min(name) AS name,
           sum(cardinality(warnings)) OVER (
               PARTITION BY source ORDER BY count(*) DESC, min(id) ROWS UNBOUNDED PRECEDING
           ) <= %(expanded)s AS is_expanded
      FROM deadletters_source_workers WHERE source = ANY (%(sources)s) AND {IS_LIVE_SQL} GROUP BY 1, 2
), texts AS (
    SELECT source, text, sum(workers)::bigint AS workers, min(name) AS name,
           count(*) OVER (PARTITION BY source) AS total,
           row_number() OVER (PARTITION BY source ORDER BY sum(workers) DESC, text) AS number
      FROM alike, LATERAL (SELECT DISTINCT unnest(warnings) AS text) w WHERE is_expanded GROUP BY 1, 2
)
SELECT * FROM texts WHERE number <= %(limit)s ORDER BY number
"""  # noqa: S608 - built from constants


@dataclass(frozen=True)
class Fleet:
    """The workers of one source. Each row has `total`, which is the length of its list without `MAX_LISTED`.

    Attributes:
        groups: For each `build` and `queue`: the number of live `workers`, the `name` of one, `spooled` and
            `last_seen_at`. The largest come first.
        warnings: For each `text`: the number of live `workers` that report it, and the `name` of one.
        workers: Those that need attention, or that a search has found. Each has `is_live`.
    """

    groups: list[Row] = field(default_factory=list)
    warnings: list[Row] = field(default_factory=list)
    workers: list[SourceWorker] = field(default_factory=list)


def describe_fleets(sources: Sequence[str], search: str = "") -> Mapping[str, Fleet]:
    """Return a mapping that has a fleet for any source name. With `search`, it has only the matching workers."""
    fleets: dict[str, Fleet] = defaultdict(Fleet)
    for worker in _list_workers(sources, search):
        fleets[worker.source].workers.append(worker)
    if search:
        return fleets
    params = {"sources": list(sources), "limit": MAX_LISTED, "expanded": MAX_EXPANDED}
    for group in fetch_all(_GROUPS_SQL, params):
        fleets[group.source].groups.append(group)
    for warning in fetch_all(_WARNINGS_SQL, params):
        fleets[warning.source].warnings.append(warning)
    return fleets


def _list_workers(sources: Sequence[str], search: str) -> QuerySet[SourceWorker]:
    shown = ("source", "name", "build", "destinations", "warnings", "spooled", "refused", "dropped")
    workers = SourceWorker.objects.filter(source__in=sources).only(*shown, "is_stopped", "last_seen_at")
    if mask_text(search) != search:  # A match would confirm a guess at a masked queue or build.
        return workers.none()
    if search:
        has_queue_or_build = (Q(destinations__contains=[search]) | Q(build=search)) & IS_LIVE
        condition = has_queue_or_build | Q(name__in=_find_names(workers, search))
        # Among names, the shortest is the closest match.
        distance = Case(When(has_queue_or_build, then=0), default=Length("name"))
        number = Window(RowNumber(), partition_by="source", order_by=[distance, "-is_live", "-spooled", "name", "-pk"])
    else:
        condition = HAS_UNSENT_RECORDS | HAS_WARNINGS
        order = ["-dropped", "is_live", "-refused", "-warnings__len", "name", "-pk"]
        number = Window(RowNumber(), partition_by="source", order_by=order)
    return (
        workers.filter(condition)
        .annotate(is_live=IS_LIVE, number=number, total=Window(Count("*"), partition_by="source"))
        .filter(number__lte=MAX_LISTED)
        .order_by("number")
    )


def _find_names(workers: QuerySet[SourceWorker], search: str) -> list[str]:
    """Return the names whose masked text contains the search term, in any case.

    SQL would compare the stored names, so a secret in a name could be guessed one character at a time. The number of
    names is limited by `heartbeats.MAX_WORKERS`.
    """
    names = workers.order_by().values_list("name", flat=True).distinct()
    return [name for name in names if search.casefold() in mask_text(name).casefold()]
