"""Decide what a rule has yet to say about its incidents. Callers lock the rule."""

import time
from collections.abc import Set
from datetime import datetime, timedelta
from itertools import chain, zip_longest
from operator import attrgetter

from django.db import OperationalError, transaction

from deadletters.alerts.conditions import MAX_FINDINGS, keep_failing
from deadletters.alerts.findings import Finding
from deadletters.alerts.incidents import texts
from deadletters.alerts.incidents.assignment import assign_letters, is_quiet
from deadletters.alerts.incidents.progress import PAGE_SIZE, Progress, read_progress
from deadletters.alerts.incidents.texts import News
from deadletters.base.timeouts import is_timeout
from deadletters.models import AlertRule, FailureGroup, GroupState, Incident, IncidentLetter, IncidentScope
from deadletters.triage.groups.queries import group_types
from deadletters.triage.letters.backlogs import find_newest_work
from queues.logs import get_logger

log = get_logger(__name__)

CHECK_SECONDS = 10
"""The time for assigning letters, and again for reading incidents. A rule leaves the rest to the next check."""
MAX_ENDED = 50
"""Ended incidents that still have unfinished letters take turns. One check reads this many."""
BACKLOG_INCIDENTS = 50
"""With this many due incidents, a check may not reach them all."""
GROWTH_FACTOR = 10
MIN_GROWN_SIZE = 100
"""An incident is news again when it has GROWTH_FACTOR times the letters of its last notification, and this many."""
LARGE_INCIDENT = 10_000
LARGE_PAUSE = timedelta(seconds=10)
"""The time between two reads of an incident, for each LARGE_INCIDENT letters."""

Lanes = Set[tuple[str, str]]

_INCIDENT_SQL = """
SELECT incident_id FROM deadletters_incident_letters
 WHERE dead_letter_id = l.dead_letter_id AND rule_id + 0 = {rule_id:d} AND incident_id IS NOT NULL ORDER BY id DESC
"""


def check_incidents(rule: AlertRule, now: datetime, *, is_pager: bool, paged_lanes: Lanes) -> list[Finding]:
    """Update the rule's incidents, and return their news. A pager hears only whether a person is needed.

    Args:
        paged_lanes: The source and lane of each stall that has an open page. Its letters open no second one.
    """
    is_up_to_date = assign_letters(rule, now, deadline=time.monotonic() + CHECK_SECONDS)
    deadline = time.monotonic() + CHECK_SECONDS
    findings = []
    for incident in _list_due_incidents(rule, now):
        try:
            with transaction.atomic():
                finding = _check_incident(incident, now, paged_lanes, is_pager=is_pager, is_up_to_date=is_up_to_date)
                if finding:
                    findings.append((incident.started_at, finding))
        except OperationalError as error:
            if not is_timeout(error):
                raise
            # One slow incident must not silence the rule. The next check tries it again, after those that waited.
            log.error("incident_timed_out", rule_id=rule.pk, group_id=str(incident.group_id))
            rule.incidents.filter(pk=incident.pk).update(due_at=now)
        if time.monotonic() >= deadline:
            break
    return [finding for _started_at, finding in sorted(findings, key=lambda pair: pair[0])]


def _list_due_incidents(rule: AlertRule, now: datetime) -> list[Incident]:
    """Return the incidents to read, the longest due first.

    In a backlog, they alternate with the incidents of each source's newest letters, so that a storm in one source does
    not delay the alerts of another.
    """
    due = rule.incidents.filter(due_at__lte=now).order_by("due_at", "is_announced", "started_at")
    incidents = [*due.filter(has_ended=False)[:MAX_FINDINGS], *due.filter(has_ended=True)[:MAX_ENDED]]
    incidents.sort(key=attrgetter("due_at"))
    if len(incidents) < BACKLOG_INCIDENTS:
        return incidents
    newest_ids = find_newest_work(_INCIDENT_SQL.format(rule_id=rule.pk), MAX_FINDINGS)
    by_id = due.in_bulk(newest_ids)
    newest = [by_id[pk] for pk in newest_ids if pk in by_id]
    return list(dict.fromkeys(filter(None, chain.from_iterable(zip_longest(newest, incidents)))))


def _check_incident(
    incident: Incident, now: datetime, paged_lanes: Lanes, *, is_pager: bool, is_up_to_date: bool
) -> Finding | None:
    progress = read_progress(incident, now)
    group = FailureGroup.objects.filter(pk=incident.group_id).first()
    had_own_page = incident.has_called and not incident.paged_queue
    is_over = is_up_to_date and is_quiet(incident, now) and not progress.is_automatic
    news = _find_news(incident, group, progress, now, is_ending=is_over and not incident.has_ended, is_pager=is_pager)
    incident.paged_queue = "" if had_own_page else _choose_page(incident, progress, news, paged_lanes)
    incident.called_groups = list(
        {pk for task in incident.overdue_tasks for pk in progress.failing_groups.get(task, ())}
    )
    _save(incident, progress, now)

    if is_pager and had_own_page and not incident.has_called:
        return texts.describe_resolution(incident)
    has_own_page = incident.has_called and not incident.paged_queue
    if news and (not is_pager or (has_own_page and (news.tasks or news.has_grown))):
        return texts.describe_news(incident, group, progress, news)
    return None


def _save(incident: Incident, progress: Progress, now: datetime) -> None:
    """Save an incident with the time of its next check."""
    incident.due_at = now + progress.counts.total() // LARGE_INCIDENT * LARGE_PAUSE
    if incident.has_ended:  # Only its unfinished letters are still watched.
        for start in range(0, len(progress.finished_rows), PAGE_SIZE):
            IncidentLetter.objects.filter(pk__in=progress.finished_rows[start : start + PAGE_SIZE]).delete()
        if len(progress.finished_rows) == progress.counts.total():
            incident.due_at = None
    incident.save()


def _choose_page(incident: Incident, progress: Progress, news: News | None, paged_lanes: Lanes) -> str:
    """Return the source of the stall whose page has called a person for the incident's letters, or "" if none has."""
    if not incident.has_called:
        return ""
    if not news or not news.tasks:
        return incident.paged_queue
    lanes = {lane for task in news.tasks for lane in progress.lanes.get(task, ())}
    return min(lanes)[0] if lanes and lanes <= paged_lanes else ""


def _find_news(
    incident: Incident,
    group: FailureGroup | None,
    progress: Progress,
    now: datetime,
    *,
    is_ending: bool,
    is_pager: bool,
) -> News | None:
    """Return what has yet to be said about an incident, and note on it that it has been."""
    was_open = not incident.has_ended
    is_start = was_open and not incident.is_announced
    incident.has_ended |= is_ending
    if progress.is_muted:
        incident.named_tasks, incident.overdue_tasks = [], []
        return None
    new_tasks = _update_tasks(incident, progress, now, is_pager=is_pager)
    is_regression = was_open and group is not None and _is_new_regression(incident, group)
    if group and is_regression:
        incident.regressed_at = group.state_at
    if not (incident.is_announced or _is_in_scope(incident, is_regression=is_regression)):
        incident.named_tasks, incident.overdue_tasks = [], []
        return None

    letters = progress.counts.total()
    has_grown = was_open and not is_start and letters >= max(GROWTH_FACTOR * incident.announced_letters, MIN_GROWN_SIZE)
    if not (is_start or is_ending or is_regression or has_grown or new_tasks):
        return None
    incident.is_announced = True
    if is_start or has_grown:
        incident.announced_letters = letters
    return News(is_start=is_start, is_end=is_ending, is_regression=is_regression, has_grown=has_grown, tasks=new_tasks)


def _update_tasks(incident: Incident, progress: Progress, now: datetime, *, is_pager: bool) -> list[str]:
    """Note on an incident the tasks for which a person is needed, and return those for which that is news."""
    named, called = set(incident.named_tasks), {*incident.named_tasks, *incident.overdue_tasks}
    # A task stays named during a retry after a deploy. Otherwise every deploy that does not fix it would be news.
    being_retried = progress.deploy_retries & progress.failing_since.keys()  # Leaves out muted and held letters.
    still_named = progress.person_waits.keys() | (named & being_retried)
    overdue = [
        task
        for task, since in progress.failing_since.items()
        # A retry may fail, so a page stays open until its work is finished or set aside.
        if task not in still_named and (since <= now - incident.rule.outage_time or (is_pager and task in called))
    ]
    incident.named_tasks, incident.overdue_tasks = sorted(still_named), sorted(overdue)
    return [task for task in progress.person_waits if task not in named] + [
        task for task in overdue if task not in called
    ]


def _is_in_scope(incident: Incident, *, is_regression: bool) -> bool:
    match incident.rule.scope:
        case IncidentScope.NEW:
            return incident.is_new_error or is_regression
        case IncidentScope.NEEDS_PERSON:
            return incident.has_called
    return True


def _is_new_regression(incident: Incident, group: FailureGroup) -> bool:
    """Return True if the rule's letters have failed since the group was resolved, and this incident is to say so."""
    rule = incident.rule
    if group.state != GroupState.REGRESSED or group.state_at <= (incident.regressed_at or rule.created_at):
        return False
    if rule.incidents.filter(group_id=group.pk, last_failed_at__gt=incident.last_failed_at).exists():
        return False
    types = group_types.list_types([group.pk], prefix=rule.message_type, source=rule.source)[group.pk]
    return bool(keep_failing(group, types, group.regressed_after or group.state_at))
