"""The values of `Alert.key` in which the condition *Schedule missed* keeps its state. `str(key)` is the stored text.

The stored text must never change. An open alert would be sent again, and its incident on a pager would never resolve.
"""

from dataclasses import astuple, dataclass
from typing import ClassVar, Self

from django.db.models import Q


@dataclass(frozen=True)
class ScheduleKey:
    """A key that is stored as its class's `PREFIX`, followed by its fields with colons between them."""

    PREFIX: ClassVar[str]

    @classmethod
    def match_all(cls) -> Q:
        return Q(key__startswith=cls.PREFIX)

    def __str__(self) -> str:
        return self.PREFIX + ":".join(map(str, astuple(self)))


@dataclass(frozen=True)
class SuspectedKey(ScheduleKey):
    """A beat entry has been missed since `Alert.last_seen_at`, but has not been reported yet."""

    PREFIX = "suspected:"
    entry_id: str


@dataclass(frozen=True)
class MissedKey(ScheduleKey):
    """A beat entry was reported at `Alert.last_seen_at`, together with the others that have this `notification_key`."""

    PREFIX = "missed:"
    entry_id: str
    notification_key: str

    @classmethod
    def parse(cls, key: str) -> Self:
        _prefix, entry_id, notification_key = key.split(":")
        return cls(entry_id, notification_key)


@dataclass(frozen=True)
class OutageKey(ScheduleKey):
    """An alert about beat or the workers was last open at `Alert.last_seen_at`. An empty field stands for any value.

    That alert explains the missed entries of its time, so they are not reported as well.
    """

    PREFIX = "outage:"
    source: str = ""
    message_type: str = ""


@dataclass(frozen=True)
class QueueOutageKey(ScheduleKey):
    """A reported Celery queue last had no worker at `Alert.last_seen_at`. `OutageKey.match_all` includes these keys."""

    PREFIX = "outage:::"  # An `OutageKey` with empty fields.
    queue: str
