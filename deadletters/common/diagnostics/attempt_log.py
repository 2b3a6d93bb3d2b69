"""Keep the last log records of the attempt that is running in the current context.

A record arrives when it is created, before the application's filters have redacted or rejected it. So its text is read
later, from the attribute `message` that a formatter has left on it. A record that nothing has formatted is dropped.
"""

import heapq
import logging
import re
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace
from datetime import UTC, datetime
from functools import lru_cache
from logging.handlers import QueueHandler
from operator import attrgetter

from deadletters.common.diagnostics.stored import (
    MAX_RECORDS,
    Diagnostics,
    Frame,
    Level,
    LogLine,
    clean_message,
    clean_name,
)
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.frames import find_application_path, get_package_path, is_application_file
from deadletters.common.introspect import as_plain_str
from deadletters.common.log_records import RecordFactory
from deadletters.common.text import remove_colours

MAX_PENDING = 5
"""How many whole records are kept while they may still be on their way to a handler, as when `__str__` logs."""
MAX_COPIES = 5
MAX_COLOURED_LENGTH = 10_000

_CELERY_PATH = re.compile(r"[/\\](?:site|dist)-packages[/\\]celery[/\\]")
_FRAME = re.compile(r'^  File "(.+)", line \d+, in (.+)\n(.*)', re.MULTILINE)

current_log: ContextVar[AttemptLog | None] = ContextVar("attempt_log", default=None)


class AttemptLog:
    """The log of one attempt. Set `current_log` to it while the application's code runs.

    Attributes:
        is_full: Keep INFO records and those of libraries too.
    """

    __slots__ = ("_lines", "_pending", "is_full")

    def __init__(self, *, is_full: bool) -> None:
        self.is_full = is_full
        self._pending: list[tuple[str, list[logging.LogRecord]]] = []
        """The latest records, each with its `_get_origin` and followed by its copies."""
        self._lines: dict[str, deque[LogLine]] = {}
        """The earlier records, by origin. Only the traceback will tell whether an installed package is a library."""

    def add(self, record: logging.LogRecord) -> None:
        if record.levelno is None:  # `makeLogRecord` is making a copy, as structlog's formatter does.
            if self._pending and len(copies := self._pending[-1][1]) <= MAX_COPIES:
                copies.append(record)
        elif record.levelno >= (logging.INFO if self.is_full else logging.WARNING):
            origin = _get_origin(record.pathname, is_full=self.is_full)
            # The same record arrives twice if one `RecordFactory` wraps another.
            if origin is not None and not (self._pending and self._pending[-1][1][0] is record):
                self._pending.append((origin, [record]))
                self.settle(keep=MAX_PENDING)

    def settle(self, keep: int = 0) -> None:
        """Replace all but `keep` records with their text, which frees their arguments and tracebacks."""
        while len(self._pending) > keep:
            with suppress(Exception):  # A filter can put any value into a record.
                origin, copies = self._pending.pop(0)
                if line := _read_line(copies):
                    self._lines.setdefault(origin, deque(maxlen=MAX_RECORDS)).append(line)

    def attach(self, failure: Failure, frames: Sequence[Frame]) -> Failure:
        """Return a copy of the attempt's `failure` with this log and `frames`."""
        with suppress(Exception):  # Such as MemoryError. The failure matters more than its log.
            self.settle()
            lines = list(self._lines.get("", ()))
            if self._lines.keys() - {""} and (path := find_application_path(_FRAME.findall(failure.trace))):
                lines = list(heapq.merge(lines, list(self._lines.get(path, ())), key=attrgetter("time")))
            if lines or frames:
                return replace(failure, diagnostics=Diagnostics(lines[-MAX_RECORDS:], frames))
        return failure


def create_log(level: str) -> AttemptLog | None:
    """Return the log for a new attempt, or None if `level` is "off"."""
    return None if level == Level.OFF else AttemptLog(is_full=level == Level.FULL)


@lru_cache(maxsize=1_024)
def _get_origin(file: str, *, is_full: bool) -> str | None:
    """Return "" to keep the records of a file, None to drop them, or the directory of a package that may be either."""
    if _CELERY_PATH.search(file):  # Celery's reports quote the task's arguments and result.
        return None
    if is_full or is_application_file(file):
        return ""
    package = get_package_path(file)
    return "" if package.endswith("/structlog/") else package or None  # structlog only passes a record on.


def _read_line(copies: Sequence[logging.LogRecord]) -> LogLine | None:
    """Return the line for a record, or None if it has no text that is known to have passed all filters."""
    record = copies[0]
    texts = [as_plain_str(vars(copy).get("message")) for copy in copies if copy.created == record.created]
    text = next(filter(None, reversed(texts)), None)
    if text is None or _may_be_filtered_later(record.name):
        return None
    # A copy from structlog has the whole line, with its time and level. Prefer the message, unless it was redacted.
    message = texts[0] or (None if record.args else as_plain_str(record.msg))
    if message and message in text:
        text = message
    if len(text) <= MAX_COLOURED_LENGTH:
        text = remove_colours(text)
    time = datetime.fromtimestamp(record.created, UTC)
    return LogLine(time, clean_name(logging.getLevelName(record.levelno)), clean_name(record.name), clean_message(text))


def _may_be_filtered_later(name: str) -> bool:
    """Return True if a logger's records pass through a queue to handlers that have filters, or that are unknown.

    A `QueueHandler` formats the record itself, and those filters redact only a copy.
    """
    logger: logging.Logger | None = logging.getLogger(name)
    while logger:
        for handler in logger.handlers:
            if isinstance(handler, QueueHandler) and (
                handler.listener is None or any(target.filters for target in handler.listener.handlers)
            ):
                return True
        logger = logger.parent if logger.propagate else None
    return False


def _add_record(record: logging.LogRecord) -> None:
    if log := current_log.get():
        log.add(record)


RecordFactory.all_levels_listeners.append(_add_record)
