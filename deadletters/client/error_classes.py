"""Match exceptions against the classes in the client's option `exclude` and in a Celery task's `throws`.

An exception is raised in a pool process, but matched in the worker's main process. Classes are compared by their dotted
names, because exceptions and their classes cannot always be pickled. An exception matches if the results of
`list_error_classes` and `name_classes` have a name in common.
"""

import sys
from functools import reduce
from typing import TypeGuard

from celery.exceptions import MaxRetriesExceededError

from deadletters.common.introspect import qualified_name, safe_getattr, safe_isinstance


def is_error_class(value: object) -> TypeGuard[type[BaseException]]:
    return safe_isinstance(value, type) and issubclass(value, BaseException)


def list_error_classes(error: BaseException | None) -> tuple[str, ...]:
    """Return the dotted names of an exception's class and its base classes.

    For Celery's `MaxRetriesExceededError`, also include the classes of the exception that the task was handling when it
    ran out of retries.
    """
    classes = type(error).__mro__
    if safe_isinstance(error, MaxRetriesExceededError):
        classes += type(error.__context__).__mro__
    return tuple(qualified_name(cls) for cls in classes if issubclass(cls, BaseException))


def name_classes(value: object) -> frozenset[str]:
    """Return the dotted names of the exception classes that `value` specifies.

    `value` is a class, a dotted path, or a list or tuple of these. A path such as "requests.Timeout" becomes the name
    under which the class is defined, "requests.exceptions.Timeout". Nothing is imported, so a path into a module that
    is not loaded yet stays unchanged.
    """
    if isinstance(value, list | tuple):
        return frozenset(name for item in value for name in name_classes(item))
    if isinstance(value, str):  # A package can export a class that another module defines.
        package, *attributes = value.split(".")
        target = reduce(safe_getattr, attributes, sys.modules.get(package))
        return frozenset([qualified_name(target) if is_error_class(target) else value])
    return frozenset([qualified_name(value)] if is_error_class(value) else [])
