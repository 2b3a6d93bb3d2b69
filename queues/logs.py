"""Loggers that mask what they log. Errors, including PostgreSQL's, often quote the message that caused them."""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

import structlog
from django.db import connection, transaction
from psycopg.pq import TransactionStatus

from deadletters.common.log_records import is_own_logging
from queues.masking.text import mask_and_truncate, mask_text

MAX_VALUE_LENGTH = 2_000
"""Characters that are logged of a value. The event and its traceback are not truncated."""


def get_logger(name: str) -> Any:
    """Return a structlog logger that masks each event before the project's own processors receive it.

    An exception is passed on as text, under the key "exception". A renderer that received the exception itself could
    print its local variables.
    """
    processors: list[Any] = [structlog.processors.format_exc_info, mask_event, _disable_exc_info]
    return structlog.wrap_logger(_Output(name), processors, structlog.stdlib.BoundLogger)


@contextmanager
def own_logging() -> Iterator[None]:
    """Ignore the errors of log handlers and monitors, and keep the block's records from making dead letters."""
    token = is_own_logging.set(True)
    try:
        with suppress(Exception, SystemExit), _protect_transaction():
            yield
    finally:
        is_own_logging.reset(token)


def _protect_transaction() -> AbstractContextManager[None]:
    """Return a savepoint if a log handler that writes to the database could abort the caller's transaction."""
    if not connection.in_atomic_block or connection.needs_rollback or connection.vendor != "postgresql":
        return nullcontext()
    is_usable = connection.connection and connection.connection.info.transaction_status == TransactionStatus.INTRANS
    return transaction.atomic() if is_usable else nullcontext()


class _Output:
    """Passes events to structlog if the project has configured it. Otherwise structlog would bypass `logging`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.structured = structlog.get_logger(name)

    def __getattr__(self, method: str) -> Callable[..., None]:
        if method not in ("debug", "info", "warning", "error", "exception", "critical"):
            raise AttributeError(method)
        return partial(self.write, method)

    def write(self, method: str, /, event: str, **values: Any) -> None:
        with own_logging():
            if structlog.is_configured():
                getattr(self.structured, method)(event, **values)
                return
            values.pop("exc_info", None)
            trace = f"\n{values.pop('exception')}" if "exception" in values else ""
            details = "".join(f" {key}={value!r}" for key, value in values.items()) + trace
            # Monitors group records by their template, so the event belongs in it.
            template = event.replace("%", "%%") + "%s"
            log_method = getattr(logging.getLogger(self.name), method)
            log_method(template, details, exc_info=False)


def mask_event(_logger: Any, _method: str, event: Any) -> Any:
    """Mask the texts of an event. This is a structlog processor, and belongs after `format_exc_info`."""
    for key, value in event.items():
        if isinstance(value, str):
            if key in ("event", "exception"):
                event[key] = mask_text(value)
            else:
                event[key] = mask_and_truncate(value, MAX_VALUE_LENGTH)
    return event


def _disable_exc_info(_logger: Any, method: str, event: Any) -> Any:
    return {**event, "exc_info": False} if method == "exception" else event
