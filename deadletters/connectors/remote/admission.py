"""Keep one source from holding all threads of a WSGI server. The stand-alone server queues the requests instead."""

import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from deadletters.conf import conf

MAX_SMALL_BYTES = 100_000
MAX_READS = 2
"""The most small requests, and the most large ones, that a process reads from one source at once."""
STALLED_SECONDS = 30
"""After this, a request no longer counts. Its sender may be gone for good, which must not lock out the source."""

_starts: dict[tuple[str, str], list[float]] = {}
_ended = threading.Condition()


class SourceBusy(Exception):
    """The dashboard has no room for a request. Waiting any longer would hold a thread that others need."""


def limit_reads(source: str, content_length: str) -> AbstractContextManager[None]:
    """Count a thread while it reads a request's body. Entering raises SourceBusy at the limit."""
    if content_length.isdecimal() and float(content_length) <= MAX_SMALL_BYTES:
        return _limit(source, "small reads", MAX_READS, wait_seconds=0.1)  # These normally end at once.
    return _limit(source, "large reads", MAX_READS)


def limit_imports(source: str) -> AbstractContextManager[None]:
    """Count a thread while it needs the source's import lock. Entering raises SourceBusy at the limit."""
    return _limit(source, "imports", max(conf().web_threads // 2, 1))


@contextmanager
def _limit(source: str, activity: str, limit: int, wait_seconds: float = 0) -> Iterator[None]:
    start_times = _starts.setdefault((source, activity), [])

    def has_room() -> bool:
        return sum(start > time.monotonic() - STALLED_SECONDS for start in start_times) < limit

    with _ended:
        if not _ended.wait_for(has_room, wait_seconds):
            raise SourceBusy
        started = time.monotonic()
        start_times.append(started)
    try:
        yield
    finally:
        with _ended:
            start_times.remove(started)
            _ended.notify_all()
