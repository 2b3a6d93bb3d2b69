"""Read and lock the pauses of recovery. `recovery/pausing.py` changes them, and `rules/pauses.sql` has the rule.

A pause is a row of `queues_pauses`. Its `value` is the `source_table` of the letters that it covers, or "" for all.
Each user has their own rows, so that one can resume without ending the pause of another.
Resuming sets `until` and keeps the row, because the time limits of waiting letters start again then.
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
"""Sent with `letter_ids` in the transaction that returns their messages to a queue after an attempt."""


def get_recovery_pauses() -> QuerySet[SourcePause]:
    """Return the pauses of recovery that have not been resumed, oldest first."""
    return SourcePause.with_recovery.filter(source=RECOVERY, until=None).order_by("paused_at", "value")


def get_paused_sources() -> AllowedSources:
    """Return the sources whose recovery is paused. The result is false if there are none."""
    names = frozenset(get_recovery_pauses().values_list("value", flat=True))
    return AllowedSources(None if ALL_SOURCES in names else names)


def get_resume_time(source: str) -> datetime | None:
    """Return when the recovery of a source was last resumed, if it ever was."""
    return fetch_value("SELECT resumed_at FROM deadletters_get_recovery_pause(%s)", [source])  # type: ignore[no-any-return]


def lock_pauses() -> None:
    """Wait for the transactions that send letters, and keep others from sending until this transaction ends."""
    execute("SELECT pg_advisory_xact_lock(hashtext('deadletters.recovery_pauses'))")


def try_share_pauses() -> bool:
    """Keep the pauses as they are until the transaction ends. Return False if they are changing."""
    return bool(fetch_value("SELECT pg_try_advisory_xact_lock_shared(hashtext('deadletters.recovery_pauses'))"))
