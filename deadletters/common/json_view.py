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
_get_mro, _get_namespace = type.__dict__["__mro__"].__get__, type.__dict__["__dict__"].__get__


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
    root = [_convert_scalar(value)]
    pending: deque[tuple[Any, Any, tuple[int, ...]]] = deque([(root, 0, ())])
    values, characters, is_complete = limits.values, limits.characters, True
    while pending:
        parent, key, ancestors = pending.popleft()
        item, is_whole = parent[key], True
        if type(item) is str and len(item) > _SHORT_LENGTH:
            if is_whole := len(item) <= characters:
                characters -= len(item)
                item = _check_text(item)
            else:
                item = _Omitted(f"{len(item):,} characters")
        elif id(item) in ancestors:
            item, is_whole = _Omitted("a cycle"), False
        elif type(item) in (NoneType, bool, int, float, str, _Omitted):
            pass
        elif values <= 0 or len(ancestors) >= limits.depth:
            item, is_whole = _TOO_LARGE, False
        else:
            path = (*ancestors, id(item))
            item, is_whole = _convert_container(item, limits.items)
            children = _get_children(item)
            size = sum(len(name) for name in children if type(name) is str)
            size += sum(len(text) for text in children.values() if type(text) is str and len(text) <= _SHORT_LENGTH)
            values -= len(children)
            if size <= characters:
                characters -= size
                pending.extend((item, name, path) for name in children)
            else:
                item, is_whole = _TOO_LARGE, False
        parent[key] = {OMITTED: item.description} if type(item) is _Omitted else item
        is_complete = is_complete and is_whole
    return View(root[0], is_complete)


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
        for cls, to_text in _TEXT_FORMS.items():
            if safe_isinstance(value, cls):
                text = to_text(value)
                return _check_text(text) if len(text) <= _SHORT_LENGTH else text
    except Exception:
        return _Omitted("unreadable")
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
            items, rest = list(islice(cls.__iter__(value), limit)), cls.__len__(value) - limit
            for index, name in enumerate(items[:-1], 1):
                if _may_be_name(name) and (len(items) == 2 or bytes.startswith(name, b"--")):
                    items[index] = _UNKNOWN_NAME
            notice = [_Omitted(f"{rest:,} more items")] if rest > 0 else []
            return [*map(_convert_scalar, items), *notice], not notice
        else:
            pairs = _read_attributes(value)
        # With only some of its keys, {"value": "x", "name": "password"} would no longer be masked.
        pairs = list(islice(pairs, limit + 1))
        return (_convert_pairs(pairs), True) if len(pairs) <= limit else (_TOO_LARGE, False)
    except Exception:  # For example, a task that is still running has changed the value.
        return _Omitted("unreadable"), False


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
