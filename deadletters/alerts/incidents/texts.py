"""Word the news of an incident."""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from django.urls import reverse

from deadletters.alerts.conditions import MAX_NAMES, add_source, name_error, name_tasks
from deadletters.alerts.findings import (
    BLOCKED,
    NO_ACTION,
    PAUSED,
    RESOLVED,
    RETRYING,
    SET_ASIDE,
    Finding,
    format_counts,
    format_letters,
    format_time,
)
from deadletters.alerts.incidents.progress import DUPLICATE, RECOVERED, Progress, Wait
from deadletters.lifecycle.rules import UNRESOLVED
from deadletters.models import Decision, FailureGroup, Incident
from deadletters.triage.groups.queries.counts import count_by_group
from deadletters.triage.letters.queries.sentences import describe_waits
from queues.conf import UNVERSIONED
from queues.core.sources import OUTBOX, PERSPECTIVES
from queues.masking.text import mask_text

MAX_TASKS = 100
"""The tasks of one incident that a notification explains. Its text has no room for more."""
OVERDUE = "The work is unfinished after {minutes:,} min, so check why it fails."


class News(NamedTuple):
    """What is new about an incident. `tasks` have come to need a person, and are not masked."""

    is_start: bool
    is_end: bool
    is_regression: bool
    has_grown: bool
    tasks: Sequence[str]


def describe_news(incident: Incident, group: FailureGroup | None, progress: Progress, news: News) -> Finding:
    """Return the finding for an incident's news. `group` is None if it has been deleted."""
    is_full_report = news.is_start or news.is_end or news.is_regression or news.has_grown
    calls = progress.person_waits | {task: progress.automatic_waits[task] for task in incident.overdue_tasks}
    waits = calls if is_full_report else {task: calls[task] for task in news.tasks}
    # The link leads to the letters that need the reader, also if their error has changed.
    group_ids = [wait.group_id for wait in waits.values() if wait.group_id]
    shown = FailureGroup.objects.filter(pk__in=group_ids[:1]).first() or group
    error = name_error(group, progress.tasks or [group.message_type]) if group else "a deleted group"
    lines = [*_account_for_letters(incident, progress), *_locate_letters(progress)]
    if is_full_report:
        lines += _recall_earlier_letters(incident, progress)
    if not waits or incident.overdue_tasks:
        lines[:0] = dict.fromkeys(_explain(progress.automatic_waits or progress.other_waits, limit=MAX_NAMES).values())
    failing_since = min(progress.failing_since.values(), default=None)
    finished = progress.counts[RECOVERED] + progress.counts[DUPLICATE]
    return Finding(
        key=_get_key(incident),
        action=_get_action(progress),
        waits=_explain_calls(incident, waits),
        summary=f"{_get_label(incident, news)}: {error}",
        detail="\n".join(lines),
        sample=shown.sample_message if shown else "",
        path=add_source(shown.get_absolute_url() if shown else reverse("deadletters:overview"), incident.rule),
        sources=sorted(progress.sources),
        topic=_get_topic(news),
        counts=progress.counts,
        retry_at=progress.retry_at,
        calls_at=failing_since and failing_since + incident.rule.outage_time,
        is_success=news.is_end and finished == progress.counts.total(),
    )


def describe_resolution(incident: Incident) -> Finding:
    """Return the finding that tells a pager that nobody is needed any more."""
    return Finding(key=_get_key(incident), action=RESOLVED, summary="No letter needs a person", is_success=True)


def _get_key(incident: Incident) -> str:
    return f"incident-{incident.pk}"


def _explain_calls(incident: Incident, waits: Mapping[str, Wait]) -> dict[str, str]:
    """Return, by masked task, why each of the waits needs attention."""
    sentences = _explain(waits, limit=MAX_TASKS)
    overdue = OVERDUE.format(minutes=incident.rule.outage_minutes)
    for task, wait in list(waits.items())[:MAX_TASKS]:
        if task not in incident.overdue_tasks:
            continue
        if wait.decision.decision is Decision.RECOVERY_PAUSED:
            sentences[mask_text(task)] = f"{overdue} Recovery is paused."
        else:
            sentences[mask_text(task)] = f"{overdue} Automatic recovery continues."
    return sentences


def _get_action(progress: Progress) -> str:
    decisions = {wait.decision.decision for wait in progress.automatic_waits.values()}
    if decisions == {Decision.STREAM_BLOCKED} and not progress.retry_at:
        return BLOCKED
    if decisions == {Decision.RECOVERY_PAUSED}:
        return PAUSED
    if progress.is_automatic:
        return RETRYING
    return SET_ASIDE if progress.other_waits else NO_ACTION


def _get_label(incident: Incident, news: News) -> str:
    if news.is_start:
        label = "Incident started and ended" if news.is_end else "Incident started"
    elif news.is_end:
        label = "Incident ended"
    elif news.has_grown:
        label = "Incident has grown"
    else:
        label = "Left from an earlier incident" if incident.has_ended else "Incident continues"
    if news.is_regression:
        return f"{label} (regression)"
    return f"{label} (new error)" if news.is_start and incident.is_new_error else label


def _get_topic(news: News) -> str:
    if news.is_start:
        return "incidents started and ended" if news.is_end else "incidents started"
    return "incidents ended" if news.is_end else "incidents changed"


def _explain(waits: Mapping[str, Wait], *, limit: int) -> dict[str, str]:
    """Return the masked sentence of each wait, by masked task."""
    decisions = {task: wait.decision for task, wait in list(waits.items())[:limit]}
    sentences = describe_waits(list(decisions.values()))
    return {mask_text(task): sentences[decision.letter_id] for task, decision in decisions.items()}


def _account_for_letters(incident: Incident, progress: Progress) -> Iterator[str]:
    letters = format_letters(progress.counts.total())
    if incident.last_failed_at:
        letters += f" since {format_time(incident.started_at)}"
    yield f"{letters}: {format_counts(progress.counts)}."
    largest = progress.other_groups.most_common(MAX_NAMES)
    groups = FailureGroup.objects.in_bulk([group_id for (group_id, _task), _count in largest])
    for (group_id, task), count in largest:
        if group := groups.get(group_id):
            yield f"The error of {format_letters(count)} has changed to: {name_error(group, [task])}"
    if others := progress.other_groups.total() - sum(count for _key, count in largest):
        yield f"The error of {format_letters(others)} has changed to other errors."


def _locate_letters(progress: Progress) -> Iterator[str]:
    lanes = sorted({lane for of_task in progress.lanes.values() for lane in of_task})
    for label, names in (
        ("Perspective", [name for source, name in lanes if source == PERSPECTIVES]),
        ("Destination", [name for source, name in lanes if source == OUTBOX]),
        ("Build", sorted(progress.builds - {"", UNVERSIONED})),
    ):
        if names:
            yield f"{label}: {', '.join(map(mask_text, names[:MAX_NAMES]))}{' and others' if names[MAX_NAMES:] else ''}"


def _recall_earlier_letters(incident: Incident, progress: Progress) -> Iterator[str]:
    """Keep "No action needed" from hiding what earlier incidents of the group have left."""
    rule = incident.rule
    others = rule.incidents.filter(group_id=incident.group_id).exclude(pk=incident.pk)
    earlier = others.filter(started_at__lt=incident.started_at).exclude(named_tasks=[])[:MAX_TASKS]
    if tasks := sorted({task for each in earlier for task in each.named_tasks}):
        yield f"Reminder from an earlier incident: a person is still needed for {name_tasks(tasks)}."
        return
    has_later_letters = (
        others.filter(started_at__gt=incident.started_at, last_failed_at__isnull=False).exists()
        or rule.incident_letters.filter(incident=None, failed_at__isnull=False).exists()
    )
    if has_later_letters or rule.message_type:  # The counts of a group tell neither times nor tasks apart.
        return
    counts = count_by_group([incident.group_id])[incident.group_id]
    by_status = counts.by_source.get(rule.source, {}) if rule.source else counts.by_status
    unfinished = sum(by_status.get(status, 0) for status in UNRESOLVED) - progress.unfinished_in_group
    if unfinished > 0:
        yield f"The group also has {format_letters(unfinished)} left from before this incident."
