"""Create the default alert rules, once the setting ALERT_CHANNELS has a channel named `default` or `pager`."""

from django.db import transaction

from deadletters.alerts.channels import ACTOR
from deadletters.audit import log
from deadletters.conf import conf
from deadletters.models import AlertKind, AlertRule, IncidentScope
from queues.db import fetch_value

DEFAULT_CHANNEL = "default"
PAGER_CHANNEL = "pager"
DEFAULT_ALERTS = (AlertKind.INCIDENT, AlertKind.RUN_STOPPED, AlertKind.CONNECTOR_SILENT)


def create_default_alert_rules() -> None:
    """Create the default alert rules for the channels `default` and `pager`, if those channels are configured.

    - `pager` gets a rule for emergencies, if it has never had a rule.
    - `default` gets a rule for each kind in `DEFAULT_ALERTS`, if no rule has ever existed. Rules for `pager` are
      ignored here, so that the two channels can be configured in either order.

    Deleted rules count as having existed, so a rule that an operator has deleted is not created again.
    """
    channels = conf().alert_channels
    if DEFAULT_CHANNEL not in channels and PAGER_CHANNEL not in channels:
        return
    with transaction.atomic():
        if not fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.default_alert_rules'))"):
            return  # Another process is creating the rules.
        used_channels = _list_used_channels()
        if DEFAULT_CHANNEL in channels and used_channels <= {PAGER_CHANNEL}:
            for kind in DEFAULT_ALERTS:
                _create_rule(name=str(kind.label), kind=kind, channel=DEFAULT_CHANNEL)
        if PAGER_CHANNEL in channels and PAGER_CHANNEL not in used_channels:
            _create_rule(name="Emergency", scope=IncidentScope.EMERGENCIES, channel=PAGER_CHANNEL)


def _list_used_channels() -> set[str]:
    """Return the channels that have ever had a rule. The audit log remembers the deleted and edited rules."""
    channels = set(AlertRule.objects.values_list("channel", flat=True))
    entries = log.select_entries("alert_rule_added", "alert_rule_changed", "alert_rule_deleted")
    for old_and_new_channel in entries.values_list("text__before__channel", "text__after__channel").distinct():
        channels.update(channel for channel in old_and_new_channel if channel)
    return channels


def _create_rule(**fields: str) -> None:
    rule = AlertRule.objects.create(**fields)
    audited_fields = {"id": rule.pk, "name": rule.name, "kind": rule.kind, "channel": rule.channel}
    log.record(actor=ACTOR, action="alert_rule_added", after=audited_fields)
