"""Convert a variable's value to JSON without running any of the application's code.

Only exact types are converted. A subclass could override any method, and often exists to hide its value.
"""

import math
import sys
from collections.abc import Container
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID
from zoneinfo import ZoneInfo

from deadletters.common.introspect import class_name, safe_isinstance
from deadletters.common.text import escape_controls

type Value = bool | int | float | str | list[Value] | dict[str, Value] | None

MAX_STRING_LENGTH = 200
MAX_ITEMS = 40
"""The limit on the items of a collection, including those of the collections inside it."""
MAX_DEPTH = 4
_MAX_BITS = 256


class NotKept(Exception):
    """The value is too large, is hidden, or has a type whose values are not stored."""


def get_type_name(value: object) -> str:
    """Return the label of a Django model, such as "shop.Order", and otherwise the name of the value's class."""
    return str(type(value)._meta.label) if _is_model(value) else class_name(value)  # type: ignore[attr-defined]


def convert(value: object, hidden: Container[str] = ()) -> Value:
    """Return `value` as JSON. Within a collection, an item that is not kept becomes its type, as in "<QuerySet>".

    Args:
        hidden: The strings that must not be kept.

    Raises:
        NotKept: Only the value's type may be stored.
    """
    return _Converter(hidden).convert(value, MAX_DEPTH)


@dataclass
class _Converter:
    hidden: Container[str]
    items_left: int = MAX_ITEMS

    def convert(self, value: object, depth: int) -> Value:
        if _is_one_of(value, list, tuple, set, frozenset, dict):
            return self.convert_collection(value, depth - 1)
        scalar = _convert_scalar(value)
        if isinstance(scalar, str):
            if len(scalar) > MAX_STRING_LENGTH or scalar in self.hidden:
                raise NotKept
            return scalar if scalar.isprintable() else escape_controls(scalar)
        return scalar

    def convert_collection(self, collection: object, depth: int) -> Value:
        assert isinstance(collection, list | tuple | set | frozenset | dict)
        if depth < 0 or len(collection) > self.items_left:
            raise NotKept
        self.items_left -= len(collection)
        if isinstance(collection, dict):
            # If a key is not kept, neither is the dictionary: the key may say that its value is a secret.
            return {str(self.convert(key, 0)): self.convert_item(item, depth) for key, item in list(collection.items())}
        return [self.convert_item(item, depth) for item in list(collection)]

    def convert_item(self, item: object, depth: int) -> Value:
        try:
            value = self.convert(item, depth)
        except NotKept:
            return escape_controls(f"<{get_type_name(item)[:MAX_STRING_LENGTH]}>")
        return f"<{get_type_name(item)} {value}>" if _is_model(item) else value


def _convert_scalar(value: object) -> Value:
    if value is None or type(value) is bool or type(value) is str:
        return value
    if type(value) is int and value.bit_length() <= _MAX_BITS:
        return value
    if type(value) is float:  # JSON has no NaN, and PostgreSQL would store 1e300 with all its digits.
        return value if math.isfinite(value) and "e" not in repr(value) else repr(value)
    if _is_one_of(value, Decimal, UUID, date, timedelta):
        return str(value)
    # Any other time zone could be the application's code.
    if (type(value) is datetime or type(value) is time) and _is_one_of(value.tzinfo, type(None), timezone, ZoneInfo):
        return value.isoformat()
    return _identify(value)


def _identify(value: object) -> Value:
    """Return the name of an enum's member, or the primary key of a model."""
    if safe_isinstance(value, Enum) and type(name := _get_attributes(value).get("_name_")) is str:
        return name
    if _is_model(value):
        key = _get_attributes(value).get(type(value)._meta.pk.attname)  # type: ignore[attr-defined]
        if _is_one_of(key, int, UUID):  # Any other key could be a credential, as a session's is.
            return _convert_scalar(key)
    raise NotKept


def _is_one_of(value: object, *classes: type) -> bool:
    cls = type(value)
    return type(cls) is type and cls in classes  # `in` would call the `__eq__` of another metaclass.


def _is_model(value: object) -> bool:
    models = sys.modules.get("django.db.models.base")  # The client must not import Django.
    return models is not None and safe_isinstance(value, models.Model)


def _get_attributes(value: object) -> dict[str, object]:
    attributes: dict[str, object] = object.__getattribute__(value, "__dict__")
    return attributes
