"""Read and lock the pauses with which operators stop all recovery, for one source or for every source.

`recovery/pausing.py` creates and ends the pauses, and `sql/rules/pauses.sql` reads them for the SQL functions.

A pause is a `SourcePause` row whose `source` is `RECOVERY`. Its `value` is the `source_table` of the letters that it
covers, or `ALL_SOURCES`. Each user has their own rows, so that one user can resume without ending another user's pause.
Resuming sets `until` and keeps the row, because the time limits of waiting letters restart at that time.

An advisory lock keeps a letter from being sent while a pause is being saved. Transactions that send letters share the
lock, and a transaction that changes a pause takes it exclusively.
"""

from datetime import datetime

from django.db.models import QuerySet
from django.dispatch import Signal

from deadletters.base.source_permissions import AllowedSources
from queues.db import execute, fetch_value
from queues.models import SourcePause
from queues.models.controls import RECOVERY

ALL_SOURCES = ""

recoveries_returned = Signal()
"""Sent when recoveries have been attempted and their messages are back in the queue for another attempt.

A pause may have begun during the attempt. The receiver then withdraws the message, so that it is not attempted again.
The signal is sent in the transaction that returns the messages, and its argument `letter_ids` has their letters' IDs.
"""


def get_recovery_pauses() -> QuerySet[SourcePause]:
    """Return the pauses of recovery that have not been resumed, oldest first."""
    # `SourcePause.objects` has only the pauses of queues. The manager `with_recovery` has every row.
    return SourcePause.with_recovery.filter(source=RECOVERY, until=None).order_by("paused_at", "value")


def get_paused_sources() -> AllowedSources:
    """Return the sources whose recovery is paused. The result is falsy if there are none.

    `AllowedSources` serves here only as a set of sources, in which None stands for every source.
    """
    names = frozenset(get_recovery_pauses().values_list("value", flat=True))
    return AllowedSources(None if ALL_SOURCES in names else names)


def get_resume_time(source: str) -> datetime | None:
    """Return when the recovery of a source was last resumed, if it ever was."""
    return fetch_value("SELECT resumed_at FROM deadletters_get_recovery_pause(%s)", [source])  # type: ignore[no-any-return]


def lock_pauses() -> None:
    """Take the exclusive lock on the recovery pauses, until the transaction ends.

    This waits for the transactions that are sending letters, and keeps other transactions from sending any.
    """
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.recovery_pauses'))")


def try_share_pauses() -> bool:
    """Try to take the shared lock that keeps the recovery pauses from changing until the transaction ends.

    Returns False, without waiting, if another transaction is changing the pauses.
    """
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock_shared(hashtext('deadletters.recovery_pauses'))"))
