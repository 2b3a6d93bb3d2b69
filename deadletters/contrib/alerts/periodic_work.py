"""The periodic jobs that check the alert rules."""

from collections.abc import Collection
from functools import partial

from django.core.exceptions import ImproperlyConfigured

from deadletters.contrib.alerts import channels
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.findings import build_path
from deadletters.contrib.alerts.models import ALERT_PREFIX, AlertKind
from deadletters.contrib.alerts.services import check_rules, get_check_interval
from deadletters.live_queues.queries import pauses
from deadletters.periodic_work import PeriodicJob
from queues.conf import conf
from queues.core.sources import OUTBOX
from queues.maintenance import periodic
from queues.models import ServiceInstance
from queues.store.controls import database_now

URGENT_ALERTS = tuple(kind for kind in AlertKind.values if kind != AlertKind.SUMMARY)
"""The daily summary has a job of its own, so that its counting never delays a page."""


class AlertRulesFailed(Exception):
    """Some alert rules could not be checked. The remaining rules were checked as usual."""


def list_jobs() -> list[periodic.PeriodicJob]:
    return [
        PeriodicJob(name="check alerts", function=check_alerts, seconds=get_check_interval(), is_urgent=True),
        PeriodicJob(name="send summaries", function=partial(check_alerts, [AlertKind.SUMMARY]), seconds=300),
    ]


def check_alerts(kinds: Collection[str] = URGENT_ALERTS) -> None:
    """Check the alert rules of these kinds, and queue their notifications in the outbox.

    If no worker would take the notifications from there, send them directly. Only then does the urgent job wait for
    another service, for at most `channels.TIMEOUT_SECONDS` for each notification.

    Raises:
        AlertRulesFailed: At least one rule could not be checked.
        ImproperlyConfigured: The rules were checked, but their notifications have no links. The dashboard shows this.
    """
    send = _send_unless_paused if _has_no_outbox_consumer() else channels.enqueue
    _notified, failed_count = check_rules(send, kinds=kinds)
    if failed_count:
        raise AlertRulesFailed(f"{failed_count} alert rule(s) could not be checked. See the worker's log.")
    if alerts_conf().alert_channels and not build_path("overview"):
        raise ImproperlyConfigured(
            "Alerts are sent without links. Give the workers the web server's ROOT_URLCONF, which includes "
            "deadletters.urls."
        )


def _has_no_outbox_consumer() -> bool:
    """Return True if live Celery workers exist, and none of them consumes the outbox's Celery queue.

    Without any Celery worker, cron or `queues dev` runs the periodic jobs, and drains the outbox too.
    """
    workers = ServiceInstance.objects.working().filter(metadata__has_key="celery_queues")
    outbox_workers = workers.filter(metadata__contains={"celery_queues": [conf().get_celery_queue("outbox")]})
    return not outbox_workers.exists() and workers.exists()


def _send_unless_paused(channel: str, notification: channels.Notification) -> None:
    """Send a notification now. If an operator has paused the channel's destination, queue the notification instead."""
    if pauses.get_for_lanes(OUTBOX, {ALERT_PREFIX + channel}, database_now()):
        channels.enqueue(channel, notification)
    else:
        channels.send(channel, notification)
