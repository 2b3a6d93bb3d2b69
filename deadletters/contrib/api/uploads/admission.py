"""Limit how many threads of a WSGI server the workers of one remote source can occupy.

Reading a slow request body, or waiting for a database lock, blocks a thread. Without a limit, one busy source
could block every thread and make the dashboard unreachable. Requests over the limit are refused with `SourceBusy`.

The limits apply per process. The web server of the stand-alone product does not need them, because it queues a busy
source's requests.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from deadletters.conf import conf

MAX_SMALL_BYTES = 100_000
MAX_READS = 2
"""How many request bodies a process reads from one source at once. Small and large bodies are counted separately."""
STALLED_SECONDS = 30
"""A request stops counting towards a limit after this time, so that a dead connection cannot lock out its source."""

# The start times of the requests in progress, by (source, activity).
_starts: dict[tuple[str, str], list[float]] = {}
_ended = threading.Condition()


class SourceBusy(Exception):
    """The dashboard is too busy with this source to handle the request now, so the worker should retry later."""


def limit_reads(source: str, content_length: str) -> AbstractContextManager[None]:
    """Return a context manager that limits how many threads read request bodies from `source` at once.

    Entering it raises `SourceBusy` at the limit. `content_length` is the request's Content-Length header, or "".
    """
    if content_length.isdecimal() and float(content_length) <= MAX_SMALL_BYTES:
        return _limit(source, "small reads", MAX_READS, wait_seconds=0.1)  # A slot is normally free again at once.
    return _limit(source, "large reads", MAX_READS)


def limit_imports(source: str) -> AbstractContextManager[None]:
    """Return a context manager that lets at most half of the web threads store failures of `source` at once.

    The limit exists because these threads may all be waiting for the same database lock. Entering the context manager
    raises `SourceBusy` at the limit.
    """
    return _limit(source, "imports", max(conf().web_threads // 2, 1))


@contextmanager
def _limit(source: str, activity: str, limit: int, wait_seconds: float = 0) -> Iterator[None]:
    """Occupy one of `limit` slots for a source's activity. Raise `SourceBusy` if none is free in `wait_seconds`."""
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
