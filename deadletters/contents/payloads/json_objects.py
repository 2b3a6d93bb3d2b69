"""Split a JSON object into its fields and join them again, keeping the exact text of every unchanged value.

Decoding and re-encoding the whole object could alter values, for example by rounding a long decimal number.
"""

import json
from collections.abc import Mapping
from typing import Any

from queues.core.payloads import iter_members

_DECODER = json.JSONDecoder()


def load_object(text: str | bytes) -> dict[str, Any]:
    """Parse a JSON object. Return {} if the text is invalid JSON or is not an object. Bytes must be UTF-8."""
    try:
        value = json.loads(text.decode() if isinstance(text, bytes) else text)
    except ValueError, RecursionError:
        return {}
    return value if isinstance(value, dict) else {}


def get_text(fields: object, name: str) -> str:
    """Return `fields[name]` as text, decoding bytes.

    Return "" if the value is missing or has another type, or if `fields` is not a mapping.
    """
    value = fields.get(name) if isinstance(fields, Mapping) else None
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    return value if isinstance(value, str) else ""


def split_object(text: str) -> dict[str, str]:
    """Return a JSON object as `{key: original JSON text of the value}`, or {} if the text is not a valid object."""
    if not load_object(text):
        return {}
    try:
        return {name: value_text for name, _value, value_text in iter_members(text, _DECODER)}
    except RecursionError:
        return {}


def join_object(members: Mapping[str, str]) -> str:
    """Build the text of a JSON object from `{key: JSON text of the value}`. This reverses `split_object`."""
    return "{" + ",".join(f"{json.dumps(name)}:{text}" for name, text in members.items()) + "}"
