"""Tell whether the `argsrepr` or `kwargsrepr` header of a Celery task hides its arguments.

Celery always writes both headers, and nothing says whether the sender has replaced them. Serializing changes types, so
the text cannot be made again and compared. Instead, a header hides the arguments if it leaves out one of their values,
other than by the default limits of Celery's `saferepr`.
"""

import ast
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from uuid import UUID

REPR_HEADERS = {"args": "argsrepr", "kwargs": "kwargsrepr"}

_MAX_LENGTH = 20_000
_MAX_PARSED_LENGTH = 2_000
_MAX_DEPTH = 50
_SHOWN_LEVELS = 3
_SHOWN_LENGTH = 900
"""Celery stops at 1,024 characters, which may be in the middle of a value."""
_BRACKET = re.compile(r"[(\[{]")
_REST_OF_CALL = re.compile(r"(?:[\w.]{0,12}\()?[\w.,'=+ -]{0,100}\)")
"""The end of a repr such as `datetime.date(2026, 1, 2)`, whose digits and brackets are not those of the next value."""
_CUT_END = re.compile(r"\.\.\.[^\w]{0,40}\Z")
_BINARY = re.compile(r"b'(?:[0-9a-f]{2}[0-9a-f'.]|[^']{0,200}\\x)")
_CONSTANTS = {"null": "None", "true": "True", "false": "False"}
_ISO_DATE = re.compile(r"\d{4}-\d\d-\d\d(?:T[\d:.+Z-]{8,24})?")


def find_hiding_reprs(headers: Mapping[str, Any], args: Any, kwargs: Any) -> dict[str, Any]:
    """Return those of the two headers that hide arguments. A missing header, or unknown arguments, hide nothing."""
    return {
        name: headers[name]
        for name, values in zip(REPR_HEADERS.values(), (args, kwargs), strict=True)
        if values and headers.get(name) is not None and _Reader(headers[name]).omits(values)
    }


def list_shown_arguments(header: Any, values: Any) -> list[int | str]:
    """Return the positions or keywords of the arguments that a hiding repr shows in full, each in its own place.

    The result is empty unless the repr is a Python expression with the shape of the arguments.
    """
    if not isinstance(header, str) or len(header) > _MAX_PARSED_LENGTH:
        return []
    if "\\" in header:  # Python would warn of an invalid escape.
        return []
    try:
        texts = _split_repr(ast.parse(header, mode="eval").body, values)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return []
    return [key for key, text in texts.items() if _Reader(text).find(values[key], level=1)]


def _split_repr(node: ast.expr, values: Any) -> dict[int | str, str]:
    if isinstance(node, ast.Tuple | ast.List) and isinstance(values, list) and len(node.elts) == len(values):
        return dict(enumerate(map(ast.unparse, node.elts)))
    if isinstance(node, ast.Dict) and isinstance(values, dict):
        pairs = ((getattr(key, "value", None), value) for key, value in zip(node.keys, node.values, strict=True))
        return {key: ast.unparse(value) for key, value in pairs if isinstance(key, str) and key in values}
    return {}


class _Reader:
    """Finds values in a header, in order.

    Attributes:
        position: The end of the last value that was found.
        is_in_object: That value is an object, whose repr may continue for any length.
    """

    def __init__(self, header: Any) -> None:
        text = header.decode(errors="replace") if isinstance(header, bytes) else str(header)
        self.text = text[:_MAX_LENGTH]
        self.is_cut = len(text) > _MAX_LENGTH or (len(text) > _SHOWN_LENGTH and bool(_CUT_END.search(text[-50:])))
        self.position = 0
        self.is_in_object = False

    def omits(self, values: Any) -> bool:
        if self.find(values, level=0):
            return False
        may_be_cut_off = self.is_cut and (self.position >= _SHOWN_LENGTH or self.is_in_object)
        return not may_be_cut_off

    def find(self, value: Any, level: int) -> bool:
        match value:
            case str():
                return self.find_string(value)
            case None | bool() | int() | float():
                return self.find_any(str(value), json.dumps(value))
            case {"__type__": "bytes", "__value__": str(text)}:
                return self.find_bytes(text)
            case {"__type__": "base64"}:
                return self.find_bytes("")
            case {"__type__": str(kind), "__value__": inner}:  # kombu's JSON
                return self.find_object(_get_typed_text(kind, inner))
            case dict() | list() | tuple():
                return self.find_members(value, level)
            case bytes():
                return self.find_bytes(value[:_MAX_LENGTH].decode(errors="replace"))
            case set() | frozenset():
                return self.find_object("")
        return self.find_object(type(value).__name__)

    def find_members(self, value: dict[Any, Any] | list[Any] | tuple[Any, ...], level: int) -> bool:
        if level > _MAX_DEPTH:
            return False
        bracket = _BRACKET.search(self.text, self.position)
        if not bracket:
            return False
        self.position = bracket.end()
        if level >= _SHOWN_LEVELS and (self.is_in_object or self.text.startswith("...", self.position)):
            return True
        if not isinstance(value, dict):
            return all(self.find(item, level + 1) for item in value)
        for key, item in value.items():
            has_key = self.find_key(key) if isinstance(key, str) else self.find(key, level=0)
            if not has_key or not self.find(item, level + 1):
                return False
        return True

    def find_key(self, key: str) -> bool:
        if key in _CONSTANTS or key.lstrip("-").replace(".", "", 1).isdigit():
            return self.find_any(key, _CONSTANTS.get(key, key))
        return self.find_string(key)

    def find_string(self, value: str) -> bool:
        value = value[:_MAX_LENGTH]
        escaped = value.replace("'", "\\'")
        if self.find_cut_string(escaped) or self.find_any(f"'{escaped}'"):
            return True
        if self.find_any(repr(value), json.dumps(value), json.dumps(value, ensure_ascii=False)):  # Other clients
            return True
        return bool(_ISO_DATE.fullmatch(value)) and self.find_object(f"({value[:4]}, ")  # Before kombu 5.3

    def find_cut_string(self, escaped: str) -> bool:
        """Find a string that Celery has cut at its limit, or at the last space before that."""
        first_word = escaped[:8].partition(" ")[0]
        quote = self.text.find(f"'{first_word}", self.position)
        start = quote + 1
        if quote < 0 or start + len(escaped) < _SHOWN_LENGTH:
            return False
        end = self.text.find("...'", start)
        if end < 0:
            return False
        shown = self.text[start:end]
        expected_prefix = shown if end >= _SHOWN_LENGTH else f"{shown} "
        if not escaped.startswith(expected_prefix):
            return False
        self.position = end + len("...'")
        self.is_in_object = False
        return True

    def find_bytes(self, text: str) -> bool:
        """Find bytes by their text or, if Celery has cut them or written them in hexadecimal, by their form."""
        if (start := self.text.find("b'", self.position)) < 0:
            return False
        for spelling in (f"b'{text}'", repr(text.encode(errors="replace"))):
            if self.text.startswith(spelling, start):
                return self.find_any(spelling)
        is_cut = start + len(text) >= _SHOWN_LENGTH and self.text.startswith(text[:8].partition("'")[0], start + 2)
        is_binary = (not text or "\ufffd" in text) and bool(_BINARY.match(self.text, start))
        return (is_cut or is_binary) and self.find_object("b'")

    def find_object(self, text: str) -> bool:
        if not self.find_any(text):
            return False
        self.is_in_object = True
        if text not in ("", "b'") and (rest := _REST_OF_CALL.match(self.text, self.position)):
            self.position = rest.end()
        return True

    def find_any(self, *texts: str) -> bool:
        ends = [start + len(text) for text in texts if (start := self.text.find(text, self.position)) >= 0]
        if ends:
            self.position = min(ends)
            self.is_in_object = False
        return bool(ends)


def _get_typed_text(kind: str, value: Any) -> str:
    """Return a part of the repr of an object that kombu has encoded, or "" if none is known."""
    match kind, value:
        case "uuid", {"hex": str(digits)}:
            with suppress(ValueError):
                return str(UUID(digits))
        case "decimal", str():
            return str(value)
        case "date" | "datetime", str():
            return f"({value[:4].lstrip('0')}, "
        case "time", _:
            return "time("
    return ""
