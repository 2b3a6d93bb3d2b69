"""Tell the drains in a Celery worker's pool about a shutdown. Celery tells only its main process."""

import ctypes
import mmap
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

from billiard.process import current_process
from celery.signals import worker_shutting_down

SIGNAL_GAP_SECONDS = 2
"""A SIGTERM that the main process and a pool process receive within this time was sent to all processes."""

# Shared memory, allocated before the pool is forked.
_is_requested = ctypes.c_bool.from_buffer(mmap.mmap(-1, 1))
_sigterm_at = ctypes.c_double.from_buffer(mmap.mmap(-1, 8))
"""The `time.monotonic()` value at which the main process last started a warm shutdown because of SIGTERM."""
_is_signalled = threading.Event()
"""This process has received SIGTERM during its current task."""


def is_requested() -> bool:
    """Return True if this process must not start any more work."""
    return _is_requested.value or _is_signalled.is_set()


@worker_shutting_down.connect
def request_shutdown(*, sig: str = "", how: str = "", **_: Any) -> None:
    """Make the drains in all of this worker's processes finish their running handlers and release the rest."""
    _is_requested.value = True
    if (sig, how) == ("SIGTERM", "Warm"):
        _sigterm_at.value = time.monotonic()


@contextmanager
def defer_sigterm() -> Iterator[None]:
    """Let a warm shutdown wait for the block, which must watch `is_requested`.

    systemd sends SIGTERM to every process of a worker, and a pool process would exit at once. But Celery uses the same
    signal for a cold shutdown and to terminate a task. So it is ignored only if the main process receives it too.
    """
    previous = signal.getsignal(signal.SIGTERM)
    if current_process().name == "MainProcess" or not callable(previous):
        yield
        return

    def handle_sigterm(number: int, frame: FrameType | None) -> None:
        _is_signalled.set()
        received_at = time.monotonic()
        while _sigterm_at.value < received_at - SIGNAL_GAP_SECONDS:
            if time.monotonic() > received_at + SIGNAL_GAP_SECONDS:
                previous(number, frame)
                return
            time.sleep(0.02)  # The drain has its own threads.

    signal.signal(signal.SIGTERM, handle_sigterm)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is handle_sigterm:  # Otherwise the process is exiting.
            signal.signal(signal.SIGTERM, previous)
            _is_signalled.clear()
