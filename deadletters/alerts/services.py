"""Check alert rules, and notify once about each finding."""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta

from django.db import transaction
from django.db.models import Q
from django.urls import reverse
from django.utils import translation

from deadletters.alerts import channels, episodes
from deadletters.alerts.channels import Notification
from deadletters.alerts.conditions import CONDITIONS, EVENT_WINDOW, Finding, add_source
from deadletters.alerts.defaults import create_default_alert_rules
from deadletters.base.timeouts import statement_timeout
from deadletters.common.text import excerpt
from deadletters.conf import conf
from deadletters.connectors.celery import reception
from deadletters.models import Alert, AlertKind, AlertRule
from queues.core.sources import SHORT_NAMES
from queues.logs import get_logger
from queues.masking.text import mask_text
from queues.store.controls import database_now

log = get_logger(__name__)

CHECK_INTERVAL_SECONDS = 30
MAX_SEPARATE = 5
"""If one check of a rule finds more than this, it sends one summary instead of a notification for each."""
REARM_AFTER = timedelta(minutes=15)
"""How long a condition must be false before it can alert again. This keeps a borderline value from flapping."""
REARM_AFTER_BY_KIND: Mapping[str, timedelta] = {
    AlertKind.NEW_GROUP: EVENT_WINDOW,
    AlertKind.REGRESSION: EVENT_WINDOW,
    AlertKind.RUN_STOPPED: EVENT_WINDOW,
}

Sender = Callable[[str, Notification], None]


def get_check_interval() -> float:
    """Return the seconds between two checks."""
    return min(CHECK_INTERVAL_SECONDS, conf().episode_quiet_seconds)


def check_rules(send: Sender = channels.enqueue) -> tuple[int, int]:
    """Check the enabled rules. Safe to call concurrently.

    Args:
        send: Called with a channel and a notification, in the transaction that records the alert.

    Returns:
        The number of notifications, and the number of rules that failed. Those are tried again by the next check.
    """
    create_default_alert_rules()  # The channel may have been added since `migrate`.
    reception.check_if_late()
    notified = failed = 0
    rules = AlertRule.objects.filter(is_enabled=True).alias(is_episode=Q(kind=AlertKind.EPISODE))
    for rule_id in rules.order_by("-is_episode", "pk").values_list("pk", flat=True):
        try:
            with transaction.atomic(), statement_timeout(conf().page_timeout_seconds), translation.override(None):
                if rule := AlertRule.objects.select_for_update(skip_locked=True).filter(pk=rule_id).first():
                    notified += _check_rule(rule, send)
        except Exception as error:  # One broken rule must not stop the others.
            log.error("alert_rule_failed", rule_id=rule_id, error=str(error))
            failed += 1
    return notified, failed


def _check_rule(rule: AlertRule, send: Sender) -> int:
    now = database_now()
    findings = episodes.check_episodes(rule, now) if rule.kind in episodes.KINDS else _check_condition(rule, now)
    notifications = [build_notification(rule, finding) for finding in _summarize(rule, findings)]
    for notification in notifications:
        send(rule.channel, notification)
    return len(notifications)


def _check_condition(rule: AlertRule, now: datetime) -> list[Finding]:
    """Record the findings of a rule, and return those that are news."""
    prefix = f"{rule.kind}:{rule.source}" if rule.source else rule.kind
    findings = {f"{prefix}:{finding.key}": finding for finding in CONDITIONS[rule.kind](rule, now)}
    # Alerts are refreshed before they expire, so that a pause in the checks does not repeat them.
    current = rule.alerts.filter(key__in=findings)
    reported = set(current.values_list("key", flat=True))
    current.update(last_seen_at=now)
    rule.alerts.filter(last_seen_at__lt=now - REARM_AFTER_BY_KIND.get(rule.kind, REARM_AFTER)).delete()

    new = {key: finding for key, finding in findings.items() if key not in reported}
    announced, undecided = episodes.find_covered(rule, new)
    Alert.objects.bulk_create(Alert(rule=rule, key=key, last_seen_at=now) for key in new if key not in undecided)
    return [finding for key, finding in new.items() if key not in announced and key not in undecided]


def _summarize(rule: AlertRule, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the findings in order, with one summary in place of those whose topic has too many."""
    by_topic = defaultdict(list)
    for finding in findings:
        by_topic[finding.topic].append(finding)
    for finding in findings:
        alike = by_topic[finding.topic]
        if len(alike) <= MAX_SEPARATE:
            yield finding
        elif finding is alike[0]:
            lines = [*(each.summary for each in alike[:MAX_SEPARATE]), "…"]
            if counts := sum((Counter(each.counts) for each in alike), Counter[str]()):
                lines.insert(0, f"Letters: {episodes.format_counts(counts)}.")
            yield Finding(
                key="",
                summary=f"{finding.topic or rule.get_kind_display()}: {len(alike):,} alerts",
                detail="\n".join(lines),
                path=add_source(reverse("deadletters:overview"), rule),
                is_success=all(each.is_success for each in alike),
            )


def build_notification(rule: AlertRule, finding: Finding) -> Notification:
    """Return the masked text of a finding, with its sources and a link to its page."""
    detail = excerpt(mask_text(finding.detail), 1_000)
    footer = f"Rule: {rule.name}"
    if sources := [SHORT_NAMES.get(table, table) for table in ([rule.source] if rule.source else finding.sources)]:
        footer += f"\nSource: {excerpt(mask_text(', '.join(sources)), 200)}"
    summary = f"[{sources[0]}] {finding.summary}" if rule.source else finding.summary
    title = excerpt(" ".join(mask_text(summary).split()), 200)
    link = f"{conf().base_url.rstrip('/')}{finding.path}"
    return Notification(title=title, body=f"{detail}\n\n{footer}".strip(), link=link, is_success=finding.is_success)


def send_test(rule: AlertRule) -> None:
    """Send a test notification to a rule's channel now. Raises AlertNotSent."""
    finding = Finding(
        key="", summary="Test alert from Deadletters", path=add_source(reverse("deadletters:overview"), rule)
    )
    channels.send(rule.channel, build_notification(rule, finding))
