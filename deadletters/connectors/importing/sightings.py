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


class Tally(NamedTuple):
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
        tallies: Those of the messages that the broker may have delivered again.
    """

    unpaired: tuple[Sighting, ...] = ()
    paired: tuple[UUID, ...] = ()
    tallies: tuple[Tally, ...] = ()

    @classmethod
    def load(cls, text: str | None, first_side: Side | None) -> Self:
        """Parse a letter's sightings. If none are stored, it has only that of the side that created it."""
        if text is None:
            return cls().add(first_side, None, 1) if first_side else cls()
        stored = json.loads(text)
        unpaired = [Sighting(Side(side), token_hash, number) for side, token_hash, number in stored["unpaired"] if side]
        return cls(tuple(unpaired), tuple(map(UUID, stored["paired"])), read_tallies(stored))

    def add(self, side: Side, token: object, occurrence_number: int) -> Self:
        sighting = Sighting(side, _hash(token), occurrence_number)
        return self._replace(unpaired=(*self.unpaired, sighting)[-MAX_REMEMBERED:])

    def find_counterpart(self, side: Side, token: object) -> Sighting | None:
        """Return the other side's oldest unpaired sighting with the same token, or likewise without one."""
        return next((other for other in self.unpaired if other.side != side and other.token_hash == _hash(token)), None)

    def pair(self, counterpart: Sighting, import_key: UUID) -> Self:
        unpaired = tuple(other for other in self.unpaired if other != counterpart)
        return self._replace(unpaired=unpaired, paired=(*self.paired, import_key)[-MAX_REMEMBERED:])

    def add_tally(self, new: Tally) -> Self:
        old = next((each for each in self.tallies if each.key == new.key), Tally(new.key))
        total = Tally(new.key, old.failures + new.failures, old.deliveries + new.deliveries)
        others = (each for each in self.tallies if each.key != new.key)
        return self._replace(tallies=(*others, total)[-MAX_REMEMBERED:])


def read_tallies(stored: Mapping[str, Any]) -> tuple[Tally, ...]:
    """Return the tallies in a letter's `origin["sightings"]`."""
    return tuple(Tally(*values) for values in stored.get("tallies", ()))


def get_message_key(token: object, headers: Mapping[str, Any]) -> str:
    """Return what tells a message from the others of its task. It is also the `delivery` of a warning about it."""
    return f"message-{_hash([token or None, headers.get('retries') or 0])}"


def _hash(token: object) -> str | None:
    return sha256(ascii(token).encode()).hexdigest()[:16] if token else None
