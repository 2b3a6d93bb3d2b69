"""Serialize Python values to JSON without losing information."""

import dataclasses
import json
import math
import re
from collections.abc import Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from django.utils.duration import duration_iso_string
from django.utils.functional import Promise

from deadletters.common.text import excerpt, safe_str
from queues.core.exceptions import InvalidMessage

_SURROGATE_PAIR = re.compile(r"[\ud800-\udbff][\udc00-\udfff]")
"""Matches a UTF-16 high surrogate followed by a low one, such as U+D83D U+DE00."""


class PayloadEncoder(json.JSONEncoder):
    """The default JSON_ENCODER. Subclass it and override `default` to support more types.

    Unlike `DjangoJSONEncoder`, it keeps microseconds. Handlers receive the JSON form, not the original object:

    | Type | JSON form | Parse with |
    |---|---|---|
    | `UUID` | `"0f0ee6ee-7d5c-4c8a-9d2a-6a1b8e3a52d4"` | `UUID` |
    | `Decimal` | `"19.90"`, with every digit | `Decimal` |
    | `datetime`, `date`, `time` | `"2030-01-02T03:04:05.000006+05:30"`; no offset if naive | `fromisoformat` |
    | `timedelta` | `"P1DT02H00M00.000003S"` | `django.utils.dateparse.parse_duration` |
    | `Enum` | The member's value | The enum class |
    | Dataclass | An object of its fields | |
    | `tuple` | An array | |
    | `frozendict` | An object | |
    | Lazy translation | A string | |
    """

    def default(self, o: Any) -> Any:
        """Return the JSON form of `o`, or raise `TypeError` if its type is not supported."""
        if isinstance(o, UUID | Decimal | Promise):
            return str(o)
        if isinstance(o, time) and o.tzinfo is not None and o.utcoffset() is None:
            raise ValueError("a time in a named time zone has no UTC offset; use a datetime")
        if isinstance(o, date | time):
            return o.isoformat()
        if isinstance(o, timedelta):
            return duration_iso_string(o)
        if isinstance(o, Enum):
            return o.value
        if dataclasses.is_dataclass(o) and not isinstance(o, type):
            return {field.name: getattr(o, field.name) for field in dataclasses.fields(o)}
        return super().default(o)


def serialize(payload: Any, encoder: json.JSONEncoder, *, max_depth: int, max_bytes: int) -> bytes:
    """Return the payload as compact UTF-8 JSON.

    `json.dumps` alone is not enough: it silently converts keys to strings, and its errors do not name the field.

    Raises:
        InvalidMessage: A value has no exact JSON form, or the payload exceeds a limit. The error gives the path of the
            value, such as `payload["lines"][0]["price"]`.
    """
    converter = _Converter(encoder, max_depth=max_depth, max_bytes=max_bytes)
    try:
        text = json.dumps(converter.convert(payload), ensure_ascii=False, separators=(",", ":"))
    except (TypeError, ValueError, RecursionError) as exc:
        field = "payload" + "".join(f"[{json.dumps(key, ensure_ascii=False)}]" for key in converter.path)
        raise InvalidMessage(f"{excerpt(field, 300)} is not JSON: {excerpt(str(exc), 300)}") from exc
    # UTF-8 cannot encode a lone surrogate, but its backslash escape is valid JSON.
    return text.encode("utf-8", "backslashreplace")


class _Converter:
    """Converts one payload to dicts, lists and scalars that `json.dumps` can write without loss.

    Attributes:
        path: The keys and indexes that lead to the value being converted, for error messages.
        min_size: A lower bound on the size of the JSON so far. A small structure can refer to the same objects so
            often that its JSON would be huge. Checking this bound stops such a conversion early.
    """

    def __init__(self, encoder: json.JSONEncoder, *, max_depth: int, max_bytes: int) -> None:
        self.encoder = encoder
        self.max_depth = max_depth
        self.max_bytes = max_bytes
        self.path: list[str | int] = []
        self.min_size = 0

    def convert(self, value: Any) -> Any:
        self.min_size += len(value) + 1 if isinstance(value, str) else 1
        if self.min_size > self.max_bytes:
            raise InvalidMessage(f"the payload has more than {self.max_bytes:,} bytes")
        if value is None or isinstance(value, str | int | float):
            _check_scalar(value)
            return value
        if not isinstance(value, dict | frozendict | list | tuple):
            return self.convert(self.encoder.default(value))
        if len(self.path) >= self.max_depth:
            raise ValueError(f"the value nests deeper than {self.max_depth} levels")
        if isinstance(value, list | tuple):
            return [self.convert_item(index, item) for index, item in enumerate(value)]
        _check_keys(value)
        return {self.convert(key): self.convert_item(key, item) for key, item in value.items()}

    def convert_item(self, key: str | int, value: Any) -> Any:
        self.path.append(key)
        converted = self.convert(value)
        self.path.pop()  # Skipped on an error, so that `path` leads to the offending value.
        return converted


def _check_keys(value: Mapping[Any, Any]) -> None:
    """Raise `TypeError` for a key that JSON would silently convert to a string."""
    for key in value:
        if not isinstance(key, str):
            raise TypeError(f"keys must be strings, but the key {safe_str(key)} has type {type(key).__name__}")


def _check_scalar(value: str | float | None) -> None:
    """Raise `ValueError` if the value would not survive a round trip through JSON."""
    if isinstance(value, str) and not value.isascii() and _SURROGATE_PAIR.search(value):
        raise ValueError("the string has a surrogate pair, which JSON would merge into one character")
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"{value} is not a finite number")
    if isinstance(value, int):
        str(value)  # Raises ValueError if the integer has more digits than sys.get_int_max_str_digits().
