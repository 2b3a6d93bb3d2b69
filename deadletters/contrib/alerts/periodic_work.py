"""The periodic jobs that check the alert rules."""

from collections.abc import Collection
from functools import partial

from deadletters.contrib.alerts.models import AlertKind
from deadletters.contrib.alerts.services import check_rules, get_check_interval
from deadletters.periodic_work import PeriodicJob
from queues.maintenance import periodic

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

    Raises:
        AlertRulesFailed: At least one rule could not be checked.
    """
    _notified, failed_count = check_rules(kinds=kinds)
    if failed_count:
        raise AlertRulesFailed(f"{failed_count} alert rule(s) could not be checked. See the worker's log.")
