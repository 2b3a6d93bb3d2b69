"""Report the Celery tasks that log an error and then return normally, so that their failures produce no letter.

The workers' option `logged_errors` says, for each task, which logged errors should produce a letter: "all", only
"exceptions", or "none". Its keys are patterns of task names, as in `{"mail.*": "all"}`. For each source, this module
lists the tasks that log errors and match no pattern. It also generates a line of configuration that an operator can
paste to opt those tasks in ("all") or out ("none").
"""

import glob
import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal, NamedTuple

from django.conf import settings
from django.utils.functional import cached_property

from deadletters.client import logged_errors
from deadletters.connectors.celery.heartbeats import MAX_PATTERNS
from deadletters.connectors.celery.task_counts import MAX_TASKS, RETENTION
from deadletters.connectors.celery.workers import has_workers
from deadletters.connectors.registry import get_connectors
from deadletters.models.sources import IS_LIVE_SQL, MAX_VARIANTS
from deadletters.monitoring.task_patterns import Matches, match_names
from queues.db import fetch_all
from queues.masking.text import mask_text

MAX_LISTED_TASKS = 20

# Returns one row for each remote source and each name in `connectors`.
#
# The subquery `o` merges the `logged_errors` options of the source's workers, which may differ from each other. A
# higher worker `id` means a newer worker, and workers with the same option have the same `patterns_hash`.
# - workers: The newest worker for each distinct option. It is chosen from the live workers and the source's newest
#   worker, which is included so that there is a result even if no worker is live.
# - patterns: The distinct [pattern, value] pairs of the `MAX_VARIANTS` newest options. The newest worker's pairs come
#   first, in their original order (`n`). Each older worker then adds the pairs that are not listed yet.
#
# The subquery `t` finds the tasks that most often logged an error and returned. Its result is three parallel arrays,
# which are NULL if there are no such tasks.
_SOURCES_SQL = f"""
WITH sources AS (
    SELECT * FROM (SELECT name FROM deadletters_remote_sources UNION SELECT unnest(%(connectors)s::text[])) s
     WHERE name = coalesce(%(source)s::text, name)
)
SELECT s.name AS source, o.*, t.*
  FROM sources s, LATERAL (
       WITH workers AS (
           SELECT max(id) AS id, patterns_hash
             FROM deadletters_source_workers
            WHERE source = s.name
              AND ({IS_LIVE_SQL} OR id = (SELECT max(id) FROM deadletters_source_workers WHERE source = s.name))
            GROUP BY 2
       ), patterns AS (
           SELECT pair FROM deadletters_source_workers, jsonb_array_elements(logged_errors) WITH ORDINALITY p(pair, n)
            WHERE id = ANY (ARRAY(SELECT id FROM workers ORDER BY id DESC LIMIT %(variants)s))
            GROUP BY pair ORDER BY max(id) DESC, (array_agg(n ORDER BY id DESC))[1] LIMIT %(patterns)s
       )
       SELECT count(DISTINCT patterns_hash) > %(variants)s AS has_more_patterns,
              ARRAY(SELECT ARRAY[pair ->> 0, pair ->> 1] FROM patterns) AS pairs
         FROM workers
       ) o, LATERAL (
       SELECT array_agg(task) AS tasks, array_agg(total) AS totals, array_agg(last_logged_at) AS times
         FROM (SELECT task, max(last_logged_at) AS last_logged_at, sum(logged_error)::bigint AS total
                 FROM deadletters_task_counts
                WHERE source = s.name AND logged_error > 0 AND hour >= now() - %(retention)s
                GROUP BY task ORDER BY total DESC, task LIMIT %(tasks)s) c
       ) t
 ORDER BY s.name
"""  # noqa: S608 - built from constants


class LoggingTask(NamedTuple):
    """A Celery task that has logged an error and then returned normally.

    `task` is its unmasked name. `returns` counts its runs within the `RETENTION` period that ended this way.
    """

    task: str
    returns: int
    last_reported_at: datetime


class OptionLine(NamedTuple):
    """A line of configuration for a source's workers, for an operator to copy.

    `place` says where the line belongs: in the client's `connect()` call, the Django settings or the environment.
    """

    text: str
    place: Literal["connect", "settings", "environment"]


@dataclass(frozen=True, kw_only=True)
class LoggedErrors:
    """How one source's workers are configured to treat logged errors, and which tasks log errors but get no letter.

    Attributes:
        option: The workers' `logged_errors` options, merged. Where they differ, the newest worker takes precedence.
        has_more_patterns: `option` may be incomplete, because the workers have over `MAX_VARIANTS` different
            `logged_errors` options. Only the newest of them are merged.
        counts: The tasks whose logged errors got no letters, most frequent first. Unlike `undecided_tasks`, this
            includes the tasks that match a pattern, such as those that were opted out.
    """

    source: str
    option: Mapping[str, str]
    has_more_patterns: bool
    counts: Sequence[LoggingTask]

    @cached_property
    def matches(self) -> Matches:
        return match_names([row.task for row in self.counts], self.option)

    @cached_property
    def undecided_tasks(self) -> list[LoggingTask]:
        """The tasks that log errors, but match no pattern in the workers' `logged_errors` option."""
        return [row for row in self.counts if row.task not in self.matches.names]

    @property
    def tasks(self) -> list[LoggingTask]:
        """The undecided tasks that are listed. `more_tasks` counts the rest."""
        return self.undecided_tasks[:MAX_LISTED_TASKS]

    @property
    def more_tasks(self) -> int:
        return len(self.undecided_tasks) - len(self.tasks)

    @property
    def opt_in_line(self) -> OptionLine:
        return self._format_option("all")

    @property
    def opt_out_line(self) -> OptionLine:
        return self._format_option("none")

    def _format_option(self, choice: str) -> OptionLine:
        """Return a masked line of configuration that sets `logged_errors` to `choice` for each task in `self.tasks`.

        The line keeps the workers' existing patterns. Its syntax depends on where the source is configured.
        """
        # Escape each task name, so that as a pattern it matches only itself.
        new_patterns = sorted(glob.escape(mask_text(row.task)) for row in self.tasks)
        current_option = {mask_text(pattern): setting for pattern, setting in self.option.items()}
        name = "logged_errors"
        value = logged_errors.merge(dict.fromkeys(new_patterns, choice), current_option)
        # The stand-alone product defines this setting if a connector's options come from an environment variable.
        environment_options = getattr(settings, "OPTIONS_FROM_ENVIRONMENT", {}).get(self.source)
        if environment_options is not None:
            text = shlex.quote(json.dumps(environment_options | {name: value}))
            return OptionLine(f"DEADLETTERS_CAPTURE_OPTIONS={text}", "environment")
        # repr() escapes invisible characters, so the pasted code is the code that the reader saw.
        if self.source in get_connectors():
            target = f"DEADLETTERS['CONNECTORS'][{self.source!r}].setdefault('OPTIONS', {{}})"
            return OptionLine(f"{target}[{name!r}] = {value!r}", "settings")
        # Only an argument for the existing `connect()` call, because a second call would replace its options.
        return OptionLine(f"{name}={value!r}", "connect")


def list_logged_errors(source: str | None = None) -> list[LoggedErrors]:
    """Report, for each source that can have workers, the tasks that log errors but get no letter.

    `source` limits the result to one source. Makes one query.
    """
    params = {
        "source": source,
        "connectors": [name for name, connector in get_connectors().items() if has_workers(connector)],
        "variants": MAX_VARIANTS,
        "retention": RETENTION,
        "patterns": MAX_PATTERNS,
        "tasks": MAX_TASKS,
    }
    return [
        LoggedErrors(
            source=row.source,
            # `merge` keeps a pattern's first value, which is that of the newest worker.
            option=logged_errors.merge(*({pattern: value} for pattern, value in row.pairs)),
            has_more_patterns=row.has_more_patterns,
            counts=list(map(LoggingTask, row.tasks, row.totals, row.times, strict=False)) if row.tasks else [],
        )
        for row in fetch_all(_SOURCES_SQL, params)
    ]
