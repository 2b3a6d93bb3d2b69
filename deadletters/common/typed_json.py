"""Store headers and properties as jsonb without losing their types.

A value that jsonb cannot hold becomes an object with one key that names its type, such as `{"$decimal": "1.50"}`.
Text stays readable wherever possible, so that secrets in it are masked like any others.
"""

from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any
from uuid import UUID

from deadletters.common.text import is_storable_text, make_storable, safe_str

MAX_DEPTH = 110
APPROXIMATE = "$approximate"
"""Marks the text that replaces a value of an unsupported type, or one that is nested more deeply than `MAX_DEPTH`."""
_MAX_INTEGER_BITS = 3_000

_DECODERS: Mapping[str, Callable[[Any], Any]] = {
    "$bytes": str.encode,
    "$base64": b64decode,
    "$text": lambda text: text.encode("ascii").decode("unicode_escape"),
    "$float": float,
    "$decimal": Decimal,
    "$datetime": datetime.fromisoformat,
    "$date": date.fromisoformat,
    "$time": time.fromisoformat,
    "$uuid": UUID,
    "$hex": lambda digits: int(digits, 16),
    APPROXIMATE: str,
    "$pairs": lambda pairs: {decode(key): decode(value) for key, value in pairs},
}


def encode(value: Any, depth: int = MAX_DEPTH) -> Any:  # noqa: C901 - one case per type
    """Return a JSON value that PostgreSQL can store and `decode` can restore.

    `depth` is the number of nesting levels that remain. Deeper containers and unsupported types are kept only as text.
    """
    match value:
        case str():
            return value if is_storable_text(value) else {"$text": value.encode("unicode_escape").decode("ascii")}
        case int() if value.bit_length() > _MAX_INTEGER_BITS:  # Python and jsonb both limit decimal digits.
            return {"$hex": hex(value)}
        case None | int():
            return value
        case bytes() | bytearray():
            with suppress(UnicodeDecodeError):
                if is_storable_text(text := value.decode()):
                    return {"$bytes": text}
            return {"$base64": b64encode(value).decode()}
        case float():
            # jsonb has no NaN or infinity, and would return 1e+20 as an integer. It also drops the sign of -0.0, so
            # zeros are tagged too.
            is_plain_number = value and repr(value).lstrip("-").replace(".", "").isdigit()
            return value if is_plain_number else {"$float": repr(value)}
        case Decimal():
            return {"$decimal": str(value)}
        case datetime():
            return {"$datetime": value.isoformat()}
        case date() | time():
            return {"$date" if isinstance(value, date) else "$time": value.isoformat()}
        case UUID():
            return {"$uuid": str(value)}
        case list() | tuple() if depth:
            return [encode(item, depth - 1) for item in value]
        case Mapping() if depth:
            if all(map(is_storable_text, value)) and not _is_tagged(value):
                return {key: encode(item, depth - 1) for key, item in value.items()}
            # A JSON object cannot have these keys, or `decode` would mistake the mapping for a tagged value.
            return {"$pairs": [[encode(key, 0), encode(item, depth - 1)] for key, item in value.items()]}
    return {APPROXIMATE: make_storable(safe_str(value))}


def decode(value: Any) -> Any:
    """Return the original of a value that `encode` returned."""
    if isinstance(value, list):
        return [decode(item) for item in value]
    if not isinstance(value, dict):
        return value
    if _is_tagged(value):
        ((tag, content),) = value.items()
        return _DECODERS[tag](content)
    return {key: decode(item) for key, item in value.items()}


def _is_tagged(value: Mapping[Any, Any]) -> bool:
    """Return True if a mapping has the form of an encoded value, with a type tag such as "$decimal" as its only key."""
    return len(value) == 1 and next(iter(value)) in _DECODERS
