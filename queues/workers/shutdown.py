"""Let the processes in a Celery worker's pool stop gracefully when the worker shuts down.

A drain task runs many messages, so it must learn of a shutdown in order to stop early. Celery tells only its main
process. That process therefore sets a flag in `shared_state`, which the pool processes read with `is_requested`.
"""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from billiard.process import current_process
from celery.signals import worker_shutting_down

from queues.workers import shared_state

SIGNAL_GAP_SECONDS = 2
"""If the main process and a pool process get SIGTERM within this time, assume that it was sent to the whole worker."""

_is_signalled = threading.Event()
"""Set if this process has received SIGTERM during its current task."""
_is_deferring = threading.Event()


def is_requested() -> bool:
    """Return True if this process must not start any more work."""
    return shared_state.current.is_stopping.value or _is_signalled.is_set()


@worker_shutting_down.connect
def request_shutdown(*, sig: str = "", how: str = "", **_: Any) -> None:
    """Tell all of this worker's processes to finish their running handlers, and to release their other messages.

    `sig` is the name of the signal, and `how` is Celery's kind of shutdown: "Warm" or "Cold".
    """
    shared_state.current.is_stopping.value = True
    if (sig, how) == ("SIGTERM", "Warm"):
        shared_state.current.sigterm_at.value = time.monotonic()


@contextmanager
def defer_sigterm() -> Iterator[None]:
    """Let a pool process finish the block when SIGTERM is sent to the whole Celery worker.

    The block must check `is_requested`, and finish soon after that returns True.

    A pool process normally exits at once on SIGTERM. It can receive the signal for two reasons:

    - systemd stops the worker by signalling all of its processes. The main process then starts a warm (graceful)
      shutdown, so the pool process should finish its work.
    - Celery signals the pool process to terminate a task, or for a cold shutdown. The process must then exit.

    To tell these apart, the signal handler waits up to SIGNAL_GAP_SECONDS for the main process to report a SIGTERM of
    its own. If that report comes, the block continues. Otherwise the previous signal handler is called.
    """
    previous = signal.getsignal(signal.SIGTERM)
    # Change nothing in the main process, in a nested block, or if there is no Python signal handler to fall back to.
    if current_process().name == "MainProcess" or _is_deferring.is_set() or not callable(previous):
        yield
        return

    def handle_sigterm(number: int, frame: FrameType | None) -> None:
        _is_signalled.set()
        received_at = time.monotonic()
        earliest_shutdown = received_at - SIGNAL_GAP_SECONDS
        deadline = received_at + SIGNAL_GAP_SECONDS
        while shared_state.current.sigterm_at.value < earliest_shutdown:  # The main process has not reported SIGTERM.
            if time.monotonic() > deadline:
                previous(number, frame)
                return
            time.sleep(0.02)  # This blocks only the main thread. Messages keep running on other threads.

    signal.signal(signal.SIGTERM, handle_sigterm)
    _is_deferring.set()
    try:
        yield
    finally:
        _is_deferring.clear()
        if signal.getsignal(signal.SIGTERM) is handle_sigterm:  # Otherwise the process is exiting.
            signal.signal(signal.SIGTERM, previous)
            _is_signalled.clear()
