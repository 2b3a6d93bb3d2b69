"""Pass the steps of scheduled messages to the dead-letter store. See `deadletters.common.scheduled_runs`."""

import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime

from django.db import Error, ProgrammingError

from deadletters.common.scheduled_runs import EventBuffer, Run, RunEvent, Step
from queues import schema
from queues.conf import dead_letter_store
from queues.logs import get_logger

log = get_logger(__name__)

RETRY_SECONDS = 5
"""The pause after an error. Without it, a locked entry would slow down every message."""

_events = EventBuffer()
_retry_at = 0.0


def add(runs: Iterable[Run], step: Step, at: float | None = None, error: str = "") -> None:
    """Remember a step for `save`. `at` is in seconds since the epoch, and defaults to now."""
    for run in runs:
        _events.add(RunEvent(run, step, datetime.fromtimestamp(at, UTC) if at else datetime.now(UTC), error))


def save() -> None:
    """Store the remembered steps, if there are any. After an error, they stay for a later call in this process."""
    global _retry_at
    if not _events or time.monotonic() < _retry_at:
        return
    try:
        _events.flush(getattr(dead_letter_store(), "record_runs", lambda _events: None))
    except Exception as error:
        _retry_at = time.monotonic() + RETRY_SECONDS
        with suppress(Error):
            if isinstance(error, ProgrammingError) and schema.is_newer():
                return  # An old worker keeps running `queues.send`, and would log this until it is replaced.
        log.warning("scheduled_runs_not_saved", error=str(error))
