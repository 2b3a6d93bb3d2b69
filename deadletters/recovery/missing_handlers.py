"""Recover letters that had no handler, once a live worker reports one.

This covers messages that were sent before their workers were deployed, or while their service was stopped.
"""

from datetime import timedelta
from uuid import UUID

from django.db import transaction

from deadletters.base.timeouts import statement_timeout
from deadletters.recovery import scheduler
from queues.conf import conf
from queues.db import fetch_all
from queues.store.controls import database_now

BATCH_ROWS = 1_000
QUERY_TIMEOUT_SECONDS = 30


@transaction.atomic
def start_recovery() -> UUID | None:
    """Start a run for the oldest `BATCH_ROWS` eligible letters. Return its id, or None if no run was started."""
    if not scheduler.try_lock():
        return None
    worker_timeout = timedelta(seconds=conf().instance_timeout_seconds)
    with statement_timeout(QUERY_TIMEOUT_SECONDS):
        params = [worker_timeout, BATCH_ROWS]
        ids = [letter_id for (letter_id,) in fetch_all("SELECT deadletters_lock_newly_handled(%s, %s)", params)]
    now = database_now()
    ids = scheduler.postpone_letters_in_runs(ids, now)
    return scheduler.start_run(ids, now, reason="A handler became available") if ids else None
