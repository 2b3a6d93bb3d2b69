"""The client's log, which reaches standard error however the application has set up logging."""

import logging
import os
import re
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from functools import lru_cache, wraps
from traceback import walk_tb
from typing import Any

from deadletters.common.introspect import qualified_name
from deadletters.common.text import MASK, excerpt
from deadletters.common.tokens import SOURCE_TOKEN_PATTERN, TOKEN_PATTERN

MAX_REPEATS = 3
"""How often the same text is logged within `REPEAT_SECONDS`."""
REPEAT_SECONDS = 600
MAX_LENGTH = 5_000
MAX_FRAMES = 20

_CREDENTIALS = [
    SOURCE_TOKEN_PATTERN,
    TOKEN_PATTERN,
    # Up to the last @, because a password may lack its percent-encoding.
    re.compile(r"(?<=://)(?:\S+(?=@)|(?P<kept>\S+))"),
    re.compile(r"(?<=password=)\S+"),
    # urllib takes a part of such a password for the port or the host, and quotes it.
    re.compile(r"(?<=cast to integer value as ).+"),
    re.compile(r"""['"](?:.*(?= does not appear to be an IP| contains invalid characters under)|(?P<kept>.*))"""),
]
"""The group `kept` skips a text that has no credentials, which would otherwise be searched many times."""
_FORMATTER = logging.Formatter("[%(asctime)s: %(levelname)s/%(name)s] %(message)s")


def mask_credentials(text: str) -> str:
    """Mask tokens and the credentials of URLs. This is not enough for a text that may quote a task's arguments."""
    for pattern in _CREDENTIALS:
        text = pattern.sub(lambda match: match[0] if match.lastgroup == "kept" else MASK, text)
    return text


@dataclass
class _Repeats:
    count: int = 0
    until: float = float("-inf")


@lru_cache(maxsize=200)
def _get_repeats(_text: str) -> _Repeats:
    return _Repeats()


def reset_repeats() -> None:
    """Allow every text to be logged again."""
    _get_repeats.cache_clear()


class ClientLog(logging.LoggerAdapter[logging.Logger]):
    """Passes each line to the application's handlers, and to standard error unless one of them writes there."""

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        text = str(msg) % args if args else str(msg)
        if kwargs.get("exc_info") and (error := sys.exception()):
            text += _format_traceback(error)
        text = excerpt(mask_credentials(text), MAX_LENGTH)

        repeats = _get_repeats(text)
        now = time.monotonic()
        if now >= repeats.until:
            repeats.count = 0
            repeats.until = now + REPEAT_SECONDS
        repeats.count += 1
        if repeats.count == MAX_REPEATS:
            text += f" (Repeats are not logged for up to {REPEAT_SECONDS // 60} minutes.)"
        if repeats.count <= MAX_REPEATS:
            Context().run(self.write, level, text)  # In a task's context, the line would count as its logged error.

    def write(self, level: int, text: str) -> None:
        logger = self.logger
        with suppress(Exception):  # Filters and handlers are the application's code.
            if logger.isEnabledFor(level) and logger.hasHandlers():
                record = logger.makeRecord(logger.name, level, __file__, 0, text, (), None)
                logger.handle(record)
                if logger.filter(record) and _reaches_standard_error(logger, record):
                    return
        line = _FORMATTER.format(logging.LogRecord(logger.name, level, __file__, 0, text, (), None))
        if stream := sys.__stderr__:  # Celery redirects sys.stderr to a logger.
            with suppress(OSError, ValueError, RuntimeError):  # It is closed, or a signal has interrupted a write.
                stream.write(f"{line}\n")
                stream.flush()


def _reaches_standard_error(logger: logging.Logger, record: logging.LogRecord) -> bool:
    for handler in logger.handlers:
        if isinstance(handler, logging.StreamHandler) and record.levelno >= handler.level:
            with suppress(Exception):  # Its stream is not a file, or its format needs another field.
                if os.path.sameopenfile(handler.stream.fileno(), 2) and handler.filter(record):
                    return bool(handler.format(record))
    return logger.propagate and logger.parent is not None and _reaches_standard_error(logger.parent, record)


def _format_traceback(error: BaseException) -> str:
    """Leave out the error's message, which may quote a task's arguments."""
    lines = [
        f'\n  File "{frame.f_code.co_filename}", line {number}, in {frame.f_code.co_name}'
        for frame, number in walk_tb(error.__traceback__)
    ]
    cause = f": {os.strerror(error.errno)}" if isinstance(error, OSError) and isinstance(error.errno, int) else ""
    return f"{''.join(lines[-MAX_FRAMES:])}\n{qualified_name(type(error))}{cause}"


log = ClientLog(logging.getLogger("deadletters.client"))


def log_hook_errors(hook: Callable[..., None]) -> Callable[..., None]:
    """Decorate a hook whose caller would discard its exception, or pass it to a logger that may be disabled."""

    @wraps(hook)
    def call(*args: Any, **kwargs: Any) -> None:
        try:
            hook(*args, **kwargs)
        except Exception:
            log.exception("A task could not be observed, so its failure may be missed.")
            raise

    return call
