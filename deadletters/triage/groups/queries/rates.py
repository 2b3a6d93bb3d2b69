"""Compute how often the tasks of a group fail, as a percentage of all their calls.

Letters show only the failures. The numbers of calls come from `TaskCount`, which has a row for each source, task and
hour. Workers report these counts with their heartbeats, so the counts can be late or incomplete. `get_rates` compares
them with the group's letters, and hides a rate or marks it as partial if they disagree.
"""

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
"""The longest delay between a failure's letter and the heartbeat that includes the failure in the counts."""


@dataclass(frozen=True, kw_only=True)
class TaskRate:
    """The final outcomes of one task in one source, from `since` until now.

    Attributes:
        task: The name of the task. Not masked.
        failures: The calls that failed with any error, not only the group's.
        incident_calls, incident_failures: The `calls` and `failures` since the hour in which the group first appeared.
        logged_errors: The calls that logged an error, but returned normally.
        later_successes: A lower bound for the successes after the group's last failure.
        is_partial: Calls may be missing. Either some of the source's workers report no counts, or the source has more
            task names than are counted, or the group has more letters than there are `failures`.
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
        """The failure rate since the group first appeared, or None if it would add nothing to `percent`.

        It adds nothing if no call has failed since then, or if there were no earlier calls to dilute `percent`.
        """
        is_diluted = self.incident_failures and self.incident_calls < self.calls
        return _format_percent(self.incident_failures, self.incident_calls) if is_diluted else None


@dataclass(frozen=True)
class GroupRates:
    """The failure rates of a group's most recently seen tasks. `other_tasks` counts the tasks that are left out."""

    tasks: Sequence[TaskRate]
    other_tasks: int


def get_rates(row: GroupRow, letters: Sequence[DeadLetter], start: datetime, now: datetime) -> GroupRates:
    """Return the failure rates of up to `MAX_TASKS` of a group's most recently seen tasks. Makes at most one query.

    Args:
        row: The group, with its message types and hourly failures.
        letters: The group's newest letters. They reveal failures that the counts lack. They also provide the names of
            perspectives, whose calls are counted by perspective instead of by message type.
        start: The start of the period. A rate starts later if the task's counts do.
        now: The end of the period.
    """
    # Find when each (source, task) last failed. `recent_tasks` are the most recent of these pairs.
    letter_failures = [
        (letter.dead_lettered_at, letter.source_table, letter.perspective_name or letter.message_type)
        for letter in letters
    ]
    seen = [
        (group_type.last_seen_at, group_type.source, group_type.name)
        for group_type in row.source_types
        if group_type.source != PERSPECTIVES
    ]
    seen += [(at, source, task) for at, source, task in letter_failures if source == PERSPECTIVES]
    last_seen = {(source, task): at for at, source, task in sorted(seen)}
    recent_tasks = sorted(last_seen, key=lambda key: last_seen[key], reverse=True)[:MAX_TASKS]
    if not recent_tasks:
        return GroupRates([], 0)
    # Both times are needed: the group's time includes deleted letters, and the times of the tasks include letters that
    # are too new to have updated the group.
    last_failed_at = max(filter(None, [row.last_seen_at, *last_seen.values()]))

    current_hour = now.astimezone(UTC).replace(minute=0, second=0, microsecond=0)
    retained_hours = task_counts.RETENTION // timedelta(hours=1)
    hours = [current_hour - timedelta(hours=age) for age in range(retained_hours)]
    # With a list of hours instead of a range, the index finds each row of a task directly.
    hours = [hour for hour in hours if hour >= start]
    # A source's counts are partial if a worker reports none, or if an hour has reached the limit on task names.
    sources_without_counts = SourceWorker.objects.filter(counts_sequence=None, last_seen_at__gte=start).values("source")
    counts = TaskCount.objects.filter(hour__in=hours, source__in={source for source, _task in recent_tasks})
    counts = counts.exclude(source=OUTBOX)  # The outbox is counted by destination, not by message type.
    by_hour = counts.values("source", "hour").annotate(names=Count("*"))
    capped_sources = by_hour.filter(names__gte=task_counts.MAX_TASKS - task_counts.RESERVED_TASKS).values("source")
    # Count the successes after the group's last failure. If a `TaskCount` row began after that failure, all of its
    # successes count. If the row itself reported a failure at or after that time, only the successes since then count.
    later_successes = Case(
        When(began_at__gt=last_failed_at, then="succeeded"),
        When(failure_reported_at__gte=last_failed_at, then="succeeded_since_failure"),
    )
    calls = F("succeeded") + F("failed") + F("logged_error")
    first_failed_at = row.first_seen_at or start
    # A heartbeat's counts are stored under the hour in which the worker began to collect them. The group's first
    # failure may therefore be in the row of the previous hour, which `is_carried_over` matches.
    hour_before = first_failed_at - timedelta(hours=1)
    is_carried_over = Q(hour__gt=hour_before - REPORT_DELAY, failure_reported_at__gte=first_failed_at)
    in_incident = Q(hour__gt=hour_before) | is_carried_over
    totals: Any = (
        counts.filter(task__in={task for _source, task in recent_tasks})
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
    for key in recent_tasks:
        rate = rates.get(key)
        if not rate or not rate.calls:
            continue
        # The task failed during the period, but its counts show no failure. They are late, or come from other workers,
        # so the rate would mislead.
        if not rate.failures and last_seen[key] >= rate.since:
            continue
        # Count the failures that the letters prove, and that should have been reported by now.
        known_failures = sum(
            rate.since <= at < reported_until and (source, task) == key for at, source, task in letter_failures
        )
        # If the group has only one task, the group's hourly failures are that task's. They reach further back than
        # `letters`.
        if len(last_seen) == 1:
            trend = zip(hours, reversed(row.hours), strict=False)
            unreported = sum(at >= reported_until for at, _source, _task in letter_failures)
            in_trend = sum(failures for hour, failures in trend if hour >= rate.since)
            known_failures = max(known_failures, in_trend - unreported)
        shown.append(replace(rate, is_partial=rate.is_partial or rate.failures < known_failures))
    return GroupRates(shown, other_tasks=len(last_seen) - len(shown))


def _format_percent(failures: int, calls: int) -> str:
    """Format a failure rate as a percentage without the % sign, such as "12.5".

    A rate that is nearly 0 or 100 becomes "<0.01" or ">99.9", so that "0" and "100" are always exact.
    """
    value = 100 * failures / calls
    if 0 < value < 0.01:
        return "<0.01"
    if 99.9 < value < 100:
        return ">99.9"
    digits = 2 if value < 1 else 1
    return f"{round(value, digits):g}"
