"""Lifetime counters of the messages that have entered and left each source (inbox, outbox, perspectives).

Writers do not update a shared counter row, for which they would contend. They insert *deltas*, rows that hold an
increment. `roll_up` periodically moves the deltas into the totals, and `get_counters` adds up both.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from django.db import connection

from queues.core.sources import SOURCES
from queues.db import fetch_value

ROLL_UP_BATCH_SIZE = 20_000
"""Deltas rolled up per transaction."""


@dataclass(frozen=True, kw_only=True)
class Counters:
    """How many messages have entered and left a source.

    Attributes:
        sent: New messages.
        returned: Dead letters that a recovery queued again.
        succeeded: Messages that were processed.
        dead_lettered: Messages that were dead-lettered.
        removed: Messages deleted in any other way, such as a manual DELETE.
    """

    sent: int = 0
    returned: int = 0
    succeeded: int = 0
    dead_lettered: int = 0
    removed: int = 0

    @property
    def depth(self) -> int:
        """The number of messages in the source now."""
        return self.sent + self.returned - self.succeeded - self.dead_lettered - self.removed


def get_counters() -> Mapping[str, Counters]:
    """Return the exact counters of each source, including deltas that have not been rolled up."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT * FROM queues_source_counters()")
        _source_column, *counter_columns = cursor.description
        names = [column.name for column in counter_columns]
        counters = {source: Counters(**dict(zip(names, values, strict=True))) for source, *values in cursor.fetchall()}
    return {source: counters.get(source, Counters()) for source in SOURCES}


def roll_up(limit: int = 1_000_000) -> int:
    """Add the pending increments (deltas) to the counter totals, in batches. Return the number of deltas processed.

    Stops once `limit` is reached or a batch is not full.
    """
    total = 0
    while total < limit:
        count = fetch_value("SELECT queues_roll_up_counters(%s)", [ROLL_UP_BATCH_SIZE])
        total += count
        # Do not wait for an empty batch. During a backup, PostgreSQL cannot vacuum the deleted deltas, so the batches
        # become slow. New deltas then arrive during each batch, and no batch would ever be empty.
        if count < ROLL_UP_BATCH_SIZE:
            break
    return total
