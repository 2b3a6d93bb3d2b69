"""A transport that delivers outbox messages to the inbox of the same database."""

import json
from collections.abc import Mapping
from typing import ClassVar

from queues.conf import conf
from queues.core.exceptions import IdConflict, Unpublishable
from queues.store import messages
from queues.transports.base import OutgoingMessage
from queues.workers import wakeups


class InboxTransport:
    """Inserts the message into the inbox, in the transaction that deletes it from the outbox."""

    atomic: ClassVar[bool] = True

    def publish(self, message: OutgoingMessage) -> None:
        """Insert the message into the inbox, and wake a drainer on commit. A duplicate ID is ignored."""
        headers = {"ce-id": str(message.message_id), "ce-type": message.message_type, "ce-source": conf().service}
        custom_headers = message.metadata.get("headers")
        if isinstance(custom_headers, Mapping):
            headers.update(custom_headers)
        row = messages.MessageRow(
            message_id=message.message_id,
            deduplicate=True,
            message_type=message.message_type,
            event_data=message.event_data,
            metadata=json.dumps({**message.metadata, "headers": headers}),
            envelope_raw=message.envelope_raw,
            envelope_bytes=message.envelope_bytes,
            stream_id=message.stream_id,
            scope=message.scope,
            is_event=message.is_event,
            flags=message.flags,
        )
        try:
            inserted_ids = messages.insert([row])
        except IdConflict as error:
            raise Unpublishable(f"The inbox has refused the message: {error}") from error
        if inserted_ids:
            wakeups.wake_for_types([row.message_type])
