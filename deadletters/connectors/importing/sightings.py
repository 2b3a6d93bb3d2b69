"""Pair the two reports of a Celery task that a worker rejects into a dead-letter queue.

The Celery connector sees that failure in the worker, and a broker's connector sees it in the queue. Either can come
first, and either can be the only one. A letter therefore remembers the sightings that the other side has not reported
yet, in `origin["sightings"]`.
"""

import json
from enum import StrEnum
from hashlib import sha256
from typing import NamedTuple, Self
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


class Sightings(NamedTuple):
    """The failures of one task letter.

    Attributes:
        unpaired: The failures that only one side has reported.
        paired: The import keys of reports that completed a pair. They have no occurrence of their own.
    """

    unpaired: tuple[Sighting, ...] = ()
    paired: tuple[UUID, ...] = ()

    @classmethod
    def load(cls, text: str | None, first_side: Side | None) -> Self:
        """Parse a letter's sightings. If none are stored, it has only that of the side that created it."""
        if text is None:
            return cls().add(first_side, None, 1) if first_side else cls()
        stored = json.loads(text)
        unpaired = [Sighting(Side(side), token_hash, number) for side, token_hash, number in stored["unpaired"] if side]
        return cls(tuple(unpaired), tuple(map(UUID, stored["paired"])))

    def add(self, side: Side, token: object, occurrence_number: int) -> Self:
        sighting = Sighting(side, _hash(token), occurrence_number)
        return self._replace(unpaired=(*self.unpaired, sighting)[-MAX_REMEMBERED:])

    def find_counterpart(self, side: Side, token: object) -> Sighting | None:
        """Return the other side's oldest unpaired sighting with the same token, or likewise without one."""
        return next((other for other in self.unpaired if other.side != side and other.token_hash == _hash(token)), None)

    def pair(self, counterpart: Sighting, import_key: UUID) -> Self:
        unpaired = tuple(other for other in self.unpaired if other != counterpart)
        return type(self)(unpaired, (*self.paired, import_key)[-MAX_REMEMBERED:])


def _hash(token: object) -> str | None:
    return sha256(ascii(token).encode()).hexdigest()[:16] if token else None
