"""Run automatic recovery step by step in a test. Time is simulated by moving stored timestamps into the past."""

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

# Moves back the `imported_at` timestamp in the `origin` JSON of an imported letter.
_ORIGIN_SQL = """
CASE WHEN origin ? 'imported_at'
     THEN origin || jsonb_build_object('imported_at', (origin ->> 'imported_at')::timestamptz - %s) ELSE origin END
"""


def pass_time(duration: timedelta) -> None:
    """Simulate that `duration` has passed, by moving back the timestamps of letters, recovery runs and builds."""
    for model in (RecoveryRun, RecoveryItem, RecoveryToken, Occurrence, DeadLetter, Generation):
        values: dict[str, Any] = {
            field.name: F(field.name) - duration for field in model._meta.fields if isinstance(field, DateTimeField)
        }
        if model is DeadLetter:
            values["origin"] = RawSQL(_ORIGIN_SQL, [duration], JSONField())
        own(model).update(**values)


def settle() -> None:
    """Advance the recovery runs and drain all queues, repeatedly, until no message is due."""
    dispatch_runs(AMPLE_SECONDS)
    while any(drain(source).messages for source in SOURCES):
        dispatch_runs(AMPLE_SECONDS)


def create_policy(**fields: Any) -> RecoveryPolicy:
    """Create an automatic policy for the inbox's test messages, with the default limit and delay."""
    return RecoveryPolicy.objects.create(**({"name": "outages", "source": INBOX, "message_type": "test.*"} | fields))


def automate_imports(**fields: Any) -> RecoveryPolicy:
    """Create or update a policy that automatically recovers the letters that connectors import.

    The policy is marked as a default, so the policies that a test adds take precedence.
    """
    selectors = {"name": "imported", "cause": "imported", "is_default": True}
    return RecoveryPolicy.objects.update_or_create(**selectors, defaults=fields)[0]


def run_schedule(after: timedelta = timedelta()) -> None:
    """Let the time `after` pass, start the automatic recoveries that are due, and process their messages."""
    if after:
        pass_time(after)
    scan()
    settle()
