"""Erase a subject's data from the notifications of alerts that have not been delivered.

This is not part of the alerts app, because notifications are outbox messages, and remain if that app is removed.
"""

import json
from collections.abc import Sequence

from django.db.models import Func, JSONField, QuerySet, Value
from django.db.models.functions import Left

from deadletters.erasure.copies import Copies, filter_by_group
from deadletters.models import DeadLetter, FailureGroup
from deadletters.models.letters import ALERT_MESSAGE_TYPE, TYPE_PREFIX
from queues.models import OutboxMessage

ERASED_ALERT = {"title": "Check Deadletters", "body": "The text of this notification was erased.", "link": ""}


def erase_queued(copies: Copies, messages: QuerySet[OutboxMessage]) -> int:
    """Erase the text of the notifications among `messages` that mention the subject, and return their number."""
    alerts = messages.filter(message_type=ALERT_MESSAGE_TYPE)
    return _erase_text(alerts.filter(pk__in=[alert.pk for alert in copies.find(alerts, "event_data")]))


def erase_queued_about(groups: Sequence[FailureGroup]) -> int:
    """Erase the text of the queued notifications about the groups, and return their number."""
    alerts = OutboxMessage.objects.filter(message_type=ALERT_MESSAGE_TYPE)
    return _erase_text(filter_by_group(alerts, "event_data", groups))


def select_failed(copies: Copies, letters: QuerySet[DeadLetter]) -> QuerySet[DeadLetter]:
    """Return those of the `letters` that are notifications and mention the subject."""
    alerts = copies.find(letters.filter(message_type=ALERT_MESSAGE_TYPE), "envelope")
    return DeadLetter.objects.filter(pk__in=[alert.pk for alert in alerts])


def select_failed_about(groups: Sequence[FailureGroup]) -> QuerySet[DeadLetter]:
    """Return the letters that are notifications about the groups."""
    letters = DeadLetter.objects.alias(prefix=Left("message_type", TYPE_PREFIX))  # The indexed expression.
    return filter_by_group(letters.filter(prefix=ALERT_MESSAGE_TYPE), "envelope", groups)


def _erase_text(alerts: QuerySet[OutboxMessage]) -> int:
    """Replace the text of queued notifications with `ERASED_ALERT`, and return their number.

    The notifications are still sent, because the problems that they report still exist. Only the title, body and link
    change. Other fields, such as the key that identifies the alert to a pager, are kept.
    """
    # `event_data || ERASED_ALERT` merges the two jsonb objects.
    event_data = Func("event_data", Value(ERASED_ALERT, JSONField()), template="%(expressions)s", arg_joiner=" || ")
    return alerts.update(event_data=event_data, envelope_raw=None, envelope_bytes=len(json.dumps(ERASED_ALERT)))
