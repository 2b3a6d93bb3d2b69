"""Word the news of a queue's stalls."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from enum import StrEnum

from django.db import OperationalError
from django.db.models import Count, Min, Sum
from django.urls import reverse

from deadletters.alerts.conditions import MAX_NAMES
from deadletters.alerts.findings import MOVING, RESOLVED, RETRYING, SET_ASIDE, Finding, format_time
from deadletters.alerts.stalls.lanes import Lane, State, select_counts
from deadletters.base.timeouts import statement_timeout
from deadletters.connectors.celery.task_counts import get_task_name
from deadletters.models import AlertRule, Stall
from deadletters.triage.queues.queries.pauses import LANE_FIELDS
from queues.conf import UNVERSIONED
from queues.core.sources import INBOX, OUTBOX, PERSPECTIVES, SHORT_NAMES
from queues.masking.text import mask_and_truncate, mask_text
from queues.models import Destination, InboxMessage, OutboxMessage, PerspectiveEvent, Source
from queues.workers import heartbeat

COUNT_SECONDS = 3
"""No index counts the messages of a lane. After this time, the notification goes without their number."""
MAX_ERROR_LENGTH = 200
_MODELS = {INBOX: InboxMessage, OUTBOX: OutboxMessage, PERSPECTIVES: PerspectiveEvent}
_NOUNS = {INBOX: "type", OUTBOX: "destination", PERSPECTIVES: "perspective"}


class CallReason(StrEnum):
    """Why a stall needs a person."""

    FAILING = "Its messages keep failing, and the error is not an outage. Fix it or roll back."
    OVERDUE = "Messages are due, but no worker runs them, so check the workers."
    LONG_OUTAGE = "The outage has not cleared in {minutes:,} min, so check its cause. Retries continue."
    UNFINISHED = "A message is still failing after {minutes:,} min, although others succeed, so check its error."


def get_key(source: str) -> str:
    """Return the key of a queue's page."""
    return f"stall-{source}"


def describe_stalls(
    rule: AlertRule, news: Mapping[Stall, CallReason | None], lanes: Mapping[str, Lane], now: datetime
) -> Finding:
    """Return the finding for stalls of one queue. Those that need a person come first."""
    stalls = sorted(news, key=lambda stall: (news[stall] is None, stall.started_at))
    source, names = stalls[0].source, [stall.lane for stall in stalls]
    backlogs = _count_messages(source, names)
    lines = [_describe_workers()]
    if stalls[1:] and backlogs:
        lines.append(f"Messages queued in all: {sum(backlogs.values()):,}.")
    for stall in stalls[:MAX_NAMES]:
        lines += _describe_lane(stall, lanes[stall.lane], backlogs.get(stall.lane), now)
    if others := [mask_text(stall.lane) for stall in stalls[MAX_NAMES:] if not news[stall]]:
        lines.append(f"Also retrying are {', '.join(others)}.")
    return Finding(
        key=get_key(source),
        action=RETRYING,
        waits={
            mask_text(stall.lane): reason.format(minutes=rule.outage_minutes)
            for stall, reason in news.items()
            if reason
        },
        summary=f"Stall of {_name_lanes(source, names)}",
        detail="\n".join(lines),
        path=reverse("deadletters:message_list", args=[SHORT_NAMES[source]]),
        sources=[source],
        topic="stalls",
        retry_at=min(max(lanes[name].due_at or now, now) for name in names),
        calls_at=min(stall.started_at for stall in stalls) + rule.outage_time,
    )


def describe_ends(source: str, *, moving: Sequence[Stall], idle: Sequence[Stall]) -> Iterator[Finding]:
    """Yield the findings for the announced stalls of a queue that have had a success, or have no work left."""
    for stalls, action, detail in (
        (moving, MOVING, "A message has succeeded. If others have become letters, their incident reports on them."),
        (
            idle,
            SET_ASIDE,
            "It has no work left that is not paused, stopped or held. No message has succeeded.",
        ),
    ):
        if names := [stall.lane for stall in stalls if stall.is_announced]:
            yield Finding(
                key=get_key(source),
                action=action,
                summary=f"End of the stall of {_name_lanes(source, names)}",
                detail="\n".join([detail, ", ".join(map(mask_text, names))] if names[1:] else [detail]),
                path=reverse("deadletters:message_list", args=[SHORT_NAMES[source]]),
                sources=[source],
                topic="stalls",
                is_success=action == MOVING,
            )


def describe_resolution(source: str) -> Finding:
    """Return the finding that resolves the page of a queue."""
    summary = f"No stall in the {SHORT_NAMES[source]} needs a person"
    return Finding(key=get_key(source), action=RESOLVED, summary=summary, is_success=True)


def _name_lanes(source: str, names: Sequence[str]) -> str:
    return f"{len(names):,} {_NOUNS[source]}s" if names[1:] else f"the {_NOUNS[source]} {mask_text(names[0])}"


def _count_messages(source: str, names: Sequence[str]) -> dict[str, int]:
    field = LANE_FIELDS[Source(source)]
    messages = _MODELS[source].objects.filter(**{f"{field}__in": names}, processed_at=None)  # type: ignore[attr-defined]
    with suppress(OperationalError), statement_timeout(COUNT_SECONDS):
        return dict(messages.values_list(field).annotate(count=Count("*")))
    return {}


def _describe_workers() -> str:
    builds = sorted({build.name or UNVERSIONED for build in heartbeat.get_live_builds()})
    if not builds:
        return "No worker is running."
    return "The workers name no build." if builds == [UNVERSIONED] else f"The workers run build {', '.join(builds)}."


def _describe_lane(stall: Stall, lane: Lane, backlog: int | None, now: datetime) -> Iterator[str]:
    state = "a message that has been failing" if stall.is_partial else "had no success"
    facts = [f"The {_NOUNS[stall.source]} {mask_text(lane.name)} has {state} since {format_time(stall.started_at)}."]
    if backlog is not None:
        facts.append(f"Messages queued: {backlog:,}.")
    counts = select_counts(stall.source, stall.started_at, now).filter(
        task=get_task_name(lane.name), failed_attempts__gt=0
    )
    totals = counts.aggregate(attempts=Sum("failed_attempts"), since=Min("started_at"))
    if totals["attempts"]:
        facts.append(f"Failed attempts, counted from {format_time(totals['since'])}: {totals['attempts']:,}.")
    yield " ".join(facts)

    if any(each.state == State.UNREACHABLE for each in lane.failing):
        yield from map(str, Destination.objects.filter(name=lane.name).values_list("last_error", flat=True))
    elif lane.failing and (error := lane.failing[0].error):
        message = mask_and_truncate(error.message, MAX_ERROR_LENGTH)
        yield f"Error: {error.title.removesuffix('.')} in {mask_text(lane.name)}. {message}"  # As in `name_error`.
