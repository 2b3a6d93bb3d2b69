"""Take a JSON object apart and put it together, so that the members that are not changed keep their exact text."""

import json
import re
from collections.abc import Mapping
from typing import Any

_SEPARATOR = re.compile(r"[ \t\r\n]*[{:,]?[ \t\r\n]*")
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
    members = {}
    position = _skip_separator(text, 0)
    try:
        while text[position] != "}":
            name, end = _DECODER.raw_decode(text, position)
            start = _skip_separator(text, end)
            _value, end = _DECODER.raw_decode(text, start)
            members[name] = text[start:end]
            position = _skip_separator(text, end)
    except RecursionError:
        return {}
    return members


def join_object(members: Mapping[str, str]) -> str:
    """Reverse `split_object`."""
    return "{" + ",".join(f"{json.dumps(name)}:{text}" for name, text in members.items()) + "}"


def _skip_separator(text: str, position: int) -> int:
    separator = _SEPARATOR.match(text, position)
    return separator.end() if separator else position
