"""Services for programs that report their own failed messages and receipts. Both need the report permission."""

from dataclasses import replace
from typing import Any
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist
from django.db import transaction
from django.db.models import Q
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.connectors.base import ImportedMessage
from deadletters.connectors.receipts import confirm_recovery
from deadletters.connectors.registry import get_connectors
from deadletters.connectors.storage import ImportOutcome, StoredMessage, store_messages
from deadletters.connectors.webhook import WebhookConnector
from deadletters.core import permissions
from deadletters.core.exceptions import field_error
from deadletters.models import DeadLetter, RecoveryStatus
from queues.core.tokens import RecoveryToken
from queues.models import Source


@transaction.atomic
def report_letter(*, user: Any, source: str, message: ImportedMessage) -> StoredMessage:
    """Create or reopen a letter of a webhook connector. A duplicate changes nothing and is not audited.

    Raises:
        ObjectDoesNotExist: No webhook connector has that name.
        ValidationError: The message has no identity, without which a repeated report would create a second letter.
    """
    actor = log.authorize(user, permissions.REPORT)
    connector = get_connectors().get(source)
    if not isinstance(connector, WebhookConnector):
        raise ObjectDoesNotExist
    if not message.identity:
        raise field_error("id", _("is required"), code="required")
    (stored,) = store_messages(connector, [replace(message, destination=message.destination or source)])
    if stored.outcome is not ImportOutcome.DUPLICATE:
        log.record(actor=actor, action="report", dead_letter_id=stored.dead_letter_id, after={"source": source})
    return stored


@transaction.atomic
def report_receipt(*, user: Any, token: str) -> UUID | None:
    """Confirm a recovery, and return the letter's id. Return None if the message has failed again.

    Raises:
        ValidationError: The token is malformed.
        DeadLetter.DoesNotExist: The token does not belong to a letter that was sent to another system.
    """
    actor = log.authorize(user, permissions.REPORT)
    parsed = RecoveryToken.parse(token)
    if parsed is None:
        raise field_error("token", _("is not a recovery token"))
    # A token can be derived from a letter's id. Only our own workers may decide the outcome of other letters.
    letters = DeadLetter.objects.filter(Q(origin__isnull=False) | Q(source_table=Source.OUTBOX))
    letter = letters.locked().only("recovery_status").get(pk=parsed.dead_letter_id, recoveries_total__gt=0)
    if confirm_recovery(token) is None:
        return None
    if letter.recovery_status != RecoveryStatus.RECOVERED:
        log.record(actor=actor, action="receipt", dead_letter_id=letter.pk)
    return letter.pk
