"""Pair the worker's report and the broker's report of the same failed Celery task, so that it counts once.

When a worker rejects a task into a dead-letter queue, the failure has two sightings: the Celery connector sees it in
the worker, and a broker's connector finds it in the queue. Either sighting can come first, and either can be the only
one. A letter therefore remembers, in `origin["sightings"]`, the sightings that the other side has not reported yet.

The same JSON holds the `DeliveryCount` of each message. `evidence.py` uses these counts to decide whether a delivery
that nobody reported may have done the work.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from hashlib import sha256
from typing import Any, NamedTuple, Self
from uuid import UUID

MAX_REMEMBERED = 20
"""The maximum length of each tuple in `Sightings`. The oldest items are dropped."""


class Side(StrEnum):
    """Who has reported a Celery task's failure: its worker, or the broker whose dead-letter queue has the task."""

    WORKER = "worker"
    BROKER = "broker"


class Sighting(NamedTuple):
    """One report of a failure, by the worker or by the broker.

    Attributes:
        side: Who reported the failure.
        token_hash: The hash of the message's recovery token, or None if it had no token.
        occurrence_number: Which of the letter's failures this is, counting from 1.
    """

    side: Side
    token_hash: str | None
    occurrence_number: int


class DeliveryCount(NamedTuple):
    """How often one message was delivered, and how many of those deliveries are known to have failed.

    Each retry and each recovery of a task is a separate message, with its own count.

    Attributes:
        key: Identifies the message. See `get_message_key`.
        failures: The deliveries that a worker has reported as failed, while leaving the message in the queue.
        deliveries: All deliveries according to SQS, or 0 until the message is found in a dead-letter queue.
    """

    key: str
    failures: int = 0
    deliveries: int = 0


class Sightings(NamedTuple):
    """The contents of `origin["sightings"]`: which failures of a task the worker and the broker have reported.

    Attributes:
        unpaired: The failures that only the worker or only the broker has reported so far.
        paired: The unique key (`Arrival.import_key`) of each report that completed a pair. Such a report is not stored
            as a failure of its own, so its key is kept here to recognise a repeated import.
        delivery_counts: A count for each message that the broker may have delivered more than once. Its JSON key is
            "tallies".
    """

    unpaired: tuple[Sighting, ...] = ()
    paired: tuple[UUID, ...] = ()
    delivery_counts: tuple[DeliveryCount, ...] = ()

    @classmethod
    def load(cls, text: str | None, first_side: Side | None) -> Self:
        """Parse the JSON text of a letter's `origin["sightings"]`.

        `first_side` is the side whose report created the letter. Nothing is stored for the usual case of just that one
        report, without a token. So if `text` is None, the result has that one sighting.
        """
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
        """Return the oldest unpaired report that is not from `side` and has the same recovery token, or None.

        Two reports without a token also match.
        """
        for sighting in self.unpaired:
            if sighting.side != side and sighting.token_hash == _hash(token):
                return sighting
        return None

    def pair(self, counterpart: Sighting, import_key: UUID) -> Self:
        """Return a copy in which `counterpart` is paired with the report that has `import_key`."""
        unpaired = tuple(sighting for sighting in self.unpaired if sighting != counterpart)
        return self._replace(unpaired=unpaired, paired=(*self.paired, import_key)[-MAX_REMEMBERED:])

    def add_delivery_count(self, new: DeliveryCount) -> Self:
        """Return a copy in which the numbers of `new` are added to the count with the same key."""
        old = next((count for count in self.delivery_counts if count.key == new.key), DeliveryCount(new.key))
        total = DeliveryCount(new.key, old.failures + new.failures, old.deliveries + new.deliveries)
        others = (count for count in self.delivery_counts if count.key != new.key)
        return self._replace(delivery_counts=(*others, total)[-MAX_REMEMBERED:])


def read_delivery_counts(stored: Mapping[str, Any]) -> tuple[DeliveryCount, ...]:
    """Return the delivery counts in `stored`, which is a letter's `origin["sightings"]`."""
    return tuple(DeliveryCount(*values) for values in stored.get("tallies", ()))


def get_message_key(token: object, headers: Mapping[str, Any]) -> str:
    """Return a key for one message of a task. Each retry and each recovery of the task gets a different key.

    The key links a `DeliveryCount` to the stored warning about that message.
    """
    return f"message-{_hash([token or None, headers.get('retries') or 0])}"


def _hash(token: object) -> str | None:
    return sha256(ascii(token).encode()).hexdigest()[:16] if token else None
