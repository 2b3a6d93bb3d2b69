"""Check the alert rules, and send one notification for each new problem that they find.

`conditions` and `incidents` return a rule's problems as findings. An `Alert` row records that a problem has been
reported, so that the next check does not report it again.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Q
from django.utils import translation

from deadletters.base.source_permissions import AllowedSources, describe_sources
from deadletters.base.timeouts import statement_timeout
from deadletters.conf import conf
from deadletters.connectors.celery import reception
from deadletters.contrib.alerts import channels, summaries
from deadletters.contrib.alerts.celery_queues import check_queues
from deadletters.contrib.alerts.channels import Notification
from deadletters.contrib.alerts.conditions import CONDITIONS, EVENT_WINDOW, is_queue
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.contrib.alerts.findings import (
    EMERGENCY,
    NO_ACTION,
    RESOLVED,
    Finding,
    build_notification,
    build_path,
    summarize,
)
from deadletters.contrib.alerts.incidents.check import BEAT, check_incidents, lock_channel
from deadletters.contrib.alerts.models import Alert, AlertKind, AlertRule, IncidentScope
from deadletters.contrib.alerts.pauses import check_pauses
from deadletters.contrib.alerts.schedules import check_schedules
from deadletters.lifecycle.pauses import get_paused_sources
from queues.logs import get_logger
from queues.maintenance import beat_watch
from queues.store.controls import database_now

log = get_logger(__name__)

CHECK_INTERVAL_SECONDS = 30
REARM_AFTER = timedelta(minutes=15)
"""How long a condition must be false before it can alert again. This keeps a borderline value from flapping."""
REARM_AFTER_BY_KIND: Mapping[str, timedelta] = {AlertKind.RUN_STOPPED: EVENT_WINDOW}
"""Exceptions to `REARM_AFTER`. A stopped run can match for `EVENT_WINDOW`, so its alert is kept for that long."""
ACTIONS: Mapping[str, str] = {
    AlertKind.SPIKE: "Check the failures",
    AlertKind.OLD_LETTER: "Check the letters",
    AlertKind.RUN_STOPPED: "Check the run",
    AlertKind.WORKER_SILENT: "Check the workers",
    AlertKind.CONNECTOR_SILENT: "Check the source",
}
"""The words with which a notification's title begins, for each kind of rule."""

Sender = Callable[[str, Notification], None]


def get_check_interval() -> float:
    """Return the seconds between two checks."""
    return min(CHECK_INTERVAL_SECONDS, alerts_conf().incident_quiet_seconds)


def check_rules(send: Sender = channels.enqueue, *, kinds: Collection[str] = AlertKind.values) -> tuple[int, int]:
    """Check the enabled rules, and send their notifications. Safe to call concurrently.

    Args:
        send: Called with a channel's name and a notification, in the transaction that records the alert.
        kinds: The conditions to check. Summaries come last, because they can be slow.

    Returns:
        The number of notifications, and the number of rules whose check raised an error. The next call tries those
        rules again.
    """
    create_default_alert_rules()  # The channel may have been added since `migrate`.
    # The rule for silent workers depends on a periodic job, which confirms that the dashboard can receive heartbeats.
    # Silence counts only up to that job's last run. A crash of the workers stops the job too, and would go unnoticed.
    # So run the job here if it is late.
    reception.check_if_late()
    notified = failed = 0
    rules = AlertRule.objects.filter(is_enabled=True, kind__in=kinds).alias(is_summary=Q(kind=AlertKind.SUMMARY))
    for rule_id, kind in rules.order_by("is_summary", "pk").values_list("pk", "kind"):
        seconds = summaries.TIMEOUT_SECONDS if kind == AlertKind.SUMMARY else conf().page_timeout_seconds
        try:
            with transaction.atomic(), statement_timeout(seconds), translation.override(None):
                if rule := AlertRule.objects.select_for_update(skip_locked=True).filter(pk=rule_id).first():
                    notified += _check_rule(rule, send)
        except Exception as error:  # One broken rule must not stop the others.
            log.error("alert_rule_failed", rule_id=rule_id, error=str(error))
            failed += 1
    return notified, failed


def _check_rule(rule: AlertRule, send: Sender) -> int:
    """Check one locked rule, send its notifications, and return their number."""
    now = database_now()
    pager = channels.get_pager(rule.channel)
    is_pager = pager is not None
    if rule.kind == AlertKind.INCIDENT:
        findings = [*_check_beat(rule, now), *check_incidents(rule, now, pager=pager)]
        if not is_pager and rule.scope == IncidentScope.ALL:
            findings += check_pauses(rule, now)
    elif rule.kind == AlertKind.SCHEDULE_MISSED:
        findings = check_schedules(rule, now, is_pager=is_pager)
    elif rule.kind == AlertKind.NO_WORKER:
        findings = check_queues(rule, now)
    elif rule.kind == AlertKind.SUMMARY:
        # On a pager, a summary would wake an operator, and never resolve.
        findings = [] if is_pager else summaries.check_summary(rule, now)
    else:
        findings = _check_condition(rule, now, is_pager=is_pager)
    # A pager gets every finding separately, because a merged finding has no key by which it could be resolved.
    if pager is None:
        findings = list(summarize(findings, path=build_path("overview", rule=rule)))
    elif not pager.can_resolve:
        findings = [finding for finding in findings if not finding.is_success]
    if not findings:
        return 0
    paused = get_paused_sources()
    for finding in findings:
        send(rule.channel, build_notification(rule, _mention_pause(rule, finding, paused)))
    return len(findings)


def _mention_pause(rule: AlertRule, finding: Finding, paused: AllowedSources) -> Finding:
    """Return `finding` with the sentence "Recovery is paused for …", if a pause affects one of its sources.

    If neither the rule nor the finding names a source, every pause is mentioned.
    """
    if paused.names is None:  # None stands for every source.
        description = "all sources"
    else:
        sources = [rule.source] if rule.source else finding.sources
        names = paused.names.intersection(sources or paused.names)
        if not names:
            return finding
        description = describe_sources(names)
    # The sentence comes first, because a long text is cut short.
    return replace(finding, detail=f"Recovery is paused for {description}.\n{finding.detail}".strip())


def _check_beat(rule: AlertRule, now: datetime) -> list[Finding]:
    """Return a finding if Celery beat has stopped or restarted since the rule's last check.

    While beat is stopped, one rule of the channel has an `Alert` with the key `BEAT`, which prevents a second report.
    Rules that are limited to a connector's source do not report beat.
    """
    alerts = Alert.objects.filter(rule__channel=rule.channel, key=BEAT)
    path = build_path("worker_list")
    if rule.source and not is_queue(rule.source):
        return []
    is_stopped = beat_watch.is_beat_stopped()
    if is_stopped == alerts.exists():
        return []
    lock_channel(rule)
    owner_ids = list(alerts.values_list("rule", flat=True))
    if not is_stopped:
        alerts.delete()
        resolution = Finding(key=BEAT, action=RESOLVED, summary="Celery beat is running again", path=path)
        return [replace(resolution, owner_id=owner_id, is_success=True) for owner_id in owner_ids]
    if owner_ids:
        return []
    rule.alerts.create(key=BEAT, last_seen_at=now)
    detail = "Start it again. Until then, the workers retry and recover messages, but your own schedules do not run."
    return [Finding(key=BEAT, action=EMERGENCY, summary="Celery beat has stopped", detail=detail, path=path)]


def _check_condition(rule: AlertRule, now: datetime, *, is_pager: bool) -> list[Finding]:
    """Evaluate a rule's condition, update its `Alert` rows, and return the findings that have not been reported yet.

    An `Alert` row is deleted once its problem has been absent for `REARM_AFTER`. A pager keeps its incident open
    until it is told otherwise, so for a pager the result also has a "Resolved" finding for each deleted row.
    """
    prefix = f"{rule.kind}:{rule.source}" if rule.source else rule.kind
    findings = {f"{prefix}:{finding.key}": finding for finding in CONDITIONS[rule.kind](rule, now)}
    # Refresh the alerts before deleting the expired ones. Otherwise, after a long gap between two checks, the alert of
    # an ongoing problem would be deleted, and the problem would be reported again.
    current = rule.alerts.filter(key__in=findings)
    reported_keys = set(current.values_list("key", flat=True))
    current.update(last_seen_at=now)
    expired = rule.alerts.filter(last_seen_at__lt=now - REARM_AFTER_BY_KIND.get(rule.kind, REARM_AFTER))
    ended_keys = list(expired.values_list("key", flat=True)) if is_pager else []
    expired.delete()

    new_findings = [
        replace(finding, key=key, action=ACTIONS[rule.kind])
        for key, finding in findings.items()
        if key not in reported_keys
    ]
    Alert.objects.bulk_create(Alert(rule=rule, key=finding.key, last_seen_at=now) for finding in new_findings)
    resolutions = [
        Finding(key=key, action=RESOLVED, summary="The alert has cleared", is_success=True) for key in ended_keys
    ]
    return [*new_findings, *resolutions]


def send_test(rule: AlertRule) -> None:
    """Send a test notification to a rule's channel now, bypassing the outbox. On a pager, this opens an incident.

    Raises:
        AlertNotSent: The channel is not configured, or did not accept the notification.
    """
    path = build_path("overview", rule=rule)
    finding = Finding(key="test", action=NO_ACTION, summary="This is a test from Deadletters", path=path)
    channels.send(rule.channel, build_notification(rule, finding))
