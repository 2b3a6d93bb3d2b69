"""Receivers that connect the alerts to `migrate`, to the overview and to changes of failure groups."""

from typing import Any

from django.http import HttpRequest

from deadletters.audit.log import has_recorded
from deadletters.contrib.alerts.channels import DELIVERED
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.defaults import create_default_alert_rules
from deadletters.contrib.alerts.failures import list_failing_channels
from deadletters.contrib.alerts.models import Alert, AlertRule
from deadletters.models import FailureGroup
from queues.setup.migrating import is_migrated


def after_migrate(using: str, **arguments: Any) -> None:
    """Create the default alert rules. Receives `post_migrate`, which the `flush` command sends too."""
    # Only `migrate` passes a `plan` with the signal. `flush` passes just its options, such as `interactive`.
    is_flush = "interactive" in arguments and "plan" not in arguments
    # A flush is often followed by `loaddata`. Creating the alert rules now would write audit entries, whose IDs could
    # collide with those in the dump. The next periodic check of the alerts creates the rules instead.
    if not is_flush and is_migrated("deadletters_alerts", using):
        create_default_alert_rules()


def get_overview_context(section: str, request: HttpRequest, **_: Any) -> dict[str, Any]:
    """Return the failing channels for the section "status", and the progress of the alerts' step for "setup"."""
    if section == "status":
        return {"failing_channels": list_failing_channels()}
    channels = list(alerts_conf().alert_channels)
    has_alerted = has_recorded(DELIVERED)
    return {
        "has_optional_steps_left": not has_alerted,
        "alerts": {
            "has_alerted": has_alerted,
            "has_channel": bool(channels),
            "has_rule": AlertRule.objects.filter(is_enabled=True, channel__in=channels).exists(),
            "can_add_rule": request.user.has_perm("deadletters_alerts.add_alertrule"),
        },
    }


def copy_alerts(previous: FailureGroup, target: FailureGroup, **_: Any) -> None:
    """Copy the alert records of `previous` to `target`, so that letters that move to `target` do not alert again."""
    # Alerts are deduplicated by `key`, which contains the group's ID.
    alerts = list(Alert.objects.filter(key__contains=str(previous.pk)))
    for alert in alerts:
        alert.pk = None
        alert.key = alert.key.replace(str(previous.pk), str(target.pk))
    Alert.objects.bulk_create(alerts, ignore_conflicts=True)
