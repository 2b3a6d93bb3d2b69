"""Describe decoded Python values as JSON of a limited size, in a form that masking can still recognise.

Only stored data is read. No `__repr__`, property or iterator of the application runs, because it could query a
database, hang or print a secret. A string is never cut, and a value is never separated from its name.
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
"""The only key of an object that replaces a value. It describes the value without quoting it."""
TYPE = "$type"
"""The key under which an object has the name of its class."""
LIMIT_NOTICE = re.compile(r'"\$omitted": ?"(?:too large|[\d,]+ (?:characters|more items))"')
"""Finds the place in a view's JSON text where `ViewLimits` have left something out."""

_SHORT_LENGTH = 200
"""A string up to this length is included with its container, because it may be the name of its neighbour."""
_MAX_INTEGER_BITS = 256
_MAX_KEY_PARTS = 5
_BINARY = re.compile(r"[\x00-\x08\x0e-\x1a\x1c-\x1f\ud800-\udfff]")
_NAME = re.compile(rb"[\w.\[\]-]{1,100}")
_NAME_FIELDS = ("name", "key", "field", "header", "type", "parameterkey", "parametername")
_VALUE_FIELDS = ("value", "values", "id", "parametervalue")
"""As in the masking rules, which the client does not have."""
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
_get_mro = type.__dict__["__mro__"].__get__
_get_namespace = type.__dict__["__dict__"].__get__


class ViewLimits(NamedTuple):
    """The approximate number of values, characters and levels in a view, and the most items in each collection."""

    values: int
    characters: int
    depth: int
    items: int


WORKER_LIMITS = ViewLimits(values=5_000, characters=64_000, depth=20, items=500)


class View(NamedTuple):
    """A JSON value. `is_complete` is False if a limit has left out a part of it."""

    value: Any
    is_complete: bool


@dataclass(frozen=True)
class _Omitted:
    description: str


_TOO_LARGE = _Omitted("too large")
_UNKNOWN_NAME = _Omitted("its name cannot be shown")


def build_view(value: Any, limits: ViewLimits) -> View:
    """Convert any value. The outer levels come first, so that one large argument does not displace the others."""
    return _ViewBuilder(limits).build(value)


class _ViewBuilder:
    """Converts one value, level by level, and keeps count of what its limits still allow."""

    def __init__(self, limits: ViewLimits) -> None:
        self.limits = limits
        self.values_left = limits.values
        self.characters_left = limits.characters
        self.is_complete = True
        self.pending: deque[tuple[Any, Any, tuple[int, ...]]] = deque()
        """The container and the key of each item that is still to be converted, and the IDs of its ancestors."""

    def build(self, value: Any) -> View:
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
        """Convert a collection or object if its keys and short strings fit, and queue its items."""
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
    """Return a JSON scalar or `_Omitted`, or the value itself if it has parts."""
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
    """Leave out bytes that arrive as text. Older versions of MessagePack have one type for both."""
    return _Omitted(f"{len(text):,} bytes") if _BINARY.search(text) else text


def _convert_container(value: Any, limit: int) -> tuple[list[Any] | dict[str, Any] | _Omitted, bool]:
    """Return the parts of a collection or object, with only their scalars converted, and whether they are all there."""
    try:
        field_names = getattr_static(type(value), "_fields", None) if safe_isinstance(value, tuple) else None
        pairs: Iterable[tuple[Any, Any]]
        if safe_isinstance(value, dict):
            pairs = dict.items(value)
        elif type(field_names) is tuple:
            pairs = zip(field_names, tuple.__iter__(value), strict=True)
        elif cls := next((cls for cls in _SEQUENCES if safe_isinstance(value, cls)), None):
            return _convert_sequence(value, cls, limit)
        else:
            pairs = _read_attributes(value)
        # With only some of its keys, {"value": "x", "name": "password"} would no longer be masked.
        pairs = list(islice(pairs, limit + 1))
        return (_convert_pairs(pairs), True) if len(pairs) <= limit else (_TOO_LARGE, False)
    except Exception:  # For example, a task that is still running has changed the value.
        return _Omitted("unreadable"), False


def _convert_sequence(value: Any, cls: Any, limit: int) -> tuple[list[Any], bool]:
    """Return the first `limit` items of a collection whose built-in class is `cls`, and whether it has no more."""
    items = list(islice(cls.__iter__(value), limit))
    omitted_count = cls.__len__(value) - limit
    for next_index, name in enumerate(items[:-1], 1):
        if _may_be_name(name) and (len(items) == 2 or bytes.startswith(name, b"--")):
            items[next_index] = _UNKNOWN_NAME
    converted = list(map(_convert_scalar, items))
    if omitted_count > 0:
        return [*converted, _Omitted(f"{omitted_count:,} more items")], False
    return converted, True


def _read_attributes(value: object) -> Iterator[tuple[str, Any]]:
    """Yield an object's class and public data. Private attributes hold caches, and the content of secret wrappers."""
    yield TYPE, class_name(value)
    if callable(value) or safe_isinstance(value, ModuleType):
        return
    for cls in _get_mro(type(value)):
        for name, descriptor in _get_namespace(cls).items():
            if name == "__dict__" and type(descriptor) in (GetSetDescriptorType, MemberDescriptorType):
                attributes = dict.items(descriptor.__get__(value))
                yield from (pair for pair in attributes if type(pair[0]) is str and not pair[0].startswith("_"))
            elif type(descriptor) is MemberDescriptorType and not name.startswith("_"):
                with suppress(AttributeError):  # The slot is empty.
                    yield name, descriptor.__get__(value)


def _convert_pairs(pairs: Sequence[tuple[Any, Any]]) -> dict[str, Any]:
    members = [(_convert_key(key), item) for key, item in pairs]
    has_hidden_name = any(name and name.lower() in _NAME_FIELDS and _may_be_name(item) for name, item in members)
    result: dict[str, Any] = {}
    for number, (name, item) in enumerate(members, 1):
        is_hidden = name is None or (has_hidden_name and name.lower() in _VALUE_FIELDS)
        if name is None or name in result:
            name = f"({number}) {name or 'key'}"  # Masking looks at the end of a name.
        result[name] = _UNKNOWN_NAME if is_hidden else _convert_scalar(item)
    return result


def _convert_key(key: Any, *, is_nested: bool = False) -> str | None:
    """Return the text of a key, or None if it has none."""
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
    """Return True for bytes that masking would need to see, as in `[b"password", "x"]`."""
    return safe_isinstance(value, bytes) and bool(_NAME.fullmatch(value))
