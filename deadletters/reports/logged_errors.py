"""The tasks that log an error and return, without getting a letter."""

import glob
import json
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any

from django.db.models import Max, Q, Sum
from django.db.models.functions import Now

from deadletters.connectors.celery.heartbeats import MAX_PATTERNS
from deadletters.connectors.celery.task_counts import MAX_TASKS, RETENTION
from deadletters.connectors.celery.workers import MAX_LISTED
from deadletters.models import SourceWorker, TaskCount
from deadletters.models.sources import IS_LIVE
from queues.masking.text import mask_text

MAX_LISTED_TASKS = 20


@dataclass(frozen=True, kw_only=True)
class LoggedErrors:
    """The tasks of one source that have returned after logging an error within `RETENTION`, and are not opted in.

    Attributes:
        tasks: The most frequent ones. Each has `task` (not masked), `returns` and `last_reported_at`.
        more_tasks: The number of others.
        opt_in: An argument for `connect`, or a line for the settings, that adds `tasks` to the patterns. Masked.
    """

    tasks: Sequence[Any]
    more_tasks: int
    opt_in: str


def find_logged_errors(source: str, *, is_remote: bool) -> LoggedErrors | None:
    """Return None if there are no such tasks."""
    counts = TaskCount.objects.filter(source=source, logged_error__gt=0, hour__gte=Now() - RETENTION)
    totals = counts.values("task").annotate(returns=Sum("logged_error"), last_reported_at=Max("last_logged_at"))
    rows = totals.order_by("-returns", "task").values_list("task", "returns", "last_reported_at", named=True)
    patterns = _list_patterns(source)
    tasks = [row for row in rows[:MAX_TASKS] if not any(fnmatchcase(row.task, pattern) for pattern in patterns)]
    if not (listed := tasks[:MAX_LISTED_TASKS]):
        return None
    names = [*map(mask_text, patterns), *sorted(glob.escape(mask_text(row.task)) for row in listed)]
    value = json.dumps(names, ensure_ascii=False)  # Python would read an escaped surrogate pair as two characters.
    if is_remote:
        line = f"fail_on_logged_error={value}"  # A second call of `connect` would replace the first one's options.
    else:
        line = f'DEADLETTERS["CONNECTORS"]["{source}"].setdefault("OPTIONS", {{}})["fail_on_logged_error"] = {value}'
    return LoggedErrors(tasks=listed, more_tasks=len(tasks) - len(listed), opt_in=line)


def _list_patterns(source: str) -> list[str]:
    """Return the patterns of the live workers, and of the newest one in case none is live."""
    workers = SourceWorker.objects.filter(source=source).order_by("-pk")
    options = workers.filter(IS_LIVE | Q(pk__in=workers[:1])).values_list("fail_on_logged_error", flat=True)
    distinct = options.order_by("fail_on_logged_error").distinct()[:MAX_LISTED]
    return list(dict.fromkeys(pattern for patterns in distinct for pattern in patterns))[:MAX_PATTERNS]
