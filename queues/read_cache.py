"""Let the parts of one read-only request share a query's result, without passing it through every call."""

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from functools import wraps
from typing import cast

_results: ContextVar[dict[Hashable, object] | None] = ContextVar("read_cache", default=None)


@contextmanager
def cache_reads() -> Iterator[None]:
    """Turn on `read_once` for a block. The block must not change the rows that those functions read."""
    with _results.set({}):
        yield


def read_once[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Make a function run once for equal arguments inside `cache_reads`. Each caller gets a shallow copy."""

    @wraps(function)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        results = _results.get()
        if results is None:
            return function(*args, **kwargs)
        key = (function, args, frozendict(kwargs))
        if key not in results:
            results[key] = function(*args, **kwargs)
        return cast("T", copy(results[key]))

    return wrapper
