"""Take a JSON object apart and put it together, so that the members that are not changed keep their exact text."""

import json
from collections.abc import Mapping
from typing import Any

from queues.core.payloads import iter_members

_DECODER = json.JSONDecoder()


def load_object(text: str | bytes) -> dict[str, Any]:
    """Return the members of a JSON object in UTF-8. Any other text has none."""
    try:
        value = json.loads(text.decode() if isinstance(text, bytes) else text)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def split_object(text: str) -> dict[str, str]:
    """Like `load_object`, with the JSON text of each value."""
    if not load_object(text):
        return {}
    try:
        return {name: value_text for name, _value, value_text in iter_members(text, _DECODER)}
    except RecursionError:
        return {}


def join_object(members: Mapping[str, str]) -> str:
    """Reverse `split_object`."""
    return "{" + ",".join(f"{json.dumps(name)}:{text}" for name, text in members.items()) + "}"
