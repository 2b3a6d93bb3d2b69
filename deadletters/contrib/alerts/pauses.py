"""Tell chat, once, that a pause without an end has kept due messages waiting for an hour."""

from datetime import datetime, timedelta

from django.db.models import Count

from deadletters.contrib.alerts.conditions import MAX_FINDINGS, matches_type
from deadletters.contrib.alerts.findings import ACTION_NEEDED, Finding, build_path, format_time, mask_name
from deadletters.contrib.alerts.incidents.check import PAUSE_PREFIX
from deadletters.contrib.alerts.models import ALERT_PREFIX, AlertRule
from deadletters.live_queues.queries.messages import get_queued
from deadletters.live_queues.queries.pauses import LANE_FIELDS
from queues.core.sources import SHORT_NAMES
from queues.models import Source, SourcePause

LONG_PAUSE = timedelta(hours=1)


def check_pauses(rule: AlertRule, now: datetime) -> list[Finding]:
    """Return a finding for each pause that has kept a message of the rule waiting for `LONG_PAUSE`, once."""
    cutoff = now - LONG_PAUSE
    pauses = SourcePause.objects.filter(until=None, paused_at__lt=cutoff).order_by("pk")
    if rule.source:
        pauses = pauses.filter(source=rule.source)
    by_key = {f"{PAUSE_PREFIX}{pause.pk}": pause for pause in pauses[:MAX_FINDINGS]}
    reported = set(rule.alerts.filter(key__startswith=PAUSE_PREFIX).values_list("key", flat=True))
    if ended := reported - by_key.keys():
        rule.alerts.filter(key__in=ended).delete()

    findings = []
    for key, pause in by_key.items():
        if key not in reported and (count := _count_waiting(rule, pause, cutoff)):
            rule.alerts.create(key=key, last_seen_at=now)
            name = mask_name(pause.value) or f"The whole {SHORT_NAMES[pause.source]} queue"
            findings.append(
                Finding(
                    key=key,
                    action=ACTION_NEEDED,
                    summary=f"{name} is still paused",
                    detail=f"Messages that have been due for over an hour: {count:,}.\n"
                    f"{mask_name(pause.paused_by)} paused it at {format_time(pause.paused_at)}, without an end.",
                    path=build_path("queue_overview"),
                    sources=[pause.source],
                    topic="pauses keep messages waiting",
                )
            )
    return findings


def _count_waiting(rule: AlertRule, pause: SourcePause, cutoff: datetime) -> int:
    """Count the rule's messages that a pause covers, and that have been due since `cutoff`."""
    lane = LANE_FIELDS[Source(pause.source)]
    messages = (
        get_queued(pause.source).filter(scheduled_for__lt=cutoff).exclude(**{f"{lane}__startswith": ALERT_PREFIX})
    )
    if pause.value:
        messages = messages.filter(**{lane: pause.value})
    names = [lane] if pause.source == Source.PERSPECTIVE else list(dict.fromkeys([lane, "message_type"]))
    counts = messages.order_by().values_list(*names).annotate(total=Count("*"))
    return sum(total for *values, total in counts if any(matches_type(rule, value or "") for value in values))
