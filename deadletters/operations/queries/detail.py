"""Queries for a queued message's detail page."""

from dataclasses import dataclass
from datetime import datetime
from uuid import UUID

from django.db.models import F, TextField
from django.db.models.functions import Cast

from deadletters.models import DeadLetter
from deadletters.operations.queries.messages import QueuedMessage, build_messages, with_state
from queues.core.sources import PERSPECTIVES
from queues.models import StoredEvent
from queues.store.controls import database_now


@dataclass(frozen=True, kw_only=True)
class MessageDetail:
    """A queued message with its body and last error.

    `failure_detail`, `event_data` and `metadata` are unmasked JSON text. `event_data` is None if a perspective
    message refers to an event that is missing from the event store.
    """

    message: QueuedMessage
    error: str | None
    failure_detail: str | None
    message_type: str
    event_data: str | None
    metadata: str
    body_bytes: int | None
    now: datetime


def get_message(source: str, message_id: UUID) -> MessageDetail:
    """Return a queued message, or raise ObjectDoesNotExist if it has left the queue."""
    now = database_now()
    rows = with_state(source, now).annotate(full_error=F("error"), failure_json=Cast("failure_detail", TextField()))
    row = rows.get(pk=message_id)
    (message,) = build_messages(source, [row], now)
    if source == PERSPECTIVES:
        body = StoredEvent.objects.defer("envelope_raw").filter(event_id=row.event_id).first()
        message_type = body.event_type if body else ""
    else:
        row.refresh_from_db(fields=["event_data", "metadata", "envelope_bytes"])
        body, message_type = row, row.message_type
    return MessageDetail(
        message=message,
        error=row.full_error,
        failure_detail=row.failure_json,
        message_type=message_type,
        event_data=body.event_data if body else None,
        metadata=body.metadata if body else "{}",
        body_bytes=body.envelope_bytes if body else None,
        now=now,
    )


def find_letter_id(source: str, message_id: UUID) -> UUID | None:
    """Return the id of the message's dead letter, or None if it has none."""
    letters = DeadLetter.objects.filter(source_table=source, source_id=message_id)
    return letters.values_list("dead_letter_id", flat=True).first()
