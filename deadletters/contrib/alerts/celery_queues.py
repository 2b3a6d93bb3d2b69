"""The condition *Celery queue without a worker*, which reports a queue once, and again when its tasks are being taken.

A reported queue has an `Alert`, whose `last_seen_at` is when the queue last had the state `NO_WORKER`.
"""

import json
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple, Self

from deadletters.common.text import excerpt
from deadletters.contrib.alerts.findings import ACTION_NEEDED, RESOLVED, Finding, build_path, format_time, mask_name
from deadletters.contrib.alerts.models import Alert, AlertKind, AlertRule
from deadletters.monitoring.celery_queues import QueueState, QueueStatus, list_sources
from deadletters.monitoring.schedules.entries import get_capturing_connectors
from deadletters.monitoring.schedules.status import State, Status, list_statuses

SETTLE_TIME = timedelta(minutes=15)
"""How long a queue must keep moving, if it has no known worker, before its alert is resolved.

A worker without capture is noticed only when the length falls. If it is slow, the alert would return after each task.
"""
MAX_NAME_LENGTH = 80
MAX_SCHEDULES = 5
_PREFIX = "queue:"


class QueueKey(NamedTuple):
    """Identifies a queue in `Alert.key`. Any part may contain a colon, so the parts are stored as JSON."""

    source: str
    broker: str
    name: str

    @classmethod
    def parse(cls, key: str) -> Self:
        return cls(*json.loads(key.removeprefix(_PREFIX)))

    def __str__(self) -> str:
        return _PREFIX + json.dumps(self, ensure_ascii=False)


def check_queues(rule: AlertRule, now: datetime) -> list[Finding]:
    """Return a finding for each queue that newly has no worker, and for each reported queue that is resolved."""
    queues = {
        str(QueueKey(queue.source, queue.broker, queue.name)): queue
        for source in list_sources([rule.source] if rule.source else None, now=now)
        for queue in source.queues
    }
    stuck = {key: queue for key, queue in queues.items() if queue.state is QueueState.NO_WORKER}
    reported = dict(rule.alerts.filter(key__startswith=_PREFIX).values_list("key", "last_seen_at"))
    findings = []
    for key, last_seen_at in reported.items():
        if key not in stuck and (ending := _describe_ending(queues.get(key), now - last_seen_at)):
            source, _broker, name = QueueKey.parse(key)
            findings.append(
                Finding(
                    key=key,
                    action=RESOLVED,
                    summary=f"{name_queue(source, name)} {ending}",
                    topic="Celery queues are no longer reported",
                    path=build_path("queue_overview"),
                    sources=[source],
                    is_success=True,
                )
            )
    rule.alerts.filter(key__in=[finding.key for finding in findings]).delete()
    rule.alerts.filter(key__in=stuck).update(last_seen_at=now)

    if new_keys := [key for key in stuck if key not in reported]:
        Alert.objects.bulk_create(Alert(rule=rule, key=key, last_seen_at=now) for key in new_keys)
        schedules = [status for status in list_statuses(now) if status.state is not State.DISABLED]
        findings += [_describe_stuck(key, stuck[key], schedules) for key in new_keys]
    return findings


def list_reported_queues(channel: str) -> set[str]:
    """Return the names of this project's own queues for which `channel` has an open alert."""
    alerts = Alert.objects.filter(rule__is_enabled=True, rule__kind=AlertKind.NO_WORKER, rule__channel=channel)
    keys = map(QueueKey.parse, alerts.filter(key__startswith=_PREFIX).values_list("key", flat=True))
    own_sources = get_capturing_connectors()
    return {key.name for key in keys if key.source in own_sources}


def name_queue(source: str, name: str) -> str:
    """Return the masked start of a sentence, such as "The Celery queue “mail” of billing"."""
    return f"The Celery queue {_quote(name)} of {mask_name(source)}"


def format_tasks(count: int) -> str:
    return "1 task" if count == 1 else f"{count:,} tasks"


def _describe_ending(queue: QueueStatus | None, time_since_stuck: timedelta) -> str:
    """Return why a reported queue is resolved, or "" if there is no evidence that it is."""
    if queue is None:
        return "is no longer watched"
    if queue.state is QueueState.NOT_MEASURED:
        return ""
    if queue.workers:
        return "has a worker"
    if queue.state is QueueState.EMPTY:
        return "is empty"
    return "is moving again" if time_since_stuck >= SETTLE_TIME else ""


def _describe_stuck(key: str, queue: QueueStatus, schedules: Sequence[Status]) -> Finding:
    lines = [f"It has {format_tasks(queue.length or 0)}. Start a worker that consumes it, or correct the routes."]
    if queue.since:
        lines.append(f"Tasks have waited since {format_time(queue.since)}.")
    names = [_quote(status.entry.schedule.name) for status in schedules if status.queue == queue.name]
    if names and queue.source in get_capturing_connectors():
        others = f" and {len(names) - MAX_SCHEDULES:,} more" if len(names) > MAX_SCHEDULES else ""
        lines.append(f"It also holds up the schedules {', '.join(names[:MAX_SCHEDULES])}{others}.")
    return Finding(
        key=key,
        action=ACTION_NEEDED,
        summary=f"{name_queue(queue.source, queue.name)} has no worker",
        topic="Celery queues have no worker",
        detail="\n".join(lines),
        path=build_path("queue_overview"),
        sources=[queue.source],
    )


def _quote(name: str) -> str:
    return f"“{excerpt(mask_name(name), MAX_NAME_LENGTH)}”"
