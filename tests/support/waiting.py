"""Helpers that drive automatic recovery, with a clock that moves only when a test says so."""

from datetime import timedelta
from typing import Any

from django.db.models import DateTimeField, F, JSONField
from django.db.models.expressions import RawSQL

from deadletters.models import (
    DeadLetter,
    Generation,
    Occurrence,
    RecoveryItem,
    RecoveryPolicy,
    RecoveryRun,
    RecoveryToken,
)
from deadletters.recovery.dispatcher import dispatch_runs
from queues.core.sources import INBOX, SOURCES
from tests.support.budgets import AMPLE_SECONDS
from tests.support.draining import drain
from tests.support.scheduling import scan
from tests.support.unrelated import own

MINUTE = timedelta(minutes=1)

_ORIGIN_SQL = """
CASE WHEN origin ? 'imported_at'
     THEN origin || jsonb_build_object('imported_at', (origin ->> 'imported_at')::timestamptz - %s) ELSE origin END
"""


def pass_time(duration: timedelta) -> None:
    """Move the times of runs, letters and builds into the past."""
    for model in (RecoveryRun, RecoveryItem, RecoveryToken, Occurrence, DeadLetter, Generation):
        values: dict[str, Any] = {
            field.name: F(field.name) - duration for field in model._meta.fields if isinstance(field, DateTimeField)
        }
        if model is DeadLetter:
            values["origin"] = RawSQL(_ORIGIN_SQL, [duration], JSONField())
        own(model).update(**values)


def settle() -> None:
    """Dispatch and deliver until nothing more happens without time passing."""
    dispatch_runs(AMPLE_SECONDS)
    while any(drain(source).messages for source in SOURCES):
        dispatch_runs(AMPLE_SECONDS)


def create_policy(**fields: Any) -> RecoveryPolicy:
    """Create an automatic policy for the inbox's test messages, with the default limit and delay."""
    return RecoveryPolicy.objects.create(**({"name": "outages", "source": INBOX, "message_type": "test.*"} | fields))


def automate_imports(**fields: Any) -> RecoveryPolicy:
    """Create or change an automatic policy, below all others, for the ordinary failures of every connector."""
    selectors = {"name": "imported", "cause": "imported", "is_default": True}
    return RecoveryPolicy.objects.update_or_create(**selectors, defaults=fields)[0]


def run_schedule(after: timedelta = timedelta()) -> None:
    """Let some time pass, run the recovery schedule once, and settle."""
    if after:
        pass_time(after)
    scan()
    settle()
