"""Format a chain of exceptions as size-limited text.

Unlike Python's own format, the outermost exception comes first and its causes follow.
"""

import re
import traceback
from collections.abc import Sequence
from types import FrameType, TracebackType

from deadletters.common.calls import remove_quoted_arguments
from deadletters.common.failures.chain import WrapperError, walk
from deadletters.common.failures.codes import get_error_code
from deadletters.common.introspect import as_plain_str, class_name, qualified_name, safe_getattr, safe_isinstance
from deadletters.common.text import excerpt, safe_str, truncation_marker

HEADER = "Traceback (most recent call last):"
MAX_NOTES = 20
"""The maximum number of notes (PEP 678) per exception."""
MAX_WRAPPERS = 100
"""The maximum number of nested wrappers to unwrap, which guards against cycles."""

_OMITTED_MODULE = re.compile(r"^(?:builtins|__main__|queues\.core\.\w+|deadletters\.common\.\w+)\.")


def format_summary(exc: BaseException) -> str:
    """Return "module.Type [code]: message", omitting the parts that the exception does not have.

    A wrapper such as `Terminal(exc)` is summarized as the exception that it wraps.
    """
    exc = _unwrap(exc)
    code, text = get_error_code(exc), remove_quoted_arguments(safe_str(exc))
    head = _OMITTED_MODULE.sub("", qualified_name(type(exc))) + (f" [{code}]" if code else "")
    return f"{head}: {text}" if text else head


def _unwrap(exc: BaseException) -> BaseException:
    for _ in range(MAX_WRAPPERS):
        if not safe_isinstance(exc, WrapperError) or exc.wrapped is None:
            break
        exc = exc.wrapped
    return exc


def format_chain(
    exc: BaseException,
    *,
    max_exceptions: int,
    max_frames: int,
    max_summary_length: int,
    callers: Sequence[tuple[FrameType, int]] = (),
) -> str:
    """Format each exception's stack, summary and notes. Return "" if that would only repeat the summary of `exc`."""
    chain = list(walk(exc))
    if len(chain) == 1 and not callers and not _get_frames(exc) and not _get_notes(exc):
        return ""
    parts = []
    for node in chain[:max_exceptions]:
        summary = excerpt("\n".join([format_summary(node), *_get_notes(node)]), max_summary_length)
        stack = _format_stack([*(callers if node is exc else ()), *_get_frames(node)], max_frames)
        parts.append(f"{HEADER}\n{stack}{summary}" if stack else summary)
    if len(chain) > max_exceptions:
        parts.append(truncation_marker(len(chain), "exceptions in all"))
    return "\n\nCaused by:\n".join(parts)


def _get_notes(exc: BaseException) -> list[str]:
    """Return the strings attached with `add_note()`, up to MAX_NOTES."""
    notes = safe_getattr(_unwrap(exc), "__notes__")
    if type(notes) is not list:
        return []
    texts = [text for note in notes[:MAX_NOTES] if (text := as_plain_str(note)) is not None]
    return texts if len(notes) <= MAX_NOTES else [*texts, truncation_marker(len(notes), "notes")]


def _get_frames(node: BaseException) -> list[tuple[FrameType, int]]:
    trace = safe_getattr(node, "__traceback__")
    return list(traceback.walk_tb(trace)) if safe_isinstance(trace, TracebackType) else []


def _format_stack(frames: Sequence[tuple[FrameType, int]], limit: int) -> str:
    """Format up to `limit` frames. Two thirds are taken from the end, where the exception was raised."""
    if len(frames) <= limit:
        return _format_frames(frames)
    head = limit // 3
    tail = limit - head
    return (
        f"{_format_frames(frames[:head])}  {truncation_marker(len(frames), 'frames')}\n{_format_frames(frames[-tail:])}"
    )


def _format_frames(frames: Sequence[tuple[FrameType, int]]) -> str:
    try:
        return "".join(traceback.StackSummary.extract(iter(frames)).format())
    except Exception as exc:  # A module's loader can raise when it is asked for source lines.
        return f"  {len(frames):,} frames that cannot be shown: {class_name(exc)}\n"
