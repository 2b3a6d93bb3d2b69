"""Names of the sources, which are the tables that hold waiting messages, and of the queues within them."""

from datetime import UTC, datetime
from typing import NamedTuple
from uuid import UUID

INBOX, OUTBOX, PERSPECTIVES = "wh_inbox", "wh_outbox", "wh_perspective_events"
BROKER = "broker"
"""The source of dead letters that were rejected on receipt from a broker, before they reached the inbox."""
SOURCES = (INBOX, OUTBOX, PERSPECTIVES)

STOPPED_UNTIL = datetime(9000, 1, 1, tzinfo=UTC)
"""The due time of a message that an operator has stopped."""
CATCHING_UP = 8
"""The flag, in the `status` of a queued event, which says that a catch-up has queued it. Its letter keeps the flag."""

ALL_STREAMS = UUID("ffffffff-ffff-ffff-ffff-ffffffffffff")
"""The `stream_id` under which a sequential perspective queues, blocks and dead-letters the events of every stream."""
SHORT_NAMES = {INBOX: "inbox", OUTBOX: "outbox", PERSPECTIVES: "perspectives"}
"""The names of the sources in settings and on the command line."""


class Queue(NamedTuple):
    """The inbox, the outbox or the events of one perspective. Stream order is guaranteed within a queue."""

    source: str
    perspective: str | None = None

    @property
    def name(self) -> str:
        """The queue's name in `wh_streams`."""
        return self.source if self.perspective is None else f"{self.source}:{self.perspective}"

    @property
    def is_known(self) -> bool:
        """True if drainers can claim from this queue. A dead letter can come from another source."""
        return self.source in SOURCES and (self.source == PERSPECTIVES) == bool(self.perspective)

    @classmethod
    def named(cls, name: str) -> "Queue":
        """Parse a queue name. This is the inverse of `name`."""
        source, colon, perspective = name.partition(":")
        return cls(source=source, perspective=perspective if colon else None)
