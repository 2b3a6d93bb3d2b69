"""Services through which other programs report their failed messages and confirm recoveries.

Both services require the `REPORT` permission for the letter's source.
"""

from dataclasses import replace
from typing import Any
from uuid import UUID

from django.core.exceptions import ObjectDoesNotExist
from django.db import transaction
from django.utils.translation import gettext as _

from deadletters.audit import log
from deadletters.base import permissions
from deadletters.base.exceptions import field_error
from deadletters.common.tokens import parse_token
from deadletters.connectors.base import ImportedMessage
from deadletters.connectors.importing.matching import Arrival
from deadletters.connectors.importing.rows import RowBuilder
from deadletters.connectors.importing.storage import ImportOutcome, StoredMessage, store_messages
from deadletters.connectors.receipts import confirm_recovery, find_tokens, is_intended_consumer
from deadletters.connectors.registry import get_connectors
from deadletters.connectors.webhook import WebhookConnector
from deadletters.models import DeadLetter, Occurrence
from queues.db import fetch_all, uuid_array


class WrongConsumerGroup(Exception):
    """A receipt does not name the consumer group for which its message was sent."""


@transaction.atomic
def report_letter(*, user: Any, source: str, message: ImportedMessage) -> StoredMessage:
    """Store a failure that a program has reported to a webhook connector, by creating or reopening its letter.

    A duplicate report changes nothing and is not audited. The failures of one message are told apart by `failed_at`,
    or without it by their errors and bodies.

    Raises:
        ObjectDoesNotExist: No webhook connector has that name.
        ValidationError: The message has no identity, without which a repeated report would create a second letter.
    """
    actor = log.authorize(user, permissions.REPORT, sources=[source])
    connector = get_connectors().get(source)
    if not isinstance(connector, WebhookConnector):
        raise ObjectDoesNotExist
    if not message.identity:
        raise field_error("id", _("is required"), code="required")
    message = replace(message, destination=message.destination or source)
    if message.failed_at is None and not _is_stored_without_failure_id(connector, message):
        message = replace(message, failure_id=message.failure_alias)
    (stored,) = store_messages(connector, [message])
    if stored.outcome is not ImportOutcome.DUPLICATE:
        log.record(actor=actor, action="report", dead_letter_id=stored.dead_letter_id, after={"source": source})
    return stored


def _is_stored_without_failure_id(connector: WebhookConnector, message: ImportedMessage) -> bool:
    """Return True if a report without `failed_at` repeats a failure that was stored with an empty `failure_id`.

    Files store such failures, as did the API up to version 0.8.0. Their keys omit the error, so compare its text.
    """
    arrival = Arrival.build(message, connector.kind)
    rows = fetch_all("SELECT deadletters_find_imported(%s::uuid[]) AS id", [uuid_array(arrival.ids)])
    if not rows:
        return False
    letters = DeadLetter.objects.filter(pk__in=[row.id for row in rows], source_table=connector.name)
    if not message.token:  # A recovered message may have been edited, so its body can differ from the original.
        letters = letters.filter(origin__digest=arrival.digest)
    error_text = RowBuilder(connector).prepare_failure(message)[0].text if message.failure else None
    occurrences = Occurrence.objects.filter(dead_letter__in=letters, import_key=arrival.import_key)
    return error_text in occurrences.values_list("error_text", flat=True)


@transaction.atomic
def report_receipt(*, user: Any, token: str, consumer_group: str = "") -> UUID | None:
    """Confirm that the recovery with this token has succeeded, and return the letter's id.

    Returns None if the letter stays unrecovered, because it has since been edited or reopened, or has failed again.

    Raises:
        ValidationError: The token is malformed.
        DeadLetter.DoesNotExist: The token was never issued, or belongs to a source whose workers send the receipts.
        WrongConsumerGroup: The message was sent for another consumer group.
    """
    # A user's permission can be limited to some sources. That limit is checked below, once the source is known.
    log.authorize_ignoring_limits(user, permissions.REPORT)
    secret = parse_token(token)
    if secret is None:
        raise field_error("token", _("is not a recovery token"))
    issued = find_tokens([token]).get(secret)
    connector = get_connectors().get(issued.source) if issued else None
    # Workers send their own receipts, whether they report over HTTP (`is_remote`) or use the database.
    if issued is None or issued.is_remote or (connector and connector.kind.is_worker):
        raise DeadLetter.DoesNotExist
    actor = log.authorize(user, permissions.REPORT, sources=[issued.source])
    if not is_intended_consumer(issued, consumer_group):
        raise WrongConsumerGroup
    letter = DeadLetter.objects.locked().only("pk").get(pk=issued.dead_letter_id)
    # A repeated receipt is not audited.
    if letter.tokens.filter(pk=issued.id, confirmed_at=None).exists():
        log.record(actor=actor, action="receipt", dead_letter_id=letter.pk)
    return confirm_recovery(token, consumer_group=consumer_group)
