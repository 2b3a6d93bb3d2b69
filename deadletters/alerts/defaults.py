"""The rules that an installation gets once it has a channel named `default`."""

from django.db import transaction

from deadletters.alerts.channels import ACTOR
from deadletters.audit import log
from deadletters.conf import conf
from deadletters.models import AlertKind, AlertRule
from queues.db import fetch_value

DEFAULT_CHANNEL = "default"
DEFAULT_ALERTS = (AlertKind.INCIDENT, AlertKind.RUN_STOPPED, AlertKind.CONNECTOR_SILENT)


def create_default_alert_rules() -> None:
    """Create rules for the default channel, unless there has ever been a rule. The audit log remembers deleted ones."""
    if DEFAULT_CHANNEL not in conf().alert_channels:
        return
    with transaction.atomic():
        if not fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.default_alert_rules'))"):
            return
        if AlertRule.objects.exists() or log.has_recorded("alert_rule_added", "alert_rule_deleted"):
            return
        for kind in DEFAULT_ALERTS:
            rule = AlertRule.objects.create(name=str(kind.label), kind=kind, channel=DEFAULT_CHANNEL)
            values = {"id": rule.pk, "name": rule.name, "kind": rule.kind, "channel": rule.channel}
            log.record(actor=ACTOR, action="alert_rule_added", after=values)
