"""Format a chain of exceptions as size-limited text.

Unlike Python's own format, the outermost exception comes first and its causes follow.
"""

import linecache
import re
import traceback
from collections.abc import Sequence
from functools import lru_cache
from textwrap import indent
from types import CodeType, FrameType, TracebackType
from typing import NamedTuple

from deadletters.common.calls import remove_quoted_arguments
from deadletters.common.failures.chain import WrapperError, walk
from deadletters.common.failures.codes import get_error_code
from deadletters.common.failures.frames import find_application_path, is_application_file, read_statement
from deadletters.common.introspect import as_plain_str, class_name, qualified_name, safe_getattr, safe_isinstance
from deadletters.common.text import excerpt, safe_str, truncation_marker

HEADER = "Traceback (most recent call last):"
CAUSE_SEPARATOR = "\n\nCaused by:\n"
MAX_NOTES = 20
"""The maximum number of notes (PEP 678) per exception."""
MAX_WRAPPERS = 100
"""The maximum number of nested wrappers to unwrap, which guards against cycles."""

_OMITTED_MODULE = re.compile(r"^(?:builtins|__main__|queues\.core\.\w+|deadletters\.common\.\w+)\.")
"""Matches the module prefixes that are left out of an exception's name, as in "builtins.ValueError"."""


class _Frame(NamedTuple):
    """A position in a stack. Unlike Python's frames, it holds no variables, so it can be a cache key.

    `instruction` is the traceback's `tb_lasti`, or -1 if that is unknown.
    """

    file: str
    code: CodeType
    line_number: int
    instruction: int


def format_summary(exc: BaseException) -> str:
    """Return "module.Type [code]: message", omitting the parts that the exception does not have.

    A wrapper such as `Terminal(exc)` is summarized as the exception that it wraps.
    """
    exc = _unwrap(exc)
    code = get_error_code(exc)
    text = remove_quoted_arguments(safe_str(exc))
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
    """Return the traceback text of `exc` and its chained exceptions, each with its stack, summary line and notes.

    Return "" if the text would only repeat the summary of `exc`. `callers` are extra (frame, line number) pairs that
    are shown above the frames of `exc`.
    """
    chain = list(walk(exc))
    stacks = [_get_frames(node, callers if node is exc else ()) for node in chain[:max_exceptions]]
    if len(chain) == 1 and not stacks[0] and not _get_notes(exc):
        return ""
    try:
        texts = _format_stacks(tuple(stacks), max_frames)
    except Exception as error:  # A module's loader can raise when it is asked for source lines.
        texts = [f"  {len(frames):,} frames that cannot be shown: {class_name(error)}\n" for frames in stacks]
    parts = []
    for node, stack in zip(chain, texts, strict=False):
        summary = excerpt("\n".join([format_summary(node), *_get_notes(node)]), max_summary_length)
        parts.append(f"{HEADER}\n{stack}{summary}" if stack else summary)
    if len(chain) > max_exceptions:
        parts.append(truncation_marker(len(chain), "exceptions in all"))
    return CAUSE_SEPARATOR.join(parts)


def _get_notes(exc: BaseException) -> list[str]:
    """Return the strings attached with `add_note()`, up to MAX_NOTES."""
    notes = safe_getattr(_unwrap(exc), "__notes__")
    if type(notes) is not list:
        return []
    texts = [text for note in notes[:MAX_NOTES] if (text := as_plain_str(note)) is not None]
    return texts if len(notes) <= MAX_NOTES else [*texts, truncation_marker(len(notes), "notes")]


def _get_frames(node: BaseException, callers: Sequence[tuple[FrameType, int]]) -> tuple[_Frame, ...]:
    entries = [(frame, line_number, -1) for frame, line_number in callers]
    trace = safe_getattr(node, "__traceback__")
    while safe_isinstance(trace, TracebackType):
        entries.append((trace.tb_frame, trace.tb_lineno, trace.tb_lasti))
        trace = trace.tb_next
    frames = []
    for frame, line_number, instruction in entries:
        linecache.lazycache(frame.f_code.co_filename, frame.f_globals)  # The source can be in a ZIP file.
        frames.append(_Frame(frame.f_code.co_filename, frame.f_code, line_number or 0, instruction))
    return tuple(frames)


@lru_cache(maxsize=64)
def _format_stacks(stacks: tuple[tuple[_Frame, ...], ...], limit: int) -> list[str]:
    """Return the text of each stack, with at most `limit` frames.

    A longer stack loses its middle. A third of `limit` is kept from its start, and two thirds from its end, where the
    exception was raised.
    """
    frames = [frame for stack in stacks for frame in stack]
    for file in {frame.file for frame in frames}:
        linecache.checkcache(file)
    application_path = find_application_path(
        [(file, code.co_name, linecache.getline(file, line)) for file, code, line, _ in frames]
    )
    texts = []
    for stack in stacks:
        head_count = limit // 3
        tail_count = limit - head_count
        parts = [stack] if len(stack) <= limit else [stack[:head_count], stack[-tail_count:]]
        marker = f"  {truncation_marker(len(stack), 'frames')}\n"
        texts.append(marker.join(_format_frames(part, application_path) for part in parts))
    return texts


def _format_frames(frames: Sequence[_Frame], application_path: str) -> str:
    """Format frames as Python does, but show the whole failing statement for the innermost application frame."""
    entries = [traceback.FrameSummary(frame.file, frame.line_number, frame.code.co_name) for frame in frames]
    for index, frame in reversed(list(enumerate(frames))):
        if is_application_file(frame.file, application_path):
            heading = f'  File "{frame.file}", line {frame.line_number}, in {frame.code.co_name}'
            text = f"{heading}\n{indent(read_statement(*frame), '    ')}".rstrip()
            return "".join(
                [*traceback.format_list(entries[:index]), f"{text}\n", *traceback.format_list(entries[index + 1 :])]
            )
    return "".join(traceback.format_list(entries))
