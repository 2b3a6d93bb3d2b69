"""Periodic checks that detect a stuck recovery run, or a queue that nobody drains.

Each check is a periodic job that raises `NoProgress` while its problem lasts. A job that keeps failing becomes overdue,
so `health` then repeats its check, and shows the exception's message to operators if the problem still exists.
"""

from datetime import datetime, timedelta

from django.db.models import Q
from django.db.models.functions import Coalesce, Greatest, Now

from deadletters.live_queues.queries.depth import get_depth
from deadletters.live_queues.queries.lanes import find_unserved_lanes
from deadletters.live_queues.queries.workers import get_workers
from deadletters.models import RecoveryRun
from deadletters.recovery.dispatcher import IS_DUE
from queues.core.registry import registry
from queues.core.sources import INBOX, SHORT_NAMES
from queues.maintenance import due_messages, periodic
from queues.models import ServiceInstance
from queues.store.controls import database_now

PATIENCE = timedelta(minutes=1)
"""How long a run or a message may wait without progress before a check fails."""


class NoProgress(Exception):
    """A recovery run or a queue is stuck. The message is shown to operators."""


STALL_PREFIX = f"{NoProgress.__name__}: "
"""Starts the stored error of a check that has found a problem. Any other error means that the check itself failed."""


def check_runs() -> None:
    """Raise `NoProgress` if an active recovery run has not advanced for `PATIENCE`.

    This can happen because the dispatcher, which advances the runs, skips any run that is locked or raises an error.
    """
    # The run has been stuck since its steps began to fail, or else since its last step (`dispatched_at`). The other
    # three times keep a run from being reported just after it was created, confirmed or due to start.
    since = Greatest(Coalesce("failing_since", "dispatched_at"), "created_at", "confirmed_at", "starts_at")
    # `IS_DUE` matches the runs that should be advancing: preparing, running, or ready and past their start time.
    if run := RecoveryRun.objects.alias(since=since).filter(IS_DUE, since__lt=Now() - PATIENCE).first():
        reason = "its steps fail" if run.failing_since else "another database session may have locked it"
        raise NoProgress(f"The {run} does not advance: {reason}.")


def check_queues() -> None:
    """Raise `NoProgress` if a built-in queue has had due messages for `PATIENCE`, and no process is draining it.

    A long queue is not reported as long as some process is working on it. A handler's own `celery_queue` is reported
    if no live worker consumes it.
    """
    now = database_now()
    stalled: list[str] = []
    drainers = ServiceInstance.objects.filter(last_heartbeat_at__gt=now - PATIENCE)
    due_sources = due_messages.find_due_sources()
    for source in sorted(due_sources):
        # A process lists the queues that it drains in `metadata`. One without metadata is assumed to drain them all.
        if not drainers.filter(Q(metadata__sources__contains=[source]) | Q(metadata__isnull=True)).exists():
            due_at = get_depth(source, now=now, due_only=True).oldest_due_at
            if due_at and due_at < now - PATIENCE:
                stalled.append(SHORT_NAMES[source])
    if registry.dedicated_types() or INBOX in due_sources:  # A type that only another build has counts as the inbox.
        stalled += [f'Celery queue "{name}"' for name in _find_unconsumed_queues(due_before=now - PATIENCE)]
    if stalled:
        raise NoProgress(f"Messages wait, but no worker drains the {' or the '.join(stalled)}.")


def _find_unconsumed_queues(*, due_before: datetime) -> list[str]:
    """Return the `celery_queue` of each type that has been due since `due_before`, and that no live worker runs."""
    own_queues = registry.dedicated_types()
    unserved = find_unserved_lanes(INBOX, get_workers(), now=due_before)
    # If no live worker has a type's handler, only this process can know the type's queue.
    names = {queue or own_queues.get(message_type, "") for message_type, queue in unserved.items()}
    return sorted(names - {""})


def recheck(job: periodic.PeriodicJob) -> str | None:
    """Run one of the `JOBS` without recording the result. Return what is stuck, or None if nothing is."""
    try:
        job.function()
    except NoProgress as problem:
        return str(problem)
    return None


JOBS = (
    periodic.PeriodicJob(name="watch runs", function=check_runs, seconds=30, is_urgent=True),
    periodic.PeriodicJob(name="watch queues", function=check_queues, seconds=30, is_urgent=True),
)
