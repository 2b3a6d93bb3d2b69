"""Pair the two reports of a Celery task that a worker rejects into a dead-letter queue.

The Celery connector sees that failure in the worker, and a broker's connector sees it in the queue. Either can come
first, and either can be the only one. A letter therefore remembers the sightings that the other side has not reported
yet, in `origin["sightings"]`.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Any, NamedTuple, Self
from uuid import UUID

WORKER, BROKER = "worker", "broker"
MAX_REMEMBERED = 20


class Sightings(NamedTuple):
    """The failures of one task letter.

    Attributes:
        unpaired: [side, hash of the token, occurrence number] for each failure that only one side has reported.
        paired: The import keys of reports that completed a pair. They have no occurrence of their own.
    """

    unpaired: list[list[Any]]
    paired: list[str]

    @classmethod
    def load(cls, stored: Mapping[str, Any] | None, owner_side: str | None) -> Self:
        """Read a letter's sightings. If none are stored, it has only that of the side that created it."""
        return cls(**stored) if stored else cls([[owner_side, None, 1]], [])

    def add(self, side: str, token: object, number: int) -> Self:
        return self._replace(unpaired=[*self.unpaired, [side, _hash(token), number]][-MAX_REMEMBERED:])

    def pair(self, side: str, token: object, import_key: UUID) -> tuple[Self, int] | None:
        """Match a report with the other side's, and return the new sightings and the number of that occurrence."""
        for sighting in self.unpaired:
            other_side, token_hash, number = sighting
            if other_side not in (side, None) and token_hash == _hash(token):
                unpaired = [other for other in self.unpaired if other is not sighting]
                return type(self)(unpaired, [*self.paired, str(import_key)][-MAX_REMEMBERED:]), number
        return None


def _hash(token: object) -> str | None:
    return sha256(ascii(token).encode()).hexdigest()[:16] if token else None
