"""Helpers that drive runs that wait for their canary, with a clock that moves only when a test says so."""

from datetime import timedelta
from typing import Any

from django.db.models import F

from deadletters.models import DeadLetter, RecoveryItem, RecoveryPolicy, RecoveryRun
from deadletters.recovery.dispatcher import dispatch_runs
from deadletters.recovery.plan import Plan
from deadletters.triage.groups.refingerprint import update_groups
from queues.core.outcomes import Cause
from queues.core.sources import INBOX, SOURCES
from queues.store.controls import database_now
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.scheduling import scan

WAITING_PLAN = Plan(wait_seconds=24 * 3600)

_TIMES = {
    RecoveryRun: ("started_at", "restarted_at", "wait_ends_at", "waiting_since", "next_probe_at", "cleared_at"),
    RecoveryItem: ("created_at", "sent_at", "deadline_at", "delayed_until", "ended_at"),
    DeadLetter: ("next_recovery_at", "last_recovery_at", "decided_at"),
}


def pass_time(duration: timedelta) -> None:
    """Move the times of runs and their letters into the past."""
    for model, fields in _TIMES.items():
        model.objects.update(**{name: F(name) - duration for name in fields})


def settle() -> None:
    """Dispatch and deliver until nothing more happens without time passing."""
    dispatch_runs(AMPLE_SECONDS)
    while any(drain(source).messages for source in SOURCES):
        dispatch_runs(AMPLE_SECONDS)


def skip_to_next_probe(run: RecoveryRun) -> timedelta:
    """Let the time until a run's next probe pass, settle, and refresh the run. Return that time."""
    run.refresh_from_db()
    duration = max(run.next_probe_at - database_now(), timedelta())
    pass_time(duration)
    settle()
    run.refresh_from_db()
    return duration


def create_waiting_policy(**fields: Any) -> RecoveryPolicy:
    defaults = {"source": INBOX, "message_type": "test.*", "cause": Cause.ATTEMPTS_EXHAUSTED, "max_recoveries": 1}
    return RecoveryPolicy.objects.create(name="outages", waits_for_canary=True, **(defaults | fields))


def run_schedule() -> None:
    """Group the new letters, run the recovery schedule once, and settle."""
    update_groups()
    scan()
    settle()
