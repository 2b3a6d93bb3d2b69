"""Erase a subject's data from rules and incidents. For notifications, see `deadletters.erasure.notifications`."""

from functools import partial
from typing import Any

from deadletters.contrib.alerts.models import AlertRule, Incident
from deadletters.erasure.steps import Step, Steps


def list_steps(steps: Steps, **_: Any) -> list[Step]:
    """Receive `collect_erasure_steps`."""
    return [
        Step("deadletters_alert_rules", AlertRule.objects.all(), partial(steps.erase_text, ["name"])),
        Step("deadletters_incidents", Incident.objects.all(), partial(steps.erase_text, ["error_title", "lane"])),
    ]
