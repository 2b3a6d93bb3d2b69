"""Notice runs, queues and a beat that make no progress. Each check is periodic work, overdue while it fails."""

from datetime import timedelta

from django.db.models import Q
from django.db.models.functions import Coalesce, Greatest, Now

from deadletters.models import RecoveryRun
from deadletters.recovery.dispatcher import IS_DUE
from deadletters.triage.queues.queries.depth import get_depth
from queues.core.sources import SHORT_NAMES
from queues.maintenance import periodic, polling, ticks
from queues.models import ServiceInstance
from queues.store.controls import database_now

PATIENCE = timedelta(minutes=1)


class NoProgress(Exception):
    """Work has been due for PATIENCE, and nothing has advanced it."""


def check_runs() -> None:
    """Raise NoProgress if a run takes no successful step. The dispatcher passes over runs that are locked or fail."""
    since = Greatest(Coalesce("failing_since", "dispatched_at"), "created_at", "confirmed_at", "starts_at")
    if run := RecoveryRun.objects.alias(since=since).filter(IS_DUE, since__lt=Now() - PATIENCE).first():
        reason = "its steps fail" if run.failing_since else "another database session may have locked it"
        raise NoProgress(f"The {run} does not advance: {reason}.")


def check_queues() -> None:
    """Raise NoProgress if messages wait and no process drains their source. A backlog alone is not a problem."""
    now = database_now()
    stalled: list[str] = []
    drainers = ServiceInstance.objects.filter(last_heartbeat_at__gt=now - PATIENCE)
    for source in sorted(polling.find_due_sources()):
        if not drainers.filter(Q(metadata__sources__contains=[source]) | Q(metadata__isnull=True)).exists():
            due_at = get_depth(source, now=now, due_only=True).oldest_due_at
            if due_at and due_at < now - PATIENCE:
                stalled.append(SHORT_NAMES[source])
    if stalled:
        raise NoProgress(f"Messages wait, but no worker drains the {' or the '.join(stalled)}.")


def check_beat() -> None:
    """Raise NoProgress if beat has stopped. Workers then do the periodic work, so nothing else is overdue."""
    if ticks.is_beat_stopped():
        raise NoProgress("Celery beat has stopped. Workers do the periodic work until you start it again.")


JOBS = (
    periodic.PeriodicJob(name="watch runs", function=check_runs, seconds=30, is_urgent=True),
    periodic.PeriodicJob(name="watch queues", function=check_queues, seconds=30, is_urgent=True),
    periodic.PeriodicJob(name="watch beat", function=check_beat, seconds=30, is_urgent=True),
)
