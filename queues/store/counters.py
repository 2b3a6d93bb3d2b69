"""How much has flowed through each source: totals and the deltas that wait to be folded into them."""

from collections.abc import Mapping
from dataclasses import dataclass

from django.db import connection

from queues.core.sources import SOURCES

ROLL_UP_BATCH_SIZE = 20_000
"""Deltas that one transaction folds."""


@dataclass(frozen=True, kw_only=True)
class Counters:
    """Messages of one source since its table was made, as numbers.

    `returned`: sent back from the dead letters. `removed`: gone without a verdict, as by a DELETE by hand.
    """

    sent: int = 0
    returned: int = 0
    succeeded: int = 0
    died: int = 0
    removed: int = 0

    @property
    def depth(self) -> int:
        """Messages that are in the source now."""
        return self.sent + self.returned - self.succeeded - self.died - self.removed

    @property
    def dead(self) -> int:
        """Messages that died and were not sent back; below 0 when letters came back that had not died here."""
        return self.died - self.returned


def get_counters() -> Mapping[str, Counters]:
    """Return the flow of each source, exactly, at one moment."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT source, sent, returned, succeeded, died, removed FROM queues_source_counters()")
        found = {
            source: Counters(sent=sent, returned=returned, succeeded=succeeded, died=died, removed=removed)
            for source, sent, returned, succeeded, died, removed in cursor.fetchall()
        }
    return {source: found.get(source, Counters()) for source in SOURCES}


def roll_up(limit: int = 1_000_000) -> int:
    """Fold deltas, in transactions of FOLD_ROWS; return how many there were. No reading depends on it."""
    folded = 0
    while folded < limit and (eaten := _fold_once()):
        folded += eaten
    return folded


def _fold_once() -> int:
    with connection.cursor() as cursor:
        cursor.execute("SELECT queues_roll_up_counters(%s)", [ROLL_UP_BATCH_SIZE])
        return int(cursor.fetchone()[0])
