"""Convert arbitrary Python values to size-limited JSON for diagnostics. The conversion is lossy and never raises."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Any

from deadletters.common.text import excerpt, safe_str, truncation_marker, unprintable

OMITTED = "… (truncated)"
_MAX_BITS = 3_300
"""About 1,000 digits, well below Python's limit of 4,300 for converting an integer to a string."""
_NODE_COST = 8
"""The characters deducted for every value, so that many empty values also exhaust the limit."""


@dataclass(kw_only=True)
class SizeLimit:
    """The limits of one conversion.

    Attributes:
        characters: The approximate output size that remains. The conversion decreases it.
        items: The maximum length of each collection.
        depth: The maximum nesting depth.
    """

    characters: int
    items: int
    depth: int

    def take(self, text: str) -> str:
        """Escape `text`, truncate it to the remaining size and deduct its length."""
        result = excerpt(text, max(self.characters, 0))
        self.characters -= len(result)
        return result


def to_json_safe(value: Any, limit: SizeLimit) -> Any:
    """Return a JSON value that PostgreSQL accepts. Unsupported values become strings, and truncation is marked."""
    return _convert_or_describe(value, limit, limit.depth)


def _convert_or_describe(value: Any, limit: SizeLimit, depth: int) -> Any:
    try:
        return _convert(value, limit, depth)
    except Exception as exc:  # Iterating over a custom collection can raise.
        return limit.take(unprintable(value, exc))


def pairs_to_json_safe(pairs: Iterable[tuple[Any, Any]], limit: SizeLimit) -> dict[str, Any]:
    """Convert (key, value) pairs to a JSON object. If a key is repeated, its first value wins."""
    result: dict[str, Any] = {}
    for key, value in pairs:
        if limit.characters <= 0:
            return {**result, "…": "truncated"}
        name = limit.take(safe_str(key))
        if name not in result:
            result[name] = to_json_safe(value, limit)
    return result


def _convert(value: Any, limit: SizeLimit, depth: int) -> Any:
    limit.characters -= _NODE_COST
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, int):
        return _convert_int(value, limit)
    if isinstance(value, float):
        return value if math.isfinite(value) else f"{value} (not a JSON number)"
    if isinstance(value, str):
        return limit.take(value)
    if depth <= 0 or limit.characters <= 0:
        limit.characters -= len(OMITTED)
        return OMITTED
    if isinstance(value, Mapping):
        return _convert_mapping(value, limit, depth - 1)
    if isinstance(value, list | tuple | set | frozenset):
        return _convert_collection(value, limit, depth - 1)
    return limit.take(safe_str(value))


def _convert_int(value: int, limit: SizeLimit) -> int | str:
    if value.bit_length() > _MAX_BITS:
        return f"{value.bit_length():,}-bit number"
    limit.characters -= value.bit_length() // 3  # A decimal digit holds about three bits.
    return value


def _convert_mapping(value: Mapping[Any, Any], limit: SizeLimit, depth: int) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for key, item in islice(value.items(), limit.items):
        if limit.characters <= 0:
            break
        result[limit.take(safe_str(key))] = _convert_or_describe(item, limit, depth)
    else:
        if len(value) <= limit.items:  # Neither limit was exceeded, so no truncation marker is needed.
            return result
    return {**result, "…": f"truncated, {len(value):,} keys"}


def _convert_collection(value: Any, limit: SizeLimit, depth: int) -> list[Any]:
    result: list[Any] = []
    for item in islice(value, limit.items):
        if limit.characters <= 0:
            break
        result.append(_convert_or_describe(item, limit, depth))
    else:
        if len(value) <= limit.items:
            return result
    return [*result, truncation_marker(len(value), "items")]
