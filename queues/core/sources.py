"""The names of sources and queues, and the special values that their rows can have."""

from datetime import UTC, datetime
from typing import NamedTuple
from uuid import UUID

# A source is identified by the name of its table.
INBOX, OUTBOX, PERSPECTIVES = "wh_inbox", "wh_outbox", "wh_perspective_events"
BROKER = "broker"
"""The source of dead letters that were rejected on receipt from a broker, before they reached the inbox."""
SOURCES = (INBOX, OUTBOX, PERSPECTIVES)

STOPPED_UNTIL = datetime(9000, 1, 1, tzinfo=UTC)
"""The due time of a message that an operator has stopped. It is so far in the future that no drainer claims it."""
CATCHING_UP = 8
"""A bit in the `status` column of a queued event, which the projection sees as `meta.is_replay`.

It marks an old event that was queued so that a new or rebuilt perspective can catch up. A dead letter keeps the bit.
"""

ALL_STREAMS = UUID("ffffffff-ffff-ffff-ffff-ffffffffffff")
"""The `stream_id` under which all events of a perspective with `independent_streams=False` are queued.

Sharing one stream makes the events run one at a time, and lets one dead letter block all of them.
"""
SHORT_NAMES = {INBOX: "inbox", OUTBOX: "outbox", PERSPECTIVES: "perspectives"}
"""The names of the sources in settings and on the command line."""


class Queue(NamedTuple):
    """The inbox, the outbox or the events of one perspective. Stream order is guaranteed within a queue."""

    source: str
    perspective: str | None = None

    @property
    def name(self) -> str:
        """The queue's name in the table `wh_streams`, such as "wh_inbox" or "wh_perspective_events:totals"."""
        return self.source if self.perspective is None else f"{self.source}:{self.perspective}"

    @property
    def is_known(self) -> bool:
        """True if this is the inbox, the outbox or the queue of a named perspective.

        It is False for a `Queue` built from a dead letter that came from elsewhere, such as a broker or a connector.
        """
        # A queue of PERSPECTIVES must name a perspective, and the other queues must not.
        return self.source in SOURCES and (self.source == PERSPECTIVES) == bool(self.perspective)

    @classmethod
    def named(cls, name: str) -> Queue:
        """Parse a queue name. This is the inverse of `name`."""
        source, colon, perspective = name.partition(":")
        return cls(source=source, perspective=perspective if colon else None)
