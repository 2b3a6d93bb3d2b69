"""Introspection helpers that never raise, for objects supplied by handlers.

A failure must be recorded even if its exception has broken properties or a broken metaclass.
"""

from typing import Any, TypeGuard

_NAME_DESCRIPTOR = type.__dict__["__name__"]


def safe_getattr(obj: object, name: str) -> Any:
    """Return an attribute, or None if it is missing or accessing it raises."""
    try:
        return getattr(obj, name, None)
    except Exception:
        return None


def safe_isinstance[T](value: object, cls: type[T]) -> TypeGuard[T]:
    """Like `isinstance`, but without reading `value.__class__`, which can be a property that raises."""
    return issubclass(type(value), cls)


def as_plain_str(value: object) -> str | None:
    """Return the content of a `str` or `str` subclass, ignoring a custom `__str__`. Return None for other types."""
    return str.__str__(value) if safe_isinstance(value, str) else None


def class_name(value: object) -> str:
    """Return the name of the value's class, bypassing its metaclass."""
    name: str = _NAME_DESCRIPTOR.__get__(type(value))
    return name


def qualified_name(cls: type) -> str:
    """Return "module.Name" for a class, or just "Name" if it has no valid module."""
    module = as_plain_str(safe_getattr(cls, "__module__"))
    name = as_plain_str(safe_getattr(cls, "__qualname__")) or "?"
    return f"{module}.{name}" if module else name
