"""Pair the two reports of a Celery task that a worker rejects into a dead-letter queue.

The Celery connector sees that failure in the worker, and a broker's connector sees it in the queue. Either can come
first, and either can be the only one. A letter therefore remembers the sightings that the other side has not reported
yet, in `origin["sightings"]`. It also counts the deliveries that each side knows, for `evidence`.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from hashlib import sha256
from typing import Any, NamedTuple, Self
from uuid import UUID

MAX_REMEMBERED = 20


class Side(StrEnum):
    """Where a failure was seen. A broker's message has a side only if it is a Celery task."""

    WORKER = "worker"
    BROKER = "broker"


class Sighting(NamedTuple):
    side: Side
    token_hash: str | None
    occurrence_number: int


class DeliveryCount(NamedTuple):
    """The deliveries of one message. Each retry and each recovery of a task is another message.

    Attributes:
        key: The result of `get_message_key`.
        failures: How many deliveries a worker has reported as failed, and left in the queue.
        deliveries: How many there were according to SQS, or 0 until the message is found in a dead-letter queue.
    """

    key: str
    failures: int = 0
    deliveries: int = 0


class Sightings(NamedTuple):
    """The failures of one task letter.

    Attributes:
        unpaired: The failures that only one side has reported.
        paired: The import keys of reports that completed a pair. They have no occurrence of their own.
        delivery_counts: Those of the messages that the broker may have delivered again.
    """

    unpaired: tuple[Sighting, ...] = ()
    paired: tuple[UUID, ...] = ()
    delivery_counts: tuple[DeliveryCount, ...] = ()

    @classmethod
    def load(cls, text: str | None, first_side: Side | None) -> Self:
        """Parse a letter's sightings. If none are stored, it has only that of the side that created it."""
        if text is None:
            return cls().add(first_side, None, 1) if first_side else cls()
        stored = json.loads(text)
        unpaired = [Sighting(Side(side), token_hash, number) for side, token_hash, number in stored["unpaired"] if side]
        return cls(tuple(unpaired), tuple(map(UUID, stored["paired"])), read_delivery_counts(stored))

    def as_json(self) -> dict[str, Any]:
        return {"unpaired": self.unpaired, "paired": self.paired, "tallies": self.delivery_counts}

    def add(self, side: Side, token: object, occurrence_number: int) -> Self:
        sighting = Sighting(side, _hash(token), occurrence_number)
        return self._replace(unpaired=(*self.unpaired, sighting)[-MAX_REMEMBERED:])

    def find_counterpart(self, side: Side, token: object) -> Sighting | None:
        """Return the other side's oldest unpaired sighting with the same token, or likewise without one."""
        for sighting in self.unpaired:
            if sighting.side != side and sighting.token_hash == _hash(token):
                return sighting
        return None

    def pair(self, counterpart: Sighting, import_key: UUID) -> Self:
        unpaired = tuple(sighting for sighting in self.unpaired if sighting != counterpart)
        return self._replace(unpaired=unpaired, paired=(*self.paired, import_key)[-MAX_REMEMBERED:])

    def add_delivery_count(self, new: DeliveryCount) -> Self:
        old = next((count for count in self.delivery_counts if count.key == new.key), DeliveryCount(new.key))
        total = DeliveryCount(new.key, old.failures + new.failures, old.deliveries + new.deliveries)
        others = (count for count in self.delivery_counts if count.key != new.key)
        return self._replace(delivery_counts=(*others, total)[-MAX_REMEMBERED:])


def read_delivery_counts(stored: Mapping[str, Any]) -> tuple[DeliveryCount, ...]:
    """Return the tallies in a letter's `origin["sightings"]`."""
    return tuple(DeliveryCount(*values) for values in stored.get("tallies", ()))


def get_message_key(token: object, headers: Mapping[str, Any]) -> str:
    """Return what tells a message from the others of its task. It is also the `delivery` of a warning about it."""
    return f"message-{_hash([token or None, headers.get('retries') or 0])}"


def _hash(token: object) -> str | None:
    return sha256(ascii(token).encode()).hexdigest()[:16] if token else None
