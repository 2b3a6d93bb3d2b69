"""Recover letters that had no handler, once a live worker reports one.

This covers messages that were sent before their workers were deployed, or while their service was stopped.
"""

from datetime import timedelta

from django.db import transaction

from deadletters.base.timeouts import statement_timeout
from deadletters.models import DeadLetter
from deadletters.recovery import scheduler
from queues.conf import conf
from queues.db import fetch_all
from queues.store.controls import database_now

BATCH_ROWS = 1_000
QUERY_TIMEOUT_SECONDS = 30


@transaction.atomic
def start_recovery() -> int:
    """Schedule the recovery of letters that had no handler and now have one, and return their number.

    One call takes the oldest `BATCH_ROWS` letters. It returns 0 if another process holds the scheduler's lock.
    """
    if not scheduler.try_lock():
        return 0
    worker_timeout = timedelta(seconds=conf().instance_timeout_seconds)
    with statement_timeout(QUERY_TIMEOUT_SECONDS):
        params = [worker_timeout, BATCH_ROWS]
        ids = [letter_id for (letter_id,) in fetch_all("SELECT deadletters_lock_newly_handled(%s, %s)", params)]
    if ids:
        now = database_now()
        DeadLetter.objects.filter(pk__in=ids).update(next_recovery_at=now)
        scheduler.process_letters(ids, now)
    return len(ids)
