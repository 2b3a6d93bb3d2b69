"""Keep the last log records of the attempt that is running in the current context.

A record is noticed when it is created, before the application's filters have redacted or rejected it. So `_observe`
becomes the last filter of the logger's handlers, where it sees what each handler emits. The text is read later still,
from the attribute `message` that a formatter has left on the record.
"""

import heapq
import logging
import re
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from functools import lru_cache
from logging.handlers import QueueHandler
from operator import attrgetter

from deadletters.common.diagnostics.stored import (
    MAX_MESSAGE_LENGTH,
    MAX_RECORDS,
    Diagnostics,
    Level,
    LogLine,
    clean_message,
    clean_name,
)
from deadletters.common.diagnostics.variables import Variables
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.frames import find_application_path, get_package_path, is_application_file
from deadletters.common.introspect import as_plain_str
from deadletters.common.log_records import RecordFactory, raise_time_limit
from deadletters.common.text import remove_colours

MAX_PENDING = 5
"""How many whole records are kept while they may still be on their way to a handler, as when `__str__` logs."""
MAX_COPIES = 5
MAX_COLOURED_LENGTH = 10_000

_CELERY_PATH = re.compile(r"[/\\](?:site|dist)-packages[/\\]celery[/\\]")
_FRAME = re.compile(r'^  File "(.+)", line \d+, in (.+)\n(.*)', re.MULTILINE)
_OWN_CODE = "own code"
"""The origin of the records that are always kept. Any other origin is the directory of an installed package."""

current_log: ContextVar[AttemptLog | None] = ContextVar("attempt_log", default=None)


@dataclass(slots=True)
class _Entry:
    """A record whose text has not been read yet.

    Attributes:
        emitted: The record as it has passed a handler's filters, which can return a copy. None if it has passed none.
        copies: The records that `makeLogRecord` has made since, as structlog's formatter does for its own use.
    """

    record: logging.LogRecord
    origin: str
    emitted: logging.LogRecord | None = None
    copies: list[logging.LogRecord] = field(default_factory=list)

    def read_line(self) -> LogLine | None:
        if self.emitted is None or (text := self.read_text(self.emitted)) is None:
            return None
        if len(text) <= MAX_COLOURED_LENGTH:
            text = remove_colours(text)
        time, level = datetime.fromtimestamp(self.record.created, UTC), logging.getLevelName(self.emitted.levelno)
        return LogLine(time, clean_name(level), clean_name(self.emitted.name), clean_message(text))

    def read_text(self, emitted: logging.LogRecord) -> str | None:
        """Return the formatted message. If the formatter has left none, return the message without its arguments."""
        formatted = as_plain_str(vars(emitted).get("message"))
        template = as_plain_str(emitted.msg.get("event") if isinstance(emitted.msg, Mapping) else emitted.msg)
        lines = [as_plain_str(vars(copy).get("message")) for copy in self.copies if copy.created is emitted.created]
        line = next(filter(None, reversed(lines)), None)
        if line is None:
            return formatted or template
        # structlog has rendered a whole line, with the time, the level and perhaps a traceback. A shorter text is safe
        # if the line quotes it, because no processor has then redacted it. A template has no values to redact.
        if formatted and formatted in line:
            return formatted
        is_whole_message = type(emitted.msg) is str and not emitted.args
        if template and (emitted.args or template in line) and (is_whole_message or len(line) > MAX_MESSAGE_LENGTH):
            return template
        return line


class AttemptLog:
    """The log of one attempt. Set `current_log` to it while the application's code runs.

    Attributes:
        is_full: Keep INFO records and those of libraries too.
    """

    __slots__ = ("_lines", "_pending", "is_full")

    def __init__(self, *, is_full: bool) -> None:
        self.is_full = is_full
        self._pending: list[_Entry] = []
        self._lines: dict[str, deque[LogLine]] = {}
        """The earlier records, by origin. Only the traceback will tell whether an installed package is a library."""

    def add(self, record: logging.LogRecord) -> None:
        """Note a record that has just been created."""
        latest = self._pending[-1] if self._pending else None
        if record.levelno is None:  # `makeLogRecord` has yet to fill it.
            if latest and len(latest.copies) < MAX_COPIES:
                latest.copies.append(record)
        elif record.levelno >= (logging.INFO if self.is_full else logging.WARNING):
            origin = _get_origin(record.pathname, is_full=self.is_full)
            # The same record arrives twice if one `RecordFactory` wraps another.
            if origin and not (latest and latest.record is record):
                _watch_handlers(record.name)
                self._pending.append(_Entry(record, origin))
                self.settle(keep=MAX_PENDING)

    def note_emitted(self, record: logging.LogRecord) -> None:
        """Note a record that has passed a handler's filters. A filter's copy is preferred to the original."""
        for entry in reversed(self._pending):
            if (
                getattr(record, "created", None) is entry.record.created
            ):  # A copy shares this object. Equal times prove nothing.
                if entry.emitted is None or entry.record is not record:
                    entry.emitted = record
                return

    def settle(self, keep: int = 0) -> None:
        """Replace all but `keep` records with their text, which frees their arguments and tracebacks."""
        while len(self._pending) > keep:
            try:
                entry = self._pending.pop(0)
                if line := entry.read_line():
                    self._lines.setdefault(entry.origin, deque(maxlen=MAX_RECORDS)).append(line)
            except Exception as error:  # A filter can put any value into a record.
                raise_time_limit(error)

    def attach(self, failure: Failure, variables: Variables | None) -> Failure:
        """Return a copy of the attempt's `failure` with this log and the `variables`."""
        with suppress(Exception):  # Such as MemoryError. The failure matters more than its log.
            self.settle()
            lines = list(self._lines.get(_OWN_CODE, ()))
            if self._lines.keys() - {_OWN_CODE} and (path := find_application_path(_FRAME.findall(failure.trace))):
                lines = list(heapq.merge(lines, list(self._lines.get(path, ())), key=attrgetter("time")))
            diagnostics = Diagnostics(lines[-MAX_RECORDS:], variables.frames if variables else ())
            if variables and variables.hidden:
                diagnostics = diagnostics.rewrite(variables.hide)
            return replace(failure, diagnostics=diagnostics) if diagnostics else failure
        return failure


def create_log(level: str) -> AttemptLog | None:
    """Return the log for a new attempt, or None if `level` is "off"."""
    return None if level == Level.OFF else AttemptLog(is_full=level == Level.FULL)


@lru_cache(maxsize=1_024)
def _get_origin(file: str, *, is_full: bool) -> str | None:
    """Return the origin of the records that a file logs, or None if they are never kept."""
    if _CELERY_PATH.search(file):  # Celery's reports quote the task's arguments and result.
        return None
    package = get_package_path(file)
    if is_full or is_application_file(file) or package.endswith("/structlog/"):  # structlog only passes a record on.
        return _OWN_CODE
    return package or None


def _watch_handlers(logger_name: str) -> None:
    """Make `_observe` the last filter of each handler that gets a logger's records."""
    for handler in list(_find_handlers(logger_name)) or filter(None, [logging.lastResort]):
        if handler.filters[-1:] != [_observe] and not _may_filter_later(handler):
            # Replace the list. If it changed in place, a thread that is logging could skip a filter.
            handler.filters = [*(each for each in handler.filters if each is not _observe), _observe]


def _find_handlers(logger_name: str) -> Iterator[logging.Handler]:
    logger: logging.Logger | None = logging.getLogger(logger_name)
    while logger:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def _may_filter_later(handler: logging.Handler) -> bool:
    """Return True for a `QueueHandler` whose listener is unknown, or has handlers with filters of their own."""
    if not isinstance(handler, QueueHandler):
        return False
    if handler.listener is None:
        return True
    return any(each is not _observe for target in handler.listener.handlers for each in target.filters)


def _observe(record: logging.LogRecord) -> bool:
    """A logging filter that lets every record pass."""
    if log := current_log.get():
        log.note_emitted(record)
    return True


def _add_record(record: logging.LogRecord) -> None:
    if log := current_log.get():
        log.add(record)


RecordFactory.all_levels_listeners.append(_add_record)
