"""Create the default alert rules, once the setting ALERT_CHANNELS has a channel named `default` or `pager`."""

from django.db import transaction
from django.db.models.fields.json import KT

from deadletters.audit import log
from deadletters.contrib.alerts.channels import ACTOR, is_pager
from deadletters.contrib.alerts.conf import alerts_conf
from deadletters.contrib.alerts.models import AlertKind, AlertRule, IncidentScope
from queues.db import fetch_value

DEFAULT_CHANNEL = "default"
PAGER_CHANNEL = "pager"
DEFAULT_ALERTS = (AlertKind.INCIDENT, AlertKind.RUN_STOPPED, AlertKind.CONNECTOR_SILENT)
LATER_ALERTS = (AlertKind.SUMMARY, AlertKind.SCHEDULE_MISSED, AlertKind.NO_WORKER)
"""The kinds that an installation with rules of its own gets too, because they may be newer than those rules."""
NEVER_PAGED = (AlertKind.SUMMARY, AlertKind.NO_WORKER)


def create_default_alert_rules() -> None:
    """Create the default alert rules for the channels `default` and `pager`, if those channels are configured.

    - `pager` gets a rule for emergencies, if it has never had a rule.
    - `default` gets a rule for each kind in `DEFAULT_ALERTS`, if no rule has ever existed. Rules for `pager` are
      ignored here, so that the two channels can be configured in either order.
    - `default` gets a rule for each kind in `LATER_ALERTS`, if it has never had that kind.
    - If `default` is a pager, it gets no rule for the kinds in `NEVER_PAGED`.

    Deleted rules count as having existed, so a rule that an operator has deleted is not created again.
    """
    channels = alerts_conf().alert_channels
    if DEFAULT_CHANNEL not in channels and PAGER_CHANNEL not in channels:
        return
    with transaction.atomic():
        if not fetch_value("SELECT pg_try_advisory_xact_lock(hashtext('deadletters.default_alert_rules'))"):
            return  # Another process is creating the rules.
        used = _list_used_rules()
        used_channels = {channel for channel, _kind in used}
        if DEFAULT_CHANNEL in channels:
            kinds = list(DEFAULT_ALERTS) if used_channels <= {PAGER_CHANNEL} else []
            kinds += [kind for kind in LATER_ALERTS if (DEFAULT_CHANNEL, kind) not in used]
            for kind in kinds:
                if not (kind in NEVER_PAGED and is_pager(DEFAULT_CHANNEL)):
                    _create_rule(name=str(kind.label), kind=kind, channel=DEFAULT_CHANNEL)
        if PAGER_CHANNEL in channels and PAGER_CHANNEL not in used_channels:
            _create_rule(name="Emergency", scope=IncidentScope.EMERGENCIES, channel=PAGER_CHANNEL)


def _list_used_rules() -> set[tuple[str, str | None]]:
    """Return the channel and the kind of every rule that has ever existed.

    The audit log remembers the deleted and edited rules. The kind is None if an edit has changed only the channel.
    """
    used = set(AlertRule.objects.values_list("channel", "kind"))
    entries = log.select_entries("alert_rule_added", "alert_rule_changed", "alert_rule_deleted")
    values = entries.values_list(
        *map(KT, ("before__channel", "before__kind", "after__channel", "after__kind"))
    ).distinct()
    for old_channel, old_kind, new_channel, new_kind in values:
        used |= {(old_channel, old_kind), (new_channel, new_kind)}
    return {(channel, kind) for channel, kind in used if channel}


def _create_rule(**fields: str) -> None:
    rule = AlertRule.objects.create(**fields)
    audited_fields = {"id": rule.pk, "name": rule.name, "kind": rule.kind, "channel": rule.channel}
    log.record(actor=ACTOR, action="alert_rule_added", after=audited_fields)
