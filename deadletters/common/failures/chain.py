"""Traverse an exception's causes, contexts and exception groups."""

import re
from collections.abc import Iterator
from typing import Any

from deadletters.common.introspect import qualified_name, safe_getattr, safe_isinstance

MAX_NODES = 10_000
SOFT_TIME_LIMIT = "billiard.exceptions.SoftTimeLimitExceeded"
_MAX_SUPPRESSED = 10

RETRY_WRAPPER = re.compile(
    r"celery\.exceptions\.(?:Retry|Reject)"
    r"|(?:[\w.]+\.)?(?:Max|TooMany)?Retr(?:y|ies)(?:Exceeded|Exhausted|(?:Exceeded|Exhausted)?(?:Error|Exception))"
)
"""Matches the qualified names of retry wrappers, such as "tenacity.RetryError" or "celery.exceptions.Retry".

These exceptions only report what became of the retries. Their cause is the real error.
"""


class WrapperError(Exception):
    """An exception that holds another exception in `wrapped`.

    `__cause__` would not be enough, because `raise ... from` overwrites it.
    """

    wrapped: BaseException | None = None


def walk(exc: BaseException) -> Iterator[BaseException]:
    """Yield `exc` and every exception chained to it, depth first, each once and at most MAX_NODES in total.

    As in a traceback, `raise ... from ...` hides the exception that was being handled (`__context__`).

    Celery's `SoftTimeLimitExceeded` is yielded even if it is hidden in that way. Any `except Exception` block can catch
    it and raise an unrelated error, and the time limit would then go unnoticed.
    """
    seen: set[int] = set()
    stack = [exc]
    while stack and len(seen) < MAX_NODES:
        node = stack.pop()
        if id(node) in seen:
            continue
        seen.add(id(node))
        yield node
        stack.extend(reversed(_get_linked(node)))


def _get_linked(node: BaseException) -> list[BaseException]:
    """Return the exceptions directly chained to `node`: group members, wrapped exception, cause and context."""
    members = safe_getattr(node, "exceptions") if safe_isinstance(node, BaseExceptionGroup) else ()
    wrapped = node.wrapped if safe_isinstance(node, WrapperError) else _get_last_attempt_error(node)
    cause = safe_getattr(node, "__cause__")
    context = safe_getattr(node, "__context__")
    # If `raise ... from` has hidden the context, follow it only to find a soft time limit (see `walk`).
    if cause is not None or safe_getattr(node, "__suppress_context__") is True:
        context = _find_soft_limit(context)
    linked: list[Any] = [*(members if safe_isinstance(members, tuple) else ()), wrapped, cause, context]
    return [exc for exc in linked if safe_isinstance(exc, BaseException)]  # A subclass can override these attributes.


def _find_soft_limit(context: Any) -> Any:
    """Return the first `SoftTimeLimitExceeded` in `context` and its chain of `__context__` links, or None."""
    for _ in range(_MAX_SUPPRESSED):
        if context is None or qualified_name(type(context)) == SOFT_TIME_LIMIT:
            return context
        context = safe_getattr(context, "__context__")
    return None


def _get_last_attempt_error(node: BaseException) -> BaseException | None:
    """Return the real error that a retry wrapper keeps in an attribute, or None if `node` is not such a wrapper.

    A wrapper that is raised outside an `except` block has no `__context__`, so the attribute may be the only link.
    """
    if not RETRY_WRAPPER.fullmatch(qualified_name(type(node))):
        return None
    candidates = [safe_getattr(node, name) for name in ("exc", "reason", "cause", "last_exception")]
    exc_info = safe_getattr(safe_getattr(node, "last_attempt"), "value")  # The `retrying` package
    if type(exc_info) is tuple:
        candidates += exc_info[1:2]  # The tuple is (type, exception, traceback).
    return next((error for error in candidates if safe_isinstance(error, BaseException)), None)
