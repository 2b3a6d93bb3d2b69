"""The failure rates of a group's tasks, from the counts that workers report."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any

from django.db.models import Case, Count, F, Min, Q, Sum, When
from django.db.models.functions import Coalesce

from deadletters.connectors.celery import task_counts
from deadletters.models import DeadLetter, SourceWorker, TaskCount
from deadletters.triage.groups.queries.group_rows import GroupRow
from queues.core.sources import OUTBOX, PERSPECTIVES

MAX_TASKS = 5
REPORT_DELAY = timedelta(minutes=1)
"""Counts arrive with heartbeats, up to this long after their letters."""


@dataclass(frozen=True, kw_only=True)
class TaskRate:
    """The final outcomes of one task in one source, from `since` until now.

    Attributes:
        task: Not masked.
        failures: The calls that failed with any error, not only the group's.
        incident_calls: The `calls` from the hour in which the group first appeared, like `incident_failures`.
        later_successes: A lower bound for the successes after the group's last failure.
        is_partial: Calls may be missing. The source had workers that report no counts or too many task names, or the
            group has more letters than there are `failures`.
    """

    source: str
    task: str
    since: datetime
    calls: int
    failures: int
    incident_calls: int
    incident_failures: int
    logged_errors: int
    later_successes: int
    is_partial: bool

    @property
    def percent(self) -> str:
        return _format_percent(self.failures, self.calls)

    @property
    def incident_percent(self) -> str | None:
        """The rate since the group first appeared, or None unless `percent` is diluted by earlier calls."""
        is_diluted = self.incident_failures and self.incident_calls < self.calls
        return _format_percent(self.incident_failures, self.incident_calls) if is_diluted else None


@dataclass(frozen=True)
class GroupRates:
    """The rates of a group's most recently seen tasks. `other_tasks` is the number of those that are not shown."""

    tasks: Sequence[TaskRate]
    other_tasks: int


def get_rates(row: GroupRow, letters: Sequence[DeadLetter], start: datetime, now: datetime) -> GroupRates:
    """Return the rates since `start`, or since the counts begin. Makes at most one query.

    `letters` are the group's newest. They name its perspectives, which are counted as a whole.
    """
    sample = [
        (letter.dead_lettered_at, letter.source_table, letter.perspective_name or letter.message_type)
        for letter in letters
    ]
    seen = [
        (group_type.last_seen_at, group_type.source, group_type.name)
        for group_type in row.source_types
        if group_type.source != PERSPECTIVES
    ]
    seen += [(at, source, task) for at, source, task in sample if source == PERSPECTIVES]
    last_seen = {(source, task): at for at, source, task in sorted(seen)}
    keys = sorted(last_seen, key=lambda key: last_seen[key], reverse=True)[:MAX_TASKS]
    if not keys:
        return GroupRates([], 0)
    # The group's own time includes purged letters, and those of the letters include failures that await the roll-up.
    last_failed_at = max(filter(None, [row.last_seen_at, *last_seen.values()]))

    current_hour = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    retained_hours = task_counts.RETENTION // timedelta(hours=1)
    hours = [current_hour - timedelta(hours=age) for age in range(retained_hours)]
    hours = [hour for hour in hours if hour >= start]  # A list, so that the index finds each row of a task directly.
    sources_without_counts = SourceWorker.objects.filter(counts_sequence=None, last_seen_at__gte=start).values("source")
    counts = TaskCount.objects.filter(hour__in=hours, source__in={source for source, _task in keys})
    counts = counts.exclude(source=OUTBOX)  # It is counted by destination.
    by_hour = counts.values("source", "hour").annotate(names=Count("*"))
    capped_sources = by_hour.filter(names__gte=task_counts.MAX_TASKS - task_counts.RESERVED_TASKS).values("source")
    later_successes = Case(
        When(began_at__gt=last_failed_at, then="succeeded"),
        When(failure_reported_at__gte=last_failed_at, then="succeeded_since_failure"),
    )
    calls = F("succeeded") + F("failed") + F("logged_error")
    first_failed_at = row.first_seen_at or start
    # A heartbeat's counts belong to the hour in which they began, which can be the hour before the first failure.
    hour_before = first_failed_at - timedelta(hours=1)
    is_carried_over = Q(hour__gt=hour_before - REPORT_DELAY, failure_reported_at__gte=first_failed_at)
    in_incident = Q(hour__gt=hour_before) | is_carried_over
    totals: Any = (
        counts.filter(task__in={task for _source, task in keys})
        .alias(began_at=Coalesce("started_at", "hour"))
        .values("source", "task")
        .annotate(
            since=Min("began_at"),
            calls=Sum(calls),
            failures=Sum("failed"),
            incident_calls=Sum(calls, filter=in_incident, default=0),
            incident_failures=Sum("failed", filter=in_incident, default=0),
            logged_errors=Sum("logged_error"),
            later_successes=Sum(later_successes, default=0),
            is_partial=Q(source__in=sources_without_counts) | Q(source__in=capped_sources),
        )
    )
    rates = {(total["source"], total["task"]): TaskRate(**total) for total in totals}

    shown = []
    reported_until = now - REPORT_DELAY
    for key in keys:
        rate = rates.get(key)
        if not rate or not rate.calls:
            continue
        if not rate.failures and last_seen[key] >= rate.since:
            continue
        known_failures = sum(rate.since <= at < reported_until and (source, task) == key for at, source, task in sample)
        if len(last_seen) == 1:
            trend = zip(hours, reversed(row.hours), strict=False)
            unreported = sum(at >= reported_until for at, _source, _task in sample)
            in_trend = sum(failures for hour, failures in trend if hour >= rate.since)
            known_failures = max(known_failures, in_trend - unreported)
        shown.append(replace(rate, is_partial=rate.is_partial or rate.failures < known_failures))
    return GroupRates(shown, other_tasks=len(last_seen) - len(shown))


def _format_percent(failures: int, calls: int) -> str:
    """Return a rate without its sign. Only none is "0", and only all is "100"."""
    value = 100 * failures / calls
    if 0 < value < 0.01:
        return "<0.01"
    if 99.9 < value < 100:
        return ">99.9"
    digits = 2 if value < 1 else 1
    return f"{round(value, digits):g}"
