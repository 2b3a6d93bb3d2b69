"""End recoveries that have no outcome, so that no letter stays in Recovering for ever. See `timeouts.sql`."""

from datetime import timedelta
from typing import Any

from django.db import transaction

from deadletters.base import wakeups
from deadletters.connectors.remote import claims
from deadletters.lifecycle.rules import OUTCOME_TIMEOUT
from deadletters.recovery import pausing
from queues.db import fetch_value

LOST_AFTER = timedelta(minutes=5)
"""How long a recovering letter may have no queued message. An external writer may not have committed yet."""

BATCH_ROWS = 1_000
MAX_BATCHES = 100

_SWEEPS = (
    "SELECT deadletters_sweep_cancelled(%(limit)s)",
    # The dispatcher withdraws blocked items of running runs, but not of paused or stopped ones.
    "SELECT deadletters_withdraw_blocked_items(%(limit)s)",
    "SELECT deadletters_time_out_receipts(%(limit)s, %(timeout)s)",
    "SELECT deadletters_end_overdue_items(%(limit)s)",
    "SELECT deadletters_time_out_unclaimed(%(limit)s, %(timeout)s)",
    "SELECT deadletters_hold_lost_letters(%(limit)s, %(lost_after)s)",
)


def sweep() -> int:
    """End paused, cancelled, blocked, overdue, unclaimed, abandoned and lost recoveries, and return their number."""
    params: dict[str, Any] = {"limit": BATCH_ROWS, "timeout": OUTCOME_TIMEOUT, "lost_after": LOST_AFTER}
    with transaction.atomic():  # This comes first, so that recoveries that a pause has missed do not time out.
        total = pausing.withdraw_queued().withdrawn
    for _ in range(MAX_BATCHES):
        with transaction.atomic():
            count = claims.end_abandoned(BATCH_ROWS)
        total += count
        if count < BATCH_ROWS:
            break
    for sql in _SWEEPS:
        for _ in range(MAX_BATCHES):
            count = fetch_value(sql, params)
            if not count:
                break
            wakeups.wake_dispatcher()
            total += count
    return total
