"""Tell whether the `argsrepr` or `kwargsrepr` header of a Celery task hides its arguments.

Celery logs these headers in place of the arguments, so a sender can override them to keep secrets out of the logs. The
dashboard then masks those arguments too.

Celery always writes both headers, and nothing says whether the sender has overridden them. The default text cannot be
rebuilt for comparison, because serialization changes types. Instead, `_Reader` searches the header for each value of
the arguments. A missing value means that the header hides it. There is one exception: Celery itself shortens long or
deeply nested arguments, so a value that lies beyond Celery's default limits may be missing.

For example, with the arguments `[42, "secret"]`:

- The header "(42, 'secret')" hides nothing, because both values are found in order.
- The header "(42, '***')" hides an argument, because "secret" is not found.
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
"""Celery shows this many levels of nested containers, and writes "..." for the content of deeper ones."""
_SHOWN_LENGTH = 900
"""Celery cuts a repr at about 1,024 characters. A value that is missing after this position may have been cut off."""
_BRACKET = re.compile(r"[(\[{]")
_REST_OF_CALL = re.compile(r"(?:[\w.]{0,12}\()?[\w.,'=+ -]{0,100}\)")
"""Matches the rest of a repr such as `datetime.date(2026, 1, 2)`, so that it is not mistaken for the next value."""
_CUT_END = re.compile(r"\.\.\.[^\w]{0,40}\Z")
"""Matches the end of a repr that Celery has truncated: "..." and any closing quotes and brackets."""
_BINARY = re.compile(r"b'(?:[0-9a-f]{2}[0-9a-f'.]|[^']{0,200}\\x)")
r"""Matches the start of binary data in a repr, in hexadecimal (`b'ff00`) or with escapes (`b'\xff`)."""
_CONSTANTS = {"null": "None", "true": "True", "false": "False"}
_ISO_DATE = re.compile(r"\d{4}-\d\d-\d\d(?:T[\d:.+Z-]{8,24})?")
"""Matches "2026-01-02" and "2026-01-02T03:04:05Z"."""


def find_hiding_reprs(headers: Mapping[str, Any], args: Any, kwargs: Any) -> dict[str, Any]:
    """Return the `argsrepr` and `kwargsrepr` headers that hide any of a task's `args` or `kwargs`, by header name.

    A header is left out if it is missing, or if its arguments are empty or unknown (None).
    """
    return {
        name: headers[name]
        for name, values in zip(REPR_HEADERS.values(), (args, kwargs), strict=True)
        if values and headers.get(name) is not None and _Reader(headers[name]).omits(values)
    }


def list_shown_arguments(header: Any, values: Any) -> list[int | str]:
    """Return the positions or keywords of the arguments that a repr header still shows in full.

    For example, the header "(42, '***')" for the `values` `[42, "secret"]` gives `[0]`.

    The header must be a Python tuple or list with one item per argument, or a dict of keyword arguments. Any other
    header gives an empty list.
    """
    if not isinstance(header, str) or len(header) > _MAX_PARSED_LENGTH:
        return []
    if "\\" in header:  # Python would warn of an invalid escape.
        return []
    try:
        texts = _split_repr(ast.parse(header, mode="eval").body, values)
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return []
    return [key for key, text in texts.items() if _Reader(text).find(values[key], level=1)]


def _split_repr(node: ast.expr, values: Any) -> dict[int | str, str]:
    """Return the text of each argument in a parsed repr, by position or keyword, or {} if the shapes differ."""
    if isinstance(node, ast.Tuple | ast.List) and isinstance(values, list) and len(node.elts) == len(values):
        return dict(enumerate(map(ast.unparse, node.elts)))
    if isinstance(node, ast.Dict) and isinstance(values, dict):
        pairs = ((getattr(key, "value", None), value) for key, value in zip(node.keys, node.values, strict=True))
        return {key: ast.unparse(value) for key, value in pairs if isinstance(key, str) and key in values}
    return {}


class _Reader:
    """Searches a repr header for the values of a task's arguments, from left to right.

    Each `find` method searches from `position`. If it finds its value, it moves `position` past the value and returns
    True.

    Attributes:
        is_cut: The header has been truncated, by Celery or at `_MAX_LENGTH`.
        position: The end of the last value that was found.
        is_in_object: `position` may be in the middle of the last value's repr. For a value such as a date or a set,
            only a part of the repr can be predicted. The rest is unknown, and can have any length.
    """

    def __init__(self, header: Any) -> None:
        text = header.decode(errors="replace") if isinstance(header, bytes) else str(header)
        self.text = text[:_MAX_LENGTH]
        self.is_cut = len(text) > _MAX_LENGTH or (len(text) > _SHOWN_LENGTH and bool(_CUT_END.search(text[-50:])))
        self.position = 0
        self.is_in_object = False

    def omits(self, values: Any) -> bool:
        """Return True if the header hides one of the values. A value that may merely be cut off does not count."""
        if self.find(values, level=0):
            return False
        # A value is missing. In a truncated header, it may merely have been cut off, in two cases:
        # - The search had already come close to Celery's length limit.
        # - The search stopped inside an object's repr, whose unknown rest may reach that limit.
        may_be_cut_off = self.is_cut and (self.position >= _SHOWN_LENGTH or self.is_in_object)
        return not may_be_cut_off

    def find(self, value: Any, level: int) -> bool:
        """Find a value of any type. `level` is the number of containers around the value."""
        match value:
            case str():
                return self.find_string(value)
            case None | bool() | int() | float():
                return self.find_any(str(value), json.dumps(value))
            # kombu's JSON has two forms for bytes: "bytes" for text, and "base64" for binary data.
            case {"__type__": "bytes", "__value__": str(text)}:
                return self.find_bytes(text)
            case {"__type__": "base64"}:
                return self.find_bytes("")
            case {"__type__": str(kind), "__value__": inner}:  # kombu's JSON for a date, UUID or the like.
                return self.find_object(_get_typed_text(kind, inner))
            case dict() | list() | tuple():
                return self.find_members(value, level)
            case bytes():
                return self.find_bytes(value[:_MAX_LENGTH].decode(errors="replace"))
            case set() | frozenset():  # The members have no fixed order, so they are not searched for.
                return self.find_object("")
        return self.find_object(type(value).__name__)

    def find_members(self, value: dict[Any, Any] | list[Any] | tuple[Any, ...], level: int) -> bool:
        """Find the opening bracket of a container, and then each of its keys and items."""
        if level > _MAX_DEPTH:
            return False
        bracket = _BRACKET.search(self.text, self.position)
        if not bracket:
            return False
        self.position = bracket.end()
        # At this depth, Celery writes "..." in place of the members. With `is_in_object`, the bracket may belong to
        # the previous value's repr, so the "..." is not required.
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
        """Find a dictionary key. JSON turns every key into a string, so "1" or "null" may appear as 1 or None."""
        if key in _CONSTANTS or key.lstrip("-").replace(".", "", 1).isdigit():
            return self.find_any(key, _CONSTANTS.get(key, key))
        return self.find_string(key)

    def find_string(self, value: str) -> bool:
        value = value[:_MAX_LENGTH]
        escaped = value.replace("'", "\\'")
        if self.find_cut_string(escaped) or self.find_any(f"'{escaped}'"):
            return True
        # Clients other than Celery for Python quote strings differently.
        if self.find_any(repr(value), json.dumps(value), json.dumps(value, ensure_ascii=False)):
            return True
        # Before version 5.3, kombu serialized a date as a plain string, while the repr has "date(2026, 1, 2)".
        return bool(_ISO_DATE.fullmatch(value)) and self.find_object(f"({value[:4]}, ")

    def find_cut_string(self, escaped: str) -> bool:
        """Find a long string of which the header shows only the beginning, followed by "...".

        Celery cuts such a string either at its length limit or at the last space before that limit.
        `escaped` is the whole string, with its single quotes escaped as in the repr.
        """
        # Locate the string by its opening quote and its first few characters.
        first_word = escaped[:8].partition(" ")[0]
        quote = self.text.find(f"'{first_word}", self.position)
        start = quote + 1
        # Fail if the string is missing, or if it would end before the length limit and so cannot have been cut.
        if quote < 0 or start + len(escaped) < _SHOWN_LENGTH:
            return False
        end = self.text.find("...'", start)
        if end < 0:
            return False
        shown = self.text[start:end]
        # Before the length limit, Celery cuts only at a space, so the whole string must have a space after `shown`.
        expected_prefix = shown if end >= _SHOWN_LENGTH else f"{shown} "
        if not escaped.startswith(expected_prefix):
            return False
        self.position = end + len("...'")
        self.is_in_object = False
        return True

    def find_bytes(self, text: str) -> bool:
        """Find a bytes value. `text` is its decoded content, or "" if the content is binary.

        Celery may have truncated the bytes, or written them in hexadecimal. The content then cannot be compared in
        full, so the start of a bytes literal counts as a match.
        """
        if (start := self.text.find("b'", self.position)) < 0:
            return False
        for spelling in (f"b'{text}'", repr(text.encode(errors="replace"))):
            if self.text.startswith(spelling, start):
                return self.find_any(spelling)
        # There is no exact match. Accept a literal that starts like `text` and is long enough to have been cut.
        is_cut = start + len(text) >= _SHOWN_LENGTH and self.text.startswith(text[:8].partition("'")[0], start + 2)
        # Also accept a binary literal for binary content. U+FFFD replaces the bytes that could not be decoded.
        is_binary = (not text or "\ufffd" in text) and bool(_BINARY.match(self.text, start))
        return (is_cut or is_binary) and self.find_object("b'")

    def find_object(self, text: str) -> bool:
        """Find an object by `text`, a known part of its repr. If `text` is "", the object always counts as found."""
        if not self.find_any(text):
            return False
        self.is_in_object = True
        # Skip the rest of a call such as "date(2026, 1, 2)". This does not apply to "" or to a bytes literal.
        if text not in ("", "b'") and (rest := _REST_OF_CALL.match(self.text, self.position)):
            self.position = rest.end()
        return True

    def find_any(self, *texts: str) -> bool:
        """Find any of several spellings of a value, and move past the one that ends first."""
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
        case "date" | "datetime", str():  # "2026-01-02" gives "(2026, ".
            return f"({value[:4].lstrip('0')}, "
        case "time", _:
            return "time("
    return ""
