"""Mask the secrets in a JSON text without changing the digits of its numbers."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from deadletters.common.text import truncate
from queues.core.payloads import PLACEHOLDER_KEY, measure_depth
from queues.core.redaction import MASK, is_secret, mask, mask_text

MAX_DEPTH = 150
"""The deepest nesting that is parsed. This exceeds the default limit for payloads."""
PREVIEW_LENGTH = 4_000
"""Characters shown of a text that is too long or too deep to parse."""

_encode = json.JSONEncoder(ensure_ascii=False).encode
# Starting only at unescaped quotes keeps the scan linear.
_CONTAINER_KEY = re.compile(r'(?<!\\)"(?P<key>(?:[^"\\]|\\.)*+)"(?=\s*:\s*[\[{])')


@dataclass(frozen=True, slots=True)
class RawJSON:
    """Serialized JSON, such as a number with its exact digits, that `dump_json` writes unchanged."""

    text: str


def mask_json(text: str, key: str | None = None, *, max_characters: int) -> RawJSON:
    """Mask a valid JSON text, or only the value of its top-level `key` if it has that key.

    A text longer than `max_characters` or deeper than `MAX_DEPTH` is replaced by an object with its size under
    `PLACEHOLDER_KEY` and its masked beginning under "preview".
    """
    depth = measure_depth(text) if len(text) <= max_characters else 0
    if len(text) > max_characters or depth > MAX_DEPTH:
        size = f"truncated: {len(text):,} characters" + (f", {depth:,} levels" if depth else "")
        return RawJSON(dump_json({PLACEHOLDER_KEY: size, "preview": mask_json_prefix(text, PREVIEW_LENGTH)}))
    value = json.loads(text, parse_int=RawJSON, parse_float=RawJSON)
    if key is not None and isinstance(value, dict):
        value = value.get(key, value)
    return RawJSON(dump_json(mask(value)))


def dump_json(value: Any) -> str:
    """Serialize a value, which may contain `RawJSON`, as compact JSON."""
    if isinstance(value, RawJSON):
        return value.text
    if isinstance(value, Mapping):
        return "{" + ",".join(f"{_encode(key)}:{dump_json(child)}" for key, child in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ",".join(map(dump_json, value)) + "]"
    return _encode(value)


def mask_json_prefix(text: str, limit: int) -> str:
    """Mask the first `limit` characters of a JSON text without parsing it.

    The result stops at the first secret key that holds an object or array, because the end of that value is unknown.
    """
    prefix = truncate(text, limit)
    for match in _CONTAINER_KEY.finditer(prefix):
        if is_secret(match["key"]):
            return mask_text(prefix[: match.end()]) + f": {MASK} …"
    return mask_text(prefix)
