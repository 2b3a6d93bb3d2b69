"""Log a warning if a thread of the drainer *stalls*: it spends a long time on one step of the drainer's own code.

The time limits cover only the project's code. A thread that waits for a lock in ours would otherwise hold its message
in silence, while the drain loop renews the lease. The message is not released, because its handler may have succeeded.
"""

import sys
import threading
import time
from collections.abc import Callable
from traceback import format_stack
from uuid import UUID

from queues.logs import get_logger

log = get_logger(__name__)


STALL_SECONDS = 60
CHECK_SECONDS = 1

_steps_by_thread: dict[int, tuple[float, UUID | None]] = {}
"""The `time.monotonic()` value at which each watched thread started its step, and the ID of its message, if any."""
_reported_starts: dict[int, float] = {}
"""The start of each thread's latest step that has been reported."""


def start_step(message_id: UUID | None = None) -> None:
    """Record that this thread has made progress. `report` watches the thread until it calls `end_step`."""
    _steps_by_thread[threading.get_ident()] = (time.monotonic(), message_id)


def end_step() -> None:
    """Stop watching this thread."""
    _steps_by_thread.pop(threading.get_ident(), None)


def call_unwatched[T](function: Callable[[], T], message_id: UUID) -> T:
    """Call the project's code for a message, which may take as long as its time limit. Then start a new step."""
    end_step()
    try:
        return function()
    finally:
        start_step(message_id)


def report() -> None:
    """Log the stack of each stalled thread, once for each stall. Call this every CHECK_SECONDS, on another thread."""
    for thread_id, (started_at, message_id) in _steps_by_thread.copy().items():
        seconds = time.monotonic() - started_at
        if seconds >= STALL_SECONDS and _reported_starts.get(thread_id) != started_at:
            _reported_starts[thread_id] = started_at
            frame = sys._current_frames().get(thread_id)
            log.warning(
                "drainer_stalled",
                seconds=round(seconds),
                message_id=str(message_id) if message_id else None,
                exception="".join(format_stack(frame)) if frame else "",  # Under another key, it would be truncated.
            )
