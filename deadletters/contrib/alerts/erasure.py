"""Erase a subject's data from notifications, rules and incidents."""

import json
from collections.abc import Sequence
from functools import partial
from typing import Any

from django.db.models import Func, JSONField, QuerySet, Value
from django.db.models.functions import Left

from deadletters.contrib.alerts.models import ALERT_MESSAGE_TYPE, AlertRule, Incident
from deadletters.erasure.copies import filter_by_group
from deadletters.erasure.steps import Step, Steps
from deadletters.models import DeadLetter, FailureGroup
from deadletters.models.letters import TYPE_PREFIX
from queues.models import OutboxMessage

ERASED_ALERT = {"title": "Check Deadletters", "body": "The text of this notification was erased.", "link": ""}


def list_steps(steps: Steps, **_: Any) -> list[Step]:
    """Receive `collect_erasure_steps`."""
    return [
        Step("queued_alerts", OutboxMessage.objects.all(), partial(_erase_queued, steps)),
        Step("failed_alerts", DeadLetter.objects.all(), partial(_purge_failed, steps)),
        Step("deadletters_alert_rules", AlertRule.objects.all(), partial(steps.erase_text, ["name"])),
        Step("deadletters_incidents", Incident.objects.all(), partial(steps.erase_text, ["error_title", "lane"])),
    ]


def erase_copies(steps: Steps, groups: Sequence[FailureGroup], **_: Any) -> None:
    """Receive `originals_erased`. A notification about a group quotes the group's sample letter."""
    if not groups:
        return
    queued = OutboxMessage.objects.filter(message_type=ALERT_MESSAGE_TYPE)
    steps.add_erased("queued_alerts", _erase_alerts(filter_by_group(queued, "event_data", groups)))
    # A notification that could not be sent is a dead letter itself, and must be deleted too.
    letters = DeadLetter.objects.alias(prefix=Left("message_type", TYPE_PREFIX))  # The indexed expression.
    failed = filter_by_group(letters.filter(prefix=ALERT_MESSAGE_TYPE), "envelope", groups)
    steps.add_erased("failed_alerts", len(steps.purge(failed)))


def _erase_queued(steps: Steps, messages: QuerySet[OutboxMessage]) -> int:
    alerts = messages.filter(message_type=ALERT_MESSAGE_TYPE)
    return _erase_alerts(alerts.filter(pk__in=[alert.pk for alert in steps.copies.find(alerts, "event_data")]))


def _purge_failed(steps: Steps, letters: QuerySet[DeadLetter]) -> int:
    alerts = steps.copies.find(letters.filter(message_type=ALERT_MESSAGE_TYPE), "envelope")
    return len(steps.purge(DeadLetter.objects.filter(pk__in=[alert.pk for alert in alerts])))


def _erase_alerts(alerts: QuerySet[OutboxMessage]) -> int:
    """Replace the text of queued notifications with `ERASED_ALERT`, and return their number.

    The notifications are still sent, because the problems that they report still exist. Only the title, body and link
    change. Other fields, such as the key that identifies the alert to a pager, are kept.
    """
    # `event_data || ERASED_ALERT` merges the two jsonb objects.
    event_data = Func("event_data", Value(ERASED_ALERT, JSONField()), template="%(expressions)s", arg_joiner=" || ")
    return alerts.update(event_data=event_data, envelope_raw=None, envelope_bytes=len(json.dumps(ERASED_ALERT)))
