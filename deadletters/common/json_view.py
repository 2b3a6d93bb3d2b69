"""Convert any Python value, such as unpickled task arguments, to a *view*: JSON of a limited size for display.

Only stored data is read. No `__repr__`, property or iterator of the application runs, because it could query a
database, hang or print a secret.

The dashboard later masks the secrets in a view, and recognises them by their names and patterns. A view therefore never
has part of a string, or a value without its name. A value that does not fit is replaced as a whole, for example with
`{"$omitted": "too large"}`.
"""

import json
import math
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from inspect import getattr_static
from itertools import islice
from pathlib import PurePath
from types import GetSetDescriptorType, MemberDescriptorType, ModuleType, NoneType
from typing import Any, NamedTuple
from uuid import UUID

from deadletters.common.introspect import class_name, safe_isinstance

OMITTED = "$omitted"
"""The key of the placeholder for an omitted value, which describes that value: `{"$omitted": "300 bytes"}`."""
TYPE = "$type"
"""The key that holds the class name in the view of a Python object."""
LIMIT_NOTICE = re.compile(r'"\$omitted": ?"(?:too large|[\d,]+ (?:characters|more items))"')
"""Matches the places in a view's JSON text where a limit has left something out: `"$omitted": "3 more items"`."""

_SHORT_LENGTH = 200
"""A string up to this length is never omitted for its size alone, but only together with its container.

Such a string may name the next value, as in `["password", "x"]`, and masking needs that name.
"""
_MAX_INTEGER_BITS = 256
_MAX_KEY_PARTS = 5
_BINARY = re.compile(r"[\x00-\x08\x0e-\x1a\x1c-\x1f\ud800-\udfff]")
"""Matches control characters and surrogates, which indicate that a string holds binary data."""
_NAME = re.compile(rb"[\w.\[\]-]{1,100}")
"""Matches bytes that look like the name of a value, such as b"password" or b"--api-key"."""
_NAME_FIELDS = ("name", "key", "field", "header", "type", "parameterkey", "parametername")
_VALUE_FIELDS = ("value", "values", "id", "parametervalue")
"""The keys of objects that keep a name and its value in separate fields, like `{"name": "password", "value": "x"}`.

A key from `_NAME_FIELDS` holds the name, and a key from `_VALUE_FIELDS` holds the value.

Both lists are copied from the masking rules, which the client does not have.
"""
_TEXT_FORMS: dict[type, Callable[[Any], str]] = {
    str: str.__str__,
    datetime: datetime.isoformat,
    date: date.isoformat,
    time: time.isoformat,
    timedelta: timedelta.__str__,
    Decimal: Decimal.__str__,
    UUID: UUID.__str__,
    PurePath: PurePath.__str__,
}
_SEQUENCES: tuple[Any, ...] = (list, tuple, set, frozenset, deque)
# These read a class's `__mro__` and `__dict__` without running the code of its metaclass.
_get_mro = type.__dict__["__mro__"].__get__
_get_namespace = type.__dict__["__dict__"].__get__


class ViewLimits(NamedTuple):
    """The size limits of a view.

    Attributes:
        values: The approximate number of values in the whole view.
        characters: The approximate number of characters in all keys and strings.
        depth: The levels of nesting.
        items: The number of items in each collection.
    """

    values: int
    characters: int
    depth: int
    items: int


WORKER_LIMITS = ViewLimits(values=5_000, characters=64_000, depth=20, items=500)


class View(NamedTuple):
    """The result of `build_view`: a JSON `value`, and `is_complete`, which is False if a limit has left out a part."""

    value: Any
    is_complete: bool


@dataclass(frozen=True)
class _Omitted:
    """Stands for a value that is left out. It becomes `{"$omitted": description}` in the view."""

    description: str


_TOO_LARGE = _Omitted("too large")
_UNKNOWN_NAME = _Omitted("its name cannot be shown")


def build_view(value: Any, limits: ViewLimits) -> View:
    """Convert any Python value to JSON within `limits`, without running the application's code.

    The conversion is breadth-first, so that one large argument does not use up the limits before the others are shown.
    """
    return _ViewBuilder(limits).build(value)


class _ViewBuilder:
    """Converts one value breadth-first, and tracks how many values and characters its limits still allow."""

    def __init__(self, limits: ViewLimits) -> None:
        self.limits = limits
        self.values_left = limits.values
        self.characters_left = limits.characters
        self.is_complete = True
        self.pending: deque[tuple[Any, Any, tuple[int, ...]]] = deque()
        """The items that are still to be converted, as (container, key or index, `id()` of each ancestor)."""

    def build(self, value: Any) -> View:
        # Each pending item is replaced in place in its parent, so the top-level value needs a parent too.
        root = [_convert_scalar(value)]
        self.pending.append((root, 0, ()))
        while self.pending:
            parent, key, ancestors = self.pending.popleft()
            item = parent[key]
            if type(item) is str and len(item) > _SHORT_LENGTH:
                item = self._add_long_text(item)
            elif id(item) in ancestors:
                item = self._leave_out(_Omitted("a cycle"))
            elif type(item) not in (NoneType, bool, int, float, str, _Omitted):
                item = self._add_container(item, ancestors)
            parent[key] = {OMITTED: item.description} if type(item) is _Omitted else item
        return View(root[0], self.is_complete)

    def _add_long_text(self, text: str) -> str | _Omitted:
        if len(text) > self.characters_left:
            return self._leave_out(_Omitted(f"{len(text):,} characters"))
        self.characters_left -= len(text)
        return _check_text(text)

    def _add_container(self, value: Any, ancestors: tuple[int, ...]) -> list[Any] | dict[str, Any] | _Omitted:
        """Convert one level of a collection or object, and add its items to `pending`.

        The whole container is omitted if its keys and short strings do not fit within the limits.
        """
        if self.values_left <= 0 or len(ancestors) >= self.limits.depth:
            return self._leave_out(_TOO_LARGE)
        container, is_whole = _convert_container(value, self.limits.items)
        if not is_whole:
            self.is_complete = False
        children = _get_children(container)
        size = sum(len(name) for name in children if type(name) is str)
        size += sum(len(text) for text in children.values() if type(text) is str and len(text) <= _SHORT_LENGTH)
        self.values_left -= len(children)
        if size > self.characters_left:
            return self._leave_out(_TOO_LARGE)
        self.characters_left -= size
        path = (*ancestors, id(value))
        self.pending.extend((container, name, path) for name in children)
        return container

    def _leave_out(self, replacement: _Omitted) -> _Omitted:
        self.is_complete = False
        return replacement


def _get_children(container: object) -> dict[Any, Any]:
    """Return the items of a converted container by index or key. An omitted container has none."""
    if type(container) is list:
        return dict(enumerate(container))
    if type(container) is dict:
        return container
    return {}


def _convert_scalar(value: Any) -> Any:
    """Convert a scalar to its JSON value or to `_Omitted`. Return a collection or other object unchanged."""
    try:
        if safe_isinstance(value, Enum):
            value = object.__getattribute__(value, "_value_")
        if value is None or type(value) is bool:
            return value
        if safe_isinstance(value, int):
            return int.__int__(value) if int.bit_length(value) <= _MAX_INTEGER_BITS else _Omitted("a large number")
        if safe_isinstance(value, float):
            return float.__float__(value) if math.isfinite(value) else float.__repr__(value)
        if issubclass(type(value), bytes | bytearray | memoryview):
            return _Omitted(f"{memoryview(value).nbytes:,} bytes")
        return _convert_to_text(value)
    except Exception:
        return _Omitted("unreadable")


def _convert_to_text(value: Any) -> Any:
    """Return the text of a string, date or the like, and any other value unchanged."""
    for cls, to_text in _TEXT_FORMS.items():
        if safe_isinstance(value, cls):
            text = to_text(value)
            return _check_text(text) if len(text) <= _SHORT_LENGTH else text
    return value


def _check_text(text: str) -> str | _Omitted:
    """Return `text`, or `_Omitted` if it looks like binary data.

    Bytes can arrive as a string, because older versions of MessagePack have one type for both.
    """
    return _Omitted(f"{len(text):,} bytes") if _BINARY.search(text) else text


def _convert_container(value: Any, limit: int) -> tuple[list[Any] | dict[str, Any] | _Omitted, bool]:
    """Convert one level of a collection or object to a list or dict, and return (result, is_whole).

    Nested containers stay unconverted. `is_whole` is False if the value has more than `limit` items or is unreadable.
    """
    try:
        field_names = getattr_static(type(value), "_fields", None) if safe_isinstance(value, tuple) else None
        pairs: Iterable[tuple[Any, Any]]
        if safe_isinstance(value, dict):
            pairs = dict.items(value)
        elif safe_isinstance(value, frozendict):
            pairs = frozendict.items(value)
        elif type(field_names) is tuple:  # A named tuple.
            pairs = zip(field_names, tuple.__iter__(value), strict=True)
        elif cls := next((cls for cls in _SEQUENCES if safe_isinstance(value, cls)), None):
            return _convert_sequence(value, cls, limit)
        else:
            pairs = _read_attributes(value)
        # A mapping is kept or omitted as a whole. If {"value": "x", "name": "password"} were cut after its first key,
        # masking would not know that "x" is a secret.
        pairs = list(islice(pairs, limit + 1))
        return (_convert_pairs(pairs), True) if len(pairs) <= limit else (_TOO_LARGE, False)
    except Exception:  # For example, a task that is still running has changed the value.
        return _Omitted("unreadable"), False


def _convert_sequence(value: Any, cls: Any, limit: int) -> tuple[list[Any], bool]:
    """Convert the first `limit` items of a collection, and return (items, is_whole).

    `cls` is the collection's built-in base class, whose methods are used in place of any that a subclass overrides.
    """
    items = list(islice(cls.__iter__(value), limit))
    omitted_count = cls.__len__(value) - limit
    # Bytes are omitted from a view, so masking could not see the name in [b"password", "x"] or [..., b"--password",
    # "x"]. Omit the value that follows too.
    for next_index, name in enumerate(items[:-1], 1):
        if _may_be_name(name) and (len(items) == 2 or bytes.startswith(name, b"--")):
            items[next_index] = _UNKNOWN_NAME
    converted = list(map(_convert_scalar, items))
    if omitted_count > 0:
        return [*converted, _Omitted(f"{omitted_count:,} more items")], False
    return converted, True


def _read_attributes(value: object) -> Iterator[tuple[str, Any]]:
    """Yield (name, value) for an object's class name and for each of its public instance attributes.

    Private attributes are left out, because they hold caches, and the content of classes that wrap secrets.
    """
    yield TYPE, class_name(value)
    # Functions, classes, other callables and modules are shown by their class name alone.
    if callable(value) or safe_isinstance(value, ModuleType):
        return
    # Read `__dict__` and `__slots__` through their built-in descriptors. `getattr` could run the application's code.
    for cls in _get_mro(type(value)):
        for name, descriptor in _get_namespace(cls).items():
            if name == "__dict__" and type(descriptor) in (GetSetDescriptorType, MemberDescriptorType):
                attributes = dict.items(descriptor.__get__(value))
                yield from (pair for pair in attributes if type(pair[0]) is str and not pair[0].startswith("_"))
            elif type(descriptor) is MemberDescriptorType and not name.startswith("_"):
                with suppress(AttributeError):  # The slot is empty.
                    yield name, descriptor.__get__(value)


def _convert_pairs(pairs: Sequence[tuple[Any, Any]]) -> dict[str, Any]:
    """Convert (key, value) pairs to a dict with unique string keys.

    Masking recognises a secret by its name, so a value is omitted if its name cannot be shown. There are two cases:

    - The key cannot be converted to text.
    - The name is in another field, as bytes: `{"name": b"password", "value": "x"}`.
    """
    members = [(_convert_key(key), item) for key, item in pairs]
    has_hidden_name = any(name and name.lower() in _NAME_FIELDS and _may_be_name(item) for name, item in members)
    result: dict[str, Any] = {}
    for number, (name, item) in enumerate(members, 1):
        is_hidden = name is None or (has_hidden_name and name.lower() in _VALUE_FIELDS)
        if name is None or name in result:
            # The number makes the key unique. It comes first, because masking looks at the end of a name.
            name = f"({number}) {name or 'key'}"
        result[name] = _UNKNOWN_NAME if is_hidden else _convert_scalar(item)
    return result


def _convert_key(key: Any, *, is_nested: bool = False) -> str | None:
    """Return a dictionary key as a string, or None if it cannot be shown. The tuple `("a", 1)` becomes "a.1"."""
    if safe_isinstance(key, tuple) and not is_nested and tuple.__len__(key) <= _MAX_KEY_PARTS:
        parts = [_convert_key(part, is_nested=True) for part in tuple.__iter__(key)]
        return None if None in parts else ".".join(map(str, parts))
    if safe_isinstance(key, Enum) and not safe_isinstance(object.__getattribute__(key, "_value_"), str):
        key = object.__getattribute__(key, "_name_")
    elif safe_isinstance(key, bytes) and bytes.__len__(key) <= _SHORT_LENGTH:
        key = bytes.decode(key, errors="surrogateescape")
    key = _convert_scalar(key)
    if type(key) in (NoneType, bool, int, float):
        return json.dumps(key)
    return key if type(key) is str and len(key) <= _SHORT_LENGTH else None


def _may_be_name(value: object) -> bool:
    """Return True for bytes that may name another value, like the first item of `[b"password", "x"]`."""
    return safe_isinstance(value, bytes) and bool(_NAME.fullmatch(value))
