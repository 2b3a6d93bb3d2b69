"""Define `Report`, the failure details that a framework has recorded, and helpers for reading header values.

Any producer can write a header, so the helpers return an empty value for unexpected input instead of raising.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import dropwhile
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.tracebacks import HEADER
from deadletters.contents.payloads.json_objects import get_text

_TYPE_HEADERS = (
    *("MT-Fault-MessageType", "NServiceBus.EnclosedMessageTypes", "__TypeId__"),  # MassTransit, NServiceBus, Spring
    *("ce-type", "ce_type", "task", "type"),  # CloudEvents in two spellings, Celery, and a generic name
)
_MAX_COUNT_DIGITS = 9


@dataclass(frozen=True, kw_only=True)
class Report:
    """The details that a messaging framework has recorded about a failed message. An empty value means unknown.

    Attributes:
        failed_at: An aware datetime.
        queue: The queue where the message failed.
        queue_suffixes: The suffixes, such as "_error", that turn a queue's name into its dead-letter queue's name.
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
        """Return the queue where the message failed, or "" if it is unknown.

        If the framework did not record the queue, derive it from the dead-letter queue: "orders_error" gives "orders".
        """
        if self.queue:
            return self.queue
        for suffix in self.queue_suffixes:
            if dead_letter_queue.endswith(suffix):
                return dead_letter_queue.removesuffix(suffix)
        return ""


def get_message_type(headers: Mapping[str, Any]) -> str:
    """Return the message type from the first known type header, or "" if there is none.

    .NET frameworks can list several types with their assemblies: "Shop.Charge, Shop;Shop.IEvent" gives "Shop.Charge".
    """
    names = (get_text(headers, name) for name in _TYPE_HEADERS)
    type_names = next(filter(None, names), "")
    first_type = type_names.partition(";")[0]
    return first_type.partition(", ")[0]


def get_count(fields: object, name: str) -> int | None:
    """Return `fields[name]` as an integer, or None if it is missing or invalid.

    Text such as "3" is converted, because some brokers carry only text.
    """
    value = fields.get(name) if isinstance(fields, Mapping) else None
    if isinstance(value, int):
        return value
    text = get_text(fields, name)
    return int(text) if text.isdecimal() and len(text) <= _MAX_COUNT_DIGITS else None


def get_number(fields: Mapping[str, Any], name: str) -> int | None:
    """Return `fields[name]` as an integer, or None. Unlike `get_count`, this also reads binary and 64-bit values."""
    return parse_number(fields.get(name))


def parse_number(value: object) -> int | None:
    """Convert a header value to an integer, or return None if it is not a number.

    The value can be an int, decimal text, or up to 8 bytes of big-endian binary, which Java clients write.
    """
    # Bytes such as b"42" could be text or binary. Assume text: as binary, they would be an unrealistically large
    # partition, offset or timestamp.
    text = value.decode("latin-1") if isinstance(value, bytes) else value
    if isinstance(text, str) and re.fullmatch(r"-?[0-9]{1,19}", text):
        return int(text)
    if isinstance(value, bytes) and 0 < len(value) <= 8:
        return int.from_bytes(value, signed=True)
    return value if isinstance(value, int) else None


def parse_time(value: object) -> datetime | None:
    """Convert a datetime or ISO 8601 text to an aware datetime, assuming UTC by default. Otherwise return None."""
    if isinstance(value, str):
        with suppress(ValueError):
            value = datetime.fromisoformat(value)
    if not isinstance(value, datetime):
        return None
    return value if value.tzinfo else value.replace(tzinfo=UTC)


def read_traceback(text: str) -> Failure | None:
    """Convert a stack trace to a `Failure`, or return None if the text is empty.

    For a Python traceback, the failure's message is the final exception, such as "KeyError: 'id'".
    """
    if not text:
        return None
    # Chained exceptions repeat the "Traceback" header. Take the lines after the last header, and skip the indented
    # frames.
    last_lines = f"\n{text}".rpartition(f"\n{HEADER}\n")[2].splitlines()
    summary = "\n".join(dropwhile(lambda line: line.startswith(" "), last_lines))
    if summary and text.startswith(HEADER):
        return Failure(message=summary, trace=text)
    return Failure.from_stored(text, None)


def parse_epoch(value: object) -> datetime | None:
    """Convert a Unix time in seconds or milliseconds to a datetime.

    The unit is guessed: the result must be in the years 2001 to 2286. Return None for any other value.
    """
    if isinstance(value, int):
        for seconds in (value, value / 1000):
            if 10**9 <= seconds < 10**10:
                return datetime.fromtimestamp(seconds, UTC)
    return None


def build_dotnet_failure(*, exception_type: str, message: str, trace: str) -> Failure | None:
    """Combine the parts of a .NET exception into a `Failure`. Return None if all three are empty."""
    if exception_type and trace.startswith(exception_type):  # The trace is the complete Exception.ToString().
        return Failure.from_stored(trace, None)
    summary = ": ".join(filter(None, [exception_type, message]))
    if trace.startswith("at "):  # Frames are recognised by their indentation, which MassTransit strips here.
        trace = f"   {trace}"
    return Failure(message=summary, trace=trace) if summary or trace else None
