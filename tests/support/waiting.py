"""Run automatic recovery step by step in a test."""

from datetime import timedelta
from typing import Any

from deadletters.models import (
    RecoveryPolicy,
)
from deadletters.recovery.dispatcher import dispatch_runs
from queues.core.sources import INBOX, SOURCES
from tests.support.budgets import AMPLE_SECONDS
from tests.support.clock import advance
from tests.support.draining import drain
from tests.support.scheduling import scan

MINUTE = timedelta(minutes=1)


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
        advance(after)
    scan()
    settle()
