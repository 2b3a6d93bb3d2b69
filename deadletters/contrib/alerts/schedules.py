"""The condition *Schedule missed*, which reports the beat entries that have no recorded success.

The state is in the rule's `Alert` rows. A missed entry gets a `SuspectedKey`, and a `MissedKey` once it is reported.
An `OutageKey` or `QueueOutageKey` records another alert that explains a miss, and so suppresses the report.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from uuid import uuid4

from django.db.models import Q

from deadletters.common.text import excerpt
from deadletters.contrib.alerts.celery_queues import list_reported_queues
from deadletters.contrib.alerts.conditions import matches_type
from deadletters.contrib.alerts.findings import ACTION_NEEDED, RESOLVED, Finding, build_path, format_time, mask_name
from deadletters.contrib.alerts.incidents.check import BEAT
from deadletters.contrib.alerts.models import Alert, AlertKind, AlertRule, Incident, IncidentCategory, Severity
from deadletters.contrib.alerts.schedule_keys import MissedKey, OutageKey, QueueOutageKey, ScheduleKey, SuspectedKey
from deadletters.monitoring.celery_queues import QueueState, QueueStatus, list_sources
from deadletters.monitoring.schedules.entries import get_capturing_connectors
from deadletters.monitoring.schedules.status import State, Status, list_statuses
from deadletters.monitoring.schedules.timing import MAX_GRACE, MIN_GRACE
from queues.core.sources import INBOX

CONFIRM_AFTER = timedelta(minutes=2)
"""How long an entry must stay missed. The count of a success follows the end of its run, and a pause's end its run."""
MAX_LISTED = 5
MAX_ERROR_LENGTH = 150
ADVICE = "A success can go unrecorded, so check whether the work was done before you run it again."


def check_schedules(rule: AlertRule, now: datetime, *, is_pager: bool) -> list[Finding]:
    """Return one finding for the entries that are newly missed, and resolve the earlier notifications."""
    statuses = {str(status.entry.schedule.pk): status for status in list_statuses(now) if _is_covered(rule, status)}
    reported = list(rule.alerts.filter(MissedKey.match_all()))
    findings = list(_resolve(reported, statuses, is_pager=is_pager))

    queues = _list_unserved_queues(rule, now) if statuses else []
    outages = _track_outages(rule, queues, now) if statuses else {}
    reported_ids = {MissedKey.parse(alert.key).entry_id for alert in reported}
    missed = {
        str(SuspectedKey(entry_id)): status
        for entry_id, status in statuses.items()
        if (status.state is State.MISSED or status.is_failure_overdue) and entry_id not in reported_ids
    }
    suspected = rule.alerts.filter(SuspectedKey.match_all())
    suspected.exclude(key__in=missed).delete()
    Alert.objects.bulk_create([Alert(rule=rule, key=key, last_seen_at=now) for key in missed], ignore_conflicts=True)
    confirmed_keys = set(suspected.filter(last_seen_at__lte=now - CONFIRM_AFTER).values_list("key", flat=True))
    confirmed = [
        status
        for key, status in missed.items()
        if key in confirmed_keys and not _is_suppressed(status, outages, queues, now)
    ]
    if confirmed:
        notification_key = uuid4().hex
        keys = [MissedKey(str(status.entry.schedule.pk), notification_key) for status in confirmed]
        Alert.objects.bulk_create(Alert(rule=rule, key=str(key), last_seen_at=now) for key in keys)
        findings.append(_describe_missed(notification_key, confirmed))
    return findings


def _is_covered(rule: AlertRule, status: Status) -> bool:
    return rule.source in ("", status.job.source) and matches_type(rule, status.job.name)


def _resolve(reported: Sequence[Alert], statuses: Mapping[str, Status], *, is_pager: bool) -> Iterator[Finding]:
    """Delete the alerts whose entries have succeeded, or are disabled or gone, and yield their resolutions."""
    endings = defaultdict(list)
    open_keys = set()
    ended_ids = []
    for alert in reported:
        missed = MissedKey.parse(alert.key)
        status = statuses.get(missed.entry_id)
        if status is None:
            ending = "An entry was deleted"
        elif status.state is State.DISABLED:
            ending = f"{_name(status)} was disabled"
        elif _has_succeeded(status, reported_at=alert.last_seen_at):
            ending = f"{_name(status)} has succeeded"
        else:
            open_keys.add(missed.notification_key)
            continue
        endings[missed.notification_key].append(ending)
        ended_ids.append(alert.pk)
    Alert.objects.filter(pk__in=ended_ids).delete()

    for key, lines in endings.items():
        if is_pager and key in open_keys:  # The entries of a notification share the pager's incident.
            continue
        finding = Finding(key=key, action=RESOLVED, summary=lines[0], path=build_path("schedule_list"), is_success=True)
        summary = f"{len(lines):,} schedules are no longer missed"
        yield replace(finding, summary=summary, detail=_list_lines(lines)) if len(lines) > 1 else finding


def _has_succeeded(status: Status, *, reported_at: datetime) -> bool:
    if status.state in (State.MISSED, State.FAILED):  # A recent success may be the recovery of an earlier run.
        return False
    # A missed entry's last success is older than this. A newer one may have been committed just after that check.
    return bool(status.last_success_at and status.last_success_at > reported_at - MIN_GRACE)


def _list_unserved_queues(rule: AlertRule, now: datetime) -> list[QueueStatus]:
    """Return the queues that have an open alert and still no known worker. Such an alert can outlast its cause."""
    # Only the same channel counts, because a line in a chat must not replace a page about a missed schedule.
    if not (names := list_reported_queues(rule.channel)):
        return []
    sources = list_sources(list(get_capturing_connectors()), now=now)
    return [queue for source in sources for queue in source.queues if queue.name in names and not queue.workers]


def _track_outages(rule: AlertRule, queues: Collection[QueueStatus], now: datetime) -> dict[str, datetime]:
    """Record which alerts about beat and the workers are open. Return when each recent one last was, by key."""
    alerts = Alert.objects.filter(rule__is_enabled=True)
    keys: list[ScheduleKey] = []
    if alerts.filter(Q(key=BEAT) | Q(rule__kind=AlertKind.WORKER_SILENT, rule__source__in=["", INBOX])).exists():
        keys.append(OutageKey())
    for source in get_capturing_connectors():
        # These rules end an alert's key with the name of the silent source.
        is_silent = Q(rule__kind__in=[AlertKind.WORKER_SILENT, AlertKind.CONNECTOR_SILENT], key__endswith=f":{source}")
        if alerts.filter(is_silent).exists():
            keys.append(OutageKey(source))
    not_drained = Incident.objects.filter(
        rule__is_enabled=True, category=IncidentCategory.NOT_DRAINED, source=INBOX, announced_size__gt=0
    )
    lanes = not_drained.exclude(severity=Severity.NONE).values_list("lane", flat=True).distinct()
    keys += [OutageKey(INBOX, lane) for lane in lanes]
    keys += {QueueOutageKey(queue.name) for queue in queues if queue.state is QueueState.NO_WORKER}
    Alert.objects.bulk_create(
        [Alert(rule=rule, key=str(key), last_seen_at=now) for key in keys],
        update_conflicts=True,
        unique_fields=["rule", "key"],
        update_fields=["last_seen_at"],
    )
    outages = rule.alerts.filter(OutageKey.match_all())
    unserved_keys = [str(QueueOutageKey(queue.name)) for queue in queues]
    outages.filter(last_seen_at__lt=now - MAX_GRACE).exclude(key__in=unserved_keys).delete()
    return dict(outages.values_list("key", "last_seen_at"))


def _is_suppressed(
    status: Status, outages: Mapping[str, datetime], queues: Collection[QueueStatus], now: datetime
) -> bool:
    source, name = status.job
    grace = status.entry.timing.get_grace(status.due_at or now)
    keys = [str(OutageKey()), str(OutageKey(source)), str(OutageKey(source, name))]
    if not status.is_failure_overdue:  # A missing worker does not explain a failure.
        keys.append(str(QueueOutageKey(status.queue)))
        stuck_at = outages.get(keys[-1])
        if stuck_at and any(queue.name == status.queue for queue in queues):
            # The queue's notification stands for the entries that it has held up, until one of their runs starts.
            schedule = status.entry.schedule
            if max(schedule.counts_from, schedule.run_state_since or stuck_at) <= stuck_at:
                return True
    return any(outages[key] > now - grace for key in keys if key in outages)


def _describe_missed(key: str, statuses: Sequence[Status]) -> Finding:
    lines = [_describe_entry(status) for status in statuses]
    subject = _name(statuses[0]) if len(statuses) == 1 else f"{len(statuses):,} schedules"
    return Finding(
        key=key,
        action=ACTION_NEEDED,
        summary=f"Schedule missed. No success was recorded for {subject}",
        detail=f"{ADVICE}\n{_list_lines(lines)}",
        path=build_path("schedule_list"),
        sources=sorted({status.job.source for status in statuses}),
    )


def _describe_entry(status: Status) -> str:
    """Return the notification's line about an entry: when it was due, and what is known about its run."""
    if status.is_failure_overdue and status.failure:
        error = excerpt(mask_name(status.failure.error), MAX_ERROR_LENGTH)
        outcome = "could not be sent" if status.is_send_overdue else "failed without a letter"
        return f"{_name(status)} {outcome} at {format_time(status.failure.at)}. {error}"
    sentences = [f"{_name(status)} was due at {format_time(status.due_at)}." if status.due_at else _name(status)]
    if status.running_since:
        sentences.append(f"It has been running since {format_time(status.running_since)}.")
    elif status.retrying_since:
        sentences.append(f"It has been retrying since {format_time(status.retrying_since)}.")
    elif status.sent_at:
        queue = f" to the queue “{mask_name(status.queue)}”" if status.queue else ""
        sentences.append(f"It was sent{queue} at {format_time(status.sent_at)}, and has not started.")
    return " ".join([*sentences, mask_name(status.cause)]).strip()


def _name(status: Status) -> str:
    return f"“{mask_name(status.entry.schedule.name)}”"


def _list_lines(lines: Sequence[str]) -> str:
    return "\n".join([*lines[:MAX_LISTED], "…"] if len(lines) > MAX_LISTED else lines)
