"""Loggers that mask what they log. Errors, including PostgreSQL's, often quote the message that caused them."""

from typing import Any

import structlog

from queues.masking.text import mask_and_truncate, mask_text

MAX_VALUE_LENGTH = 2_000
"""Characters that are logged of a value. The event and its traceback are not truncated."""


def get_logger(name: str) -> Any:
    """Return a structlog logger that masks each event before the project's own processors receive it.

    An exception is passed on as text, under the key "exception". A renderer that received the exception itself could
    print its local variables.
    """
    processors: list[Any] = [structlog.processors.format_exc_info, mask_event, _disable_exc_info]
    return structlog.wrap_logger(structlog.get_logger(name), processors, structlog.stdlib.BoundLogger)


def mask_event(_logger: Any, _method: str, event: Any) -> Any:
    """Mask the texts of an event. This is a structlog processor, and belongs after `format_exc_info`."""
    for key, value in event.items():
        if isinstance(value, str):
            is_whole = key in ("event", "exception")
            event[key] = mask_text(value) if is_whole else mask_and_truncate(value, MAX_VALUE_LENGTH)
    return event


def _disable_exc_info(_logger: Any, method: str, event: Any) -> Any:
    return {**event, "exc_info": False} if method == "exception" else event
