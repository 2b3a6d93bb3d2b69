"""Match exceptions against the option `exclude` and a task's `throws`.

Classes are compared by their dotted names, because neither they nor their instances can always be pickled.
"""

import sys
from functools import reduce
from typing import TypeGuard

from celery.exceptions import MaxRetriesExceededError

from deadletters.common.introspect import qualified_name, safe_getattr, safe_isinstance


def is_error_class(value: object) -> TypeGuard[type[BaseException]]:
    return safe_isinstance(value, type) and issubclass(value, BaseException)


def list_error_classes(error: BaseException | None) -> tuple[str, ...]:
    """Name the class of an exception and its bases. A retry that ran out also stands for the error that caused it."""
    classes = type(error).__mro__
    if safe_isinstance(error, MaxRetriesExceededError):
        classes += type(error.__context__).__mro__
    return tuple(qualified_name(cls) for cls in classes if issubclass(cls, BaseException))


def name_classes(value: object) -> frozenset[str]:
    """Name an exception class, the class at a dotted path, or a list of them. Nothing is imported."""
    if isinstance(value, list | tuple):
        return frozenset(name for item in value for name in name_classes(item))
    if isinstance(value, str):  # A package can export a class that another module defines.
        package, *attributes = value.split(".")
        target = reduce(safe_getattr, attributes, sys.modules.get(package))
        return frozenset([qualified_name(target) if is_error_class(target) else value])
    return frozenset([qualified_name(value)] if is_error_class(value) else [])
