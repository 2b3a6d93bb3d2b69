"""The interface of a transport, which publishes outbox messages to a destination such as a broker."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, ClassVar, Protocol
from uuid import UUID


@dataclass(frozen=True, kw_only=True)
class OutgoingMessage:
    """An outbox row that is ready to be published. Most attributes are columns of `wh_outbox`.

    Attributes:
        event_data: The payload as JSON text, normalised by PostgreSQL.
        envelope_raw: The original payload bytes, if stored. They take precedence over `event_data`.
        envelope_bytes: The size of the payload in bytes.
        metadata: `{"headers": {...}, "stream": "name", "unset": "paths"}`. Each key is optional.
        waited: How long the message has waited for its destination. The time counts from the message's creation, or
            from the opening of the destination's circuit breaker, whichever is later.
        recovery_token: Set if the message is the recovery of a dead letter. The consumer uses the token to confirm that
            it has processed the message.
        preloaded: Data about that dead letter, loaded in advance. Only the transport that sends recoveries needs it.
    """

    message_id: UUID
    message_type: str
    destination: str | None
    event_data: str
    envelope_raw: bytes | None
    envelope_bytes: int
    metadata: Mapping[str, Any]
    stream_id: UUID | None
    scope: str | None
    is_event: bool
    flags: int | None
    sent_at: datetime
    waited: timedelta
    recovery_token: str | None = field(default=None, repr=False)
    preloaded: Any = field(default=None, repr=False)


class Transport(Protocol):
    """Publishes messages to the destinations that the ROUTES setting assigns to it. Must be thread-safe."""

    atomic: ClassVar[bool]
    """True if `publish` writes to this database and must run in the transaction that deletes the outbox row."""

    def publish(self, message: OutgoingMessage) -> None:
        """Send the message at most once, and return only after the destination has confirmed it.

        Every exception except `NotReady` counts as a failed attempt.

        Raises:
            NotReady: The destination is unavailable and certainly does not have the message.
            PublishUnconfirmed: The message was sent, but no confirmation arrived.
            Unpublishable: The message exceeds a limit of the destination. It is dead-lettered at once.
        """
