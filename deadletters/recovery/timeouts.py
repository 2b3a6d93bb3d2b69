"""End the recoveries that will get no outcome, so that no letter keeps the status Recovering for ever.

For example, no worker may ever claim a recovery's message, or the message may be deleted from its queue. Most cases
have their own SQL function, which `sweep` calls in batches. See `timeouts.sql`.
"""

from datetime import timedelta
from typing import Any

from django.db import transaction

from deadletters.base import wakeups
from deadletters.connectors.remote import claims
from deadletters.lifecycle.rules import OUTCOME_TIMEOUT
from deadletters.recovery import pausing
from queues.db import fetch_value

LOST_AFTER = timedelta(minutes=5)
"""The age at which a recovery counts as lost if its message is not in the queue.

Before then, another program may still be about to commit the message.
"""

BATCH_ROWS = 1_000
MAX_BATCHES = 100

# Each statement ends one batch of recoveries, and returns their number.
_SWEEPS = (
    # The recovery was cancelled while a worker had claimed its message, and the message is now back in the queue.
    "SELECT deadletters_sweep_cancelled(%(limit)s)",
    # The message waits behind an unresolved letter of its stream. The dispatcher checks this only for running runs.
    "SELECT deadletters_withdraw_blocked_items(%(limit)s)",
    # The message was delivered, but its consumer has not confirmed it in time.
    "SELECT deadletters_time_out_receipts(%(limit)s, %(timeout)s)",
    # The item has passed the deadline of its run's plan.
    "SELECT deadletters_end_overdue_items(%(limit)s)",
    # No worker has claimed the message in time.
    "SELECT deadletters_time_out_unclaimed(%(limit)s, %(timeout)s)",
    # The message has disappeared from its queue.
    "SELECT deadletters_hold_lost_letters(%(limit)s, %(lost_after)s)",
)


def sweep() -> int:
    """Withdraw or time out the recoveries that are stuck, and return their number."""
    params: dict[str, Any] = {"limit": BATCH_ROWS, "timeout": OUTCOME_TIMEOUT, "lost_after": LOST_AFTER}
    # First withdraw any recoveries that are still queued for a paused source, so that they do not time out below.
    with transaction.atomic():
        total = pausing.withdraw_queued().withdrawn
    # The workers of other services claim their recoveries over HTTP. End such a recovery if its claim has expired or is
    # obsolete, or if its source has been removed.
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
