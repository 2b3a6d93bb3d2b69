"""The result of a framework's reader, and functions that read values of any type without raising."""

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import dropwhile
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.tracebacks import HEADER

_TYPE_HEADERS = (
    *("MT-Fault-MessageType", "NServiceBus.EnclosedMessageTypes", "__TypeId__"),
    *("ce-type", "ce_type", "task", "type"),
)
_MAX_COUNT_DIGITS = 9


@dataclass(frozen=True, kw_only=True)
class Report:
    """What a framework has recorded about a failed message. An empty value means unknown.

    Attributes:
        failed_at: An aware datetime.
        queue: The queue where the message failed.
        queue_suffixes: The endings that the framework adds to that queue's name to name its dead-letter queues.
        is_moved_by_framework: The framework itself moves a failed message to a fixed queue, without the broker's help.
    """

    failure: Failure | None = None
    type: str = ""
    failed_at: datetime | None = None
    attempts: int = 0
    queue: str = ""
    queue_suffixes: tuple[str, ...] = ()
    is_moved_by_framework: bool = False

    def find_queue(self, dead_letter_queue: str) -> str:
        """Return the queue where the message failed, or an empty string."""
        if self.queue:
            return self.queue
        for suffix in self.queue_suffixes:
            if dead_letter_queue.endswith(suffix):
                return dead_letter_queue.removesuffix(suffix)
        return ""


def get_message_type(headers: Mapping[str, Any]) -> str:
    """Return the type that a framework recorded, without any .NET assembly name, or an empty string."""
    names = (get_text(headers, name) for name in _TYPE_HEADERS)
    type_names = next(filter(None, names), "")
    first_type = type_names.partition(";")[0]
    return first_type.partition(", ")[0]


def get_text(fields: object, name: str) -> str:
    value = fields.get(name) if isinstance(fields, Mapping) else None
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    return value if isinstance(value, str) else ""


def get_count(fields: object, name: str) -> int | None:
    """Return an integer, which is text on a broker whose headers have no types."""
    value = fields.get(name) if isinstance(fields, Mapping) else None
    if isinstance(value, int):
        return value
    text = get_text(fields, name)
    return int(text) if text.isdecimal() and len(text) <= _MAX_COUNT_DIGITS else None


def get_number(fields: Mapping[str, Any], name: str) -> int | None:
    return parse_number(fields.get(name))


def parse_number(value: object) -> int | None:
    """Return an integer that is given in digits, or in binary as Java writes it.

    Digits come first. No real partition, offset or time is so large that all of its bytes are ASCII digits.
    """
    text = value.decode("latin-1") if isinstance(value, bytes) else value
    if isinstance(text, str) and re.fullmatch(r"-?[0-9]{1,19}", text):
        return int(text)
    if isinstance(value, bytes) and 0 < len(value) <= 8:
        return int.from_bytes(value, signed=True)
    return value if isinstance(value, int) else None


def parse_time(value: object) -> datetime | None:
    if isinstance(value, str):
        with suppress(ValueError):
            value = datetime.fromisoformat(value)
    if not isinstance(value, datetime):
        return None
    return value if value.tzinfo else value.replace(tzinfo=UTC)


def read_traceback(text: str) -> Failure | None:
    if not text:
        return None
    last_lines = f"\n{text}".rpartition(f"\n{HEADER}\n")[2].splitlines()
    summary = "\n".join(dropwhile(lambda line: line.startswith(" "), last_lines))
    if summary and text.startswith(HEADER):
        return Failure(message=summary, trace=text)
    return Failure.from_stored(text, None)


def parse_epoch(value: object) -> datetime | None:
    """Read seconds or milliseconds since 1970. Return None for anything but a time between 2001 and 2286."""
    if isinstance(value, int):
        for seconds in (value, value / 1000):
            if 10**9 <= seconds < 10**10:
                return datetime.fromtimestamp(seconds, UTC)
    return None


def build_dotnet_failure(*, exception_type: str, message: str, trace: str) -> Failure | None:
    if exception_type and trace.startswith(exception_type):  # The trace is the complete Exception.ToString().
        return Failure.from_stored(trace, None)
    summary = ": ".join(filter(None, [exception_type, message]))
    if trace.startswith("at "):  # MassTransit trims the indentation by which frames are recognised.
        trace = f"   {trace}"
    return Failure(message=summary, trace=trace) if summary or trace else None
