"""Read and write JSON that anyone may have written, keeping the digits of its numbers and its duplicate keys."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

MAX_DEPTH = 150
"""The deepest nesting that is read. This exceeds the default limit for payloads."""

_encode = json.JSONEncoder(ensure_ascii=False).encode
_CONSTANTS = {"true": True, "false": False, "null": None}
_TOKEN = re.compile(
    r"""
    [ \t\r\n]*+
    (?: (?P<string> " (?> [^"\\]++ | \\["\\/bfnrt] | \\u[0-9a-fA-F]{4} )*+ " )
      | (?P<number> -?(?:0|[1-9][0-9]*+) (?>\.[0-9]++)?+ (?>[eE][+-]?[0-9]++)?+ )
      | (?P<other> [\[\]{}:,] | true | false | null | NaN | -?Infinity )
    )
    """,
    re.VERBOSE,
)


@dataclass(frozen=True, slots=True)
class RawJSON:
    """Serialized JSON, such as a number with its exact digits, that `dump_json` writes unchanged."""

    text: str


class JSONObject(list[tuple[str, Any]]):
    """The (key, value) pairs of a JSON object, in order and including duplicates."""


class Gap(StrEnum):
    """Stands for a part of a document that was not read, and says why.

    Except for `TOO_DEEP`, a gap is the last item of each array and object that was still open when reading stopped.
    """

    TOO_DEEP = "nested too deeply"
    TOO_LARGE = "too large"
    INVALID = "not valid JSON"


class JSONReader:
    """Reads as much of a JSON value as its limits allow. Unlike `json.loads`, it keeps what precedes a problem.

    Attributes:
        index: The position after the last token that was read.
        values: How many values were read.
        gap: Why reading stopped before the end of the value, or None.
    """

    def __init__(self, text: str, index: int = 0, *, max_values: int, is_complete: bool = True) -> None:
        self.text = text
        self.index = index
        self.max_values = max_values
        self.is_complete = is_complete
        self.values = 0
        self.gap: Gap | None = None

    def read(self) -> Any:
        """Return the value, with objects as `JSONObject`, numbers as `RawJSON` and a `Gap` for each unread part."""
        root: list[Any] = []
        stack = [root]
        while self._read_value(stack) and self._close_containers(stack):
            pass
        for container in stack[1:]:
            container.append(("…", self.gap) if isinstance(container, JSONObject) else self.gap)
        return root[0] if root else self.gap

    def _read_value(self, stack: list[list[Any]]) -> bool:
        """Read up to the end of the next scalar or empty container, adding the containers that open to `stack`."""
        kind, token = self._next()
        while True:
            value = self._read_member(stack, kind, token)
            if not isinstance(value, list):
                return not self.gap
            kind, token = self._next()
            if token == _get_closer(value):
                return True
            stack.append(value)

    def _read_member(self, stack: list[list[Any]], kind: str | None, token: str) -> Any:
        """Add the member that starts with a token to the open container. Return its value, or the gap."""
        parent = stack[-1]
        key = None
        if isinstance(parent, JSONObject):
            if kind != "string" or self._next()[1] != ":":
                self._stop()
                return self.gap
            key = _read_string(token)
            kind, token = self._next()
        value = self._convert(kind, token)
        self.values += 1
        # The members of a container that is too deep are still read, to find its end.
        item = Gap.TOO_DEEP if len(stack) > MAX_DEPTH and isinstance(value, list) else value
        if key is not None:
            parent.append((key, item))
        elif not self.gap:
            parent.append(item)
        return value

    def _close_containers(self, stack: list[list[Any]]) -> bool:
        """Read the closing brackets after a value. Return True if another value follows."""
        while len(stack) > 1:
            _, token = self._next()
            if token == ",":  # noqa: S105 - a token of the syntax
                return True
            if token != _get_closer(stack[-1]):
                return self._stop()
            stack.pop()
        return False

    def _convert(self, kind: str | None, token: str) -> Any:
        if kind == "string":
            return _read_string(token)
        # A number at the end of an incomplete text may be the beginning of a card number.
        if kind == "number" and (self.is_complete or self.index < len(self.text) - 2):
            return RawJSON(token)
        if token in ("[", "{"):
            return [] if token == "[" else JSONObject()  # noqa: S105 - a token of the syntax
        if token in _CONSTANTS or token in ("NaN", "Infinity", "-Infinity"):  # Python writes the last three.
            return _CONSTANTS.get(token, token)
        self._stop()
        return self.gap

    def _next(self) -> tuple[str | None, str]:
        match = _TOKEN.match(self.text, self.index) if self.values < self.max_values else None
        if match is None:
            return None, ""
        self.index = match.end()
        return match.lastgroup, match[match.lastgroup or 0]

    def _stop(self) -> bool:
        self.gap = Gap.INVALID if self.is_complete and self.values < self.max_values else Gap.TOO_LARGE
        return False


_DECODER = json.JSONDecoder(object_pairs_hook=JSONObject, parse_int=RawJSON, parse_float=RawJSON, parse_constant=str)


def read_document(text: str, *, max_values: int, is_complete: bool = True) -> tuple[Any, Gap | None]:
    """Return the value and the `JSONReader.gap` of a text that should hold one JSON value and nothing else."""
    if is_complete and len(text) < max_values and text.count("[") + text.count("{") < MAX_DEPTH:
        with suppress(ValueError):  # No limit can be reached, so the much faster standard parser gives the same value.
            return _DECODER.decode(text), None
    reader = JSONReader(text, max_values=max_values, is_complete=is_complete)
    value = reader.read()
    if reader.gap:
        return value, reader.gap
    trailing_text = text[reader.index :].strip(" \t\r\n")
    return value, Gap.INVALID if trailing_text else None


def _get_closer(container: list[Any]) -> str:
    return "}" if isinstance(container, JSONObject) else "]"


def _read_string(token: str) -> str:
    return json.loads(token, strict=False) if "\\" in token else token[1:-1]


def dump_json(value: Any, newline: str = "") -> str:
    """Serialize a value, which may contain `RawJSON` and `JSONObject`.

    Args:
        value: The value to serialize.
        newline: "" for compact output, or a line break for one member per line.
    """
    if isinstance(value, RawJSON):
        return value.text
    if not isinstance(value, Mapping | list | tuple):
        # Escape lone surrogates, which neither HTML nor PostgreSQL can represent.
        return _encode(value).encode("utf-8", "backslashreplace").decode()
    child_newline, colon = (newline + "  ", ": ") if newline else ("", ":")
    if isinstance(value, Mapping | JSONObject):
        opening, closing = "{", "}"
        pairs = value.items() if isinstance(value, Mapping) else value
        members = [child_newline + dump_json(key) + colon + dump_json(child, child_newline) for key, child in pairs]
    else:
        opening, closing = "[", "]"
        members = [child_newline + dump_json(child, child_newline) for child in value]
    return opening + ",".join(members) + (newline if members else "") + closing
