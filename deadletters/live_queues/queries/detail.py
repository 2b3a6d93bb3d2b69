"""Queries for a queued message's detail page."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import F

from deadletters.contents.payloads.letters import (
    PARAMETERS,
    hide_in_stream_names,
    mask_column,
    mask_detail,
    select_json,
    select_payload,
)
from deadletters.contents.payloads.masked import mask_payload
from deadletters.contents.payloads.secrets import load_message_secrets
from deadletters.live_queues.queries.messages import QueuedMessage, add_contents, build_messages, with_state
from deadletters.models import DeadLetter
from queues.core.sources import PERSPECTIVES
from queues.masking.documents import MaskedJSON
from queues.models import StoredEvent
from queues.store.controls import database_now


@dataclass(frozen=True, kw_only=True)
class MessageDetail:
    """A queued message with its payload, headers and last error.

    Attributes:
        error: The last error, with any secrets that it quotes from the message hidden. It can contain other secrets, so
            it must still be masked before it is shown.
        payload: None if the message belongs to a perspective, and its event is missing from the event store.
        now: The database time at which the message's state was determined.
    """

    message: QueuedMessage
    error: str | None
    failure_detail: MaskedJSON
    message_type: str
    payload: MaskedJSON | None
    metadata: MaskedJSON
    body_bytes: int | None
    now: datetime


def get_message(source: str, message_id: UUID) -> MessageDetail:
    """Return a queued message, or raise ObjectDoesNotExist if it has left the queue."""
    now = database_now()
    rows = with_state(source, now).annotate(full_error=F("error"), detail_start=select_json(F("failure_detail")))
    row = rows.get(pk=message_id)
    (message,) = add_contents(source, build_messages(source, [row], now))
    # A perspective's message only refers to an event. Its type, payload and headers are in the event store.
    if source == PERSPECTIVES:
        bodies, type_field = StoredEvent.objects.filter(event_id=row.event_id), "event_type"
    else:
        bodies, type_field = rows.model.objects.filter(pk=message_id), "message_type"
    # `PARAMETERS` selects the names of a task's positional arguments, which are needed to mask its payload.
    columns = (type_field, "envelope_bytes", select_payload(F("event_data")), select_json(F("metadata")), PARAMETERS)
    # The default values stand in for a row that is missing.
    body = bodies.values_list(*columns).first() or ("", None, None, "{}", "")
    message_type, size, payload, metadata, parameters = body
    context: dict[str, Any] = {
        "source": source,
        "message_type": message_type,
        "metadata": metadata,
        "parameters": parameters,
    }
    # The message's secrets are needed only to hide them in its error and in the name of its stream.
    needs_secrets = row.full_error or row.detail_start or row.stream_id
    secrets = load_message_secrets(source, [message_id] if needs_secrets else [])[message_id]
    return MessageDetail(
        message=message,
        error=secrets.hide(row.full_error),
        failure_detail=mask_detail(row.detail_start, secrets),
        message_type=message_type,
        payload=None if payload is None else mask_payload(payload, **context),
        metadata=hide_in_stream_names(mask_column(metadata), secrets.hide_in_name),
        body_bytes=size,
        now=now,
    )


def find_letter_id(source: str, message_id: UUID) -> UUID | None:
    """Return the id of the message's dead letter, or None if it has none."""
    letters = DeadLetter.objects.filter(source_table=source, source_id=message_id)
    return letters.values_list("dead_letter_id", flat=True).first()
