"""The client's logger, `log`, whose lines reach standard error however the application has configured logging.

The logger also masks credentials, and suppresses a line that keeps repeating.
"""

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
"""The maximum number of times that the same text is logged within `REPEAT_SECONDS`."""
REPEAT_SECONDS = 600
MAX_LENGTH = 5_000
MAX_FRAMES = 20

_CREDENTIALS = [
    SOURCE_TOKEN_PATTERN,
    TOKEN_PATTERN,
    # "user:secret" in "amqp://user:secret@host". It extends to the last @, because a password may contain an @.
    re.compile(r"(?<=://)(?:\S+(?=@)|(?P<kept>\S+))"),
    # "secret" in "password=secret".
    re.compile(r"(?<=password=)\S+"),
    # urllib can mistake a part of an unescaped password for the port or the host, and quote it in an error. Examples
    # are "Port could not be cast to integer value as 'secret'" and "'secret' does not appear to be an IPv4 or IPv6
    # address".
    re.compile(r"(?<=cast to integer value as ).+"),
    re.compile(r"""['"](?:.*(?= does not appear to be an IP| contains invalid characters under)|(?P<kept>.*))"""),
]
"""The patterns whose matches are masked. Text that matches a group named `kept` is left unchanged.

The `kept` groups are there for speed. They skip text without credentials, which the regular expression would otherwise
scan again from each later position.
"""
_FORMATTER = logging.Formatter("[%(asctime)s: %(levelname)s/%(name)s] %(message)s")


def mask_credentials(text: str) -> str:
    """Return `text` with Deadletters tokens and the credentials in URLs masked.

    Other secrets, such as those in a task's arguments, are not recognised.
    """
    for pattern in _CREDENTIALS:
        text = pattern.sub(lambda match: match[0] if match.lastgroup == "kept" else MASK, text)
    return text


@dataclass
class _Repeats:
    """How often a text has occurred in the current period, and the monotonic time at which that period ends."""

    count: int = 0
    until: float = float("-inf")


@lru_cache(maxsize=200)
def _get_repeats(_text: str) -> _Repeats:
    """Return the counter of a log line's repeats. `lru_cache` keeps one counter for each recent text."""
    return _Repeats()


def reset_repeats() -> None:
    """Forget which texts have been logged, so that none is suppressed as a repeat."""
    _get_repeats.cache_clear()


class ClientLog(logging.LoggerAdapter[logging.Logger]):
    """A logger that masks credentials, limits repeats, and makes sure that each line reaches standard error.

    Each line goes to the application's handlers. If none of them writes to standard error, it is also written there.
    """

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
            # Use an empty context, or `hooks.caught` would count the line as an error that the running task logged.
            Context().run(self.write, level, text)

    def write(self, level: int, text: str) -> None:
        logger = self.logger
        with suppress(Exception):  # Filters and handlers are the application's code.
            if logger.isEnabledFor(level) and logger.hasHandlers():
                record = logger.makeRecord(logger.name, level, __file__, 0, text, (), None)
                logger.handle(record)
                if logger.filter(record) and _reaches_standard_error(logger, record):
                    return
        # No handler has written the line to standard error, so write it there directly.
        line = _FORMATTER.format(logging.LogRecord(logger.name, level, __file__, 0, text, (), None))
        if stream := sys.__stderr__:  # Celery redirects sys.stderr to a logger.
            with suppress(OSError, ValueError, RuntimeError):  # It is closed, or a signal has interrupted a write.
                stream.write(f"{line}\n")
                stream.flush()


def _reaches_standard_error(logger: logging.Logger, record: logging.LogRecord) -> bool:
    """Return True if a handler of `logger`, or of a parent that it propagates to, writes `record` to standard error."""
    for handler in logger.handlers:
        if isinstance(handler, logging.StreamHandler) and record.levelno >= handler.level:
            # The stream may not be a file, or the format may need a field that the record lacks.
            with suppress(Exception):
                if os.path.sameopenfile(handler.stream.fileno(), 2) and handler.filter(record):
                    return bool(handler.format(record))
    return logger.propagate and logger.parent is not None and _reaches_standard_error(logger.parent, record)


def _format_traceback(error: BaseException) -> str:
    """Format a traceback without the exception's message, which may quote a task's arguments."""
    lines = [
        f'\n  File "{frame.f_code.co_filename}", line {number}, in {frame.f_code.co_name}'
        for frame, number in walk_tb(error.__traceback__)
    ]
    cause = f": {os.strerror(error.errno)}" if isinstance(error, OSError) and isinstance(error.errno, int) else ""
    return f"{''.join(lines[-MAX_FRAMES:])}\n{qualified_name(type(error))}{cause}"


log = ClientLog(logging.getLogger("deadletters.client"))


def log_hook_errors(hook: Callable[..., None]) -> Callable[..., None]:
    """Decorate a hook, such as a signal receiver, so that its exceptions are logged before they propagate.

    The hook's caller would otherwise discard the exception, or pass it to a logger that may be disabled.
    """

    @wraps(hook)
    def call(*args: Any, **kwargs: Any) -> None:
        try:
            hook(*args, **kwargs)
        except Exception:
            log.exception("A task could not be observed, so its failure may be missed.")
            raise

    return call
