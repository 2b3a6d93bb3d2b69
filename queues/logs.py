"""Loggers that mask secrets, and that cannot make their caller fail.

Masking is needed because errors, including PostgreSQL's, often quote the payload that caused them. `get_logger` returns
a logger that masks each event with `mask_event`. `_Output` then writes the event, inside the context manager
`own_logging`, which suppresses the errors of log handlers.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

from django.db import connection, transaction
from django.utils.functional import SimpleLazyObject
from psycopg.pq import TransactionStatus

from deadletters.common.log_records import is_own_logging
from deadletters.common.text import escape_controls, escape_line
from queues.masking.text import mask_and_truncate, mask_text

MAX_VALUE_LENGTH = 2_000
"""Longer string values are truncated to this many characters. The event name and the traceback are never truncated."""


def get_logger(name: str) -> Any:
    """Return a structlog logger that masks each event before the project's own processors receive it.

    An exception is passed on as masked text, under the key "exception". A renderer that received the exception object
    could print the local variables of its frames, which are not masked.
    """
    return SimpleLazyObject(partial(_create_logger, name))


def _create_logger(name: str) -> Any:
    import structlog  # Too slow to import when Django starts.

    output = _Output(name, structlog.get_logger(name), structlog.is_configured)
    processors: list[Any] = [structlog.processors.format_exc_info, mask_event, _disable_exc_info]
    return structlog.wrap_logger(output, processors, structlog.stdlib.BoundLogger)


@contextmanager
def own_logging() -> Iterator[None]:
    """Wrap a block in which Deadletters itself logs, so that the logging cannot affect the message being handled.

    Exceptions from the block, such as those of a broken log handler or error monitor, are suppressed.

    Deadletters can treat an error that a handler or task logs as a failure, and create a dead letter for it. Records
    that are logged in this block are exempt from that.
    """
    token = is_own_logging.set(True)
    try:
        with suppress(Exception, SystemExit), _protect_transaction():
            yield
    finally:
        is_own_logging.reset(token)


def _protect_transaction() -> AbstractContextManager[None]:
    """Return a savepoint if the caller is in a usable PostgreSQL transaction, and otherwise a no-op context manager.

    A log handler may write to the database. Without the savepoint, its failed query would abort the transaction.
    """
    if not connection.in_atomic_block or connection.needs_rollback or connection.vendor != "postgresql":
        return nullcontext()
    # INTRANS means that the transaction is open, has not failed, and is not running a query.
    is_usable = connection.connection and connection.connection.info.transaction_status == TransactionStatus.INTRANS
    return transaction.atomic() if is_usable else nullcontext()


class _Output:
    """The destination of masked log events: structlog if the project has configured it, and otherwise `logging`.

    Unconfigured, structlog prints to standard output and would bypass the project's LOGGING setting.
    """

    def __init__(self, name: str, structured: Any, is_configured: Callable[[], bool]) -> None:
        self.name = name
        self.structured = structured
        self.is_configured = is_configured

    def __getattr__(self, method: str) -> Callable[..., None]:
        if method not in ("debug", "info", "warning", "error", "exception", "critical"):
            raise AttributeError(method)
        return partial(self.write, method)

    def write(self, method: str, /, event: str, **values: Any) -> None:
        with own_logging():
            if self.is_configured():
                getattr(self.structured, method)(event, **values)
                return
            values.pop("exc_info", None)
            trace = f"\n{values.pop('exception')}" if "exception" in values else ""
            details = "".join(f" {key}={value!r}" for key, value in values.items()) + trace
            # Error monitors group records by their format string, so the event name goes there and the values do not.
            template = event.replace("%", "%%") + "%s"
            log_method = getattr(logging.getLogger(self.name), method)
            log_method(template, details, exc_info=False)


def mask_event(_logger: Any, _method: str, event: Any) -> Any:
    """Mask secrets and escape control characters in the string values of a log event.

    Put this structlog processor after `format_exc_info`.
    """
    for key, value in event.items():
        if isinstance(value, str):
            if key in ("event", "exception"):
                event[key] = escape_controls(mask_text(value))
            else:
                event[key] = escape_line(mask_and_truncate(value, MAX_VALUE_LENGTH))
    return event


def _disable_exc_info(_logger: Any, method: str, event: Any) -> Any:
    """Stop `log.exception()` from attaching the unmasked exception again. The event already has its masked text."""
    return {**event, "exc_info": False} if method == "exception" else event
