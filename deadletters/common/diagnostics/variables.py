"""Read the local variables of the innermost frames of the application's own code."""

import inspect
import linecache
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from traceback import walk_stack
from types import FrameType, TracebackType
from typing import NamedTuple

from deadletters.common.diagnostics.stored import MAX_FILE_LENGTH, MAX_FRAMES, MAX_VARIABLES, Frame, clean_name
from deadletters.common.diagnostics.values import NotKept, convert, get_type_name
from deadletters.common.failures.chain import WrapperError, walk
from deadletters.common.failures.frames import find_application_path, is_application_file, read_statement
from deadletters.common.introspect import safe_getattr, safe_isinstance

MAX_EXCEPTIONS = 20
MIN_ENVIRONMENT_LENGTH = 8
"""A shorter value of an environment variable, such as "true", is no secret and would hide ordinary values."""

_ALL = "__ALL__"
"""Django's marker for `sensitive_variables()` without names."""
_WRAPPER = "sensitive_variables_wrapper"
_NAME = re.compile(r"(?<![\w.])\w+")


class _Position(NamedTuple):
    """A frame, and where an exception has passed through it. `instruction` is `tb_lasti`, or -1 if that is unknown."""

    frame: FrameType
    line: int
    instruction: int = -1


def read_frames(error: BaseException | None, callers: Sequence[tuple[FrameType, int]] = ()) -> list[Frame]:
    """Return the application's innermost frames with their variables, or [] if that fails, as without memory.

    Args:
        error: The exception. Its causes are searched too.
        callers: The (frame, line number) pairs above the exception's traceback, as for `attribution`.
    """
    try:
        return _read_frames(error, [_Position(*caller) for caller in callers])
    except Exception:
        return []


def _read_frames(error: BaseException | None, callers: list[_Position]) -> list[Frame]:
    chain = [] if error is None else list(islice(walk(error), MAX_EXCEPTIONS))
    stacks = [list(_walk_traceback(node)) for node in chain] or [[]]
    stacks[0][:0] = callers
    sensitive = _find_sensitive(stacks)
    application_path = find_application_path(
        [
            (frame.f_code.co_filename, frame.f_code.co_name, linecache.getline(frame.f_code.co_filename, line))
            for stack in stacks
            for frame, line, _ in stack
        ]
    )
    positions: dict[FrameType, _Position] = {}
    for index in _order_by_relevance(chain) or [0]:
        for position in reversed(stacks[index]):
            if is_application_file(position.frame.f_code.co_filename, application_path):
                positions.setdefault(position.frame, position)

    hidden = {value for value in os.environ.values() if len(value) >= MIN_ENVIRONMENT_LENGTH}
    for frame in filter(sensitive.get, positions):  # A caller may have a sensitive string under another name.
        hidden.update(
            value
            for name, value in _get_locals(frame).items()
            if type(value) is str and {name, _ALL} & sensitive[frame]
        )
    frames = [
        _describe(position, sensitive[position.frame], hidden, is_innermost=index == 0)
        for index, position in enumerate(islice(positions.values(), MAX_FRAMES))
    ]
    return [frame for frame in frames if frame.types]


def _walk_traceback(error: BaseException) -> Iterator[_Position]:
    trace = safe_getattr(error, "__traceback__")
    while safe_isinstance(trace, TracebackType):
        yield _Position(trace.tb_frame, trace.tb_lineno or 0, trace.tb_lasti)
        trace = trace.tb_next


def _order_by_relevance(chain: Sequence[BaseException]) -> list[int]:
    """Return the indexes of a chain's exceptions: the root cause first, and last those that were being handled."""
    handled = {
        id(safe_getattr(node, "__context__"))
        for node in chain
        if safe_getattr(node, "__cause__") is None and not safe_isinstance(node, WrapperError)
    }
    return sorted(range(len(chain)), key=lambda index: (id(chain[index]) in handled, -index))


def _find_sensitive(stacks: Sequence[Sequence[_Position]]) -> dict[FrameType, frozenset[str]]:
    """Return the names that Django's `sensitive_variables` hides in each frame. It also covers the functions called."""
    sensitive: dict[FrameType, frozenset[str]] = {}
    for stack in filter(None, stacks):
        # A traceback starts at the frame that has caught the exception, and the decorator can be further out.
        outer = [frame for frame, _ in walk_stack(stack[0].frame)][::-1]
        names: frozenset[str] = frozenset()
        for frame in [*outer, *(position.frame for position in stack)]:
            names = sensitive[frame] = names.union(sensitive.get(frame, ()), _get_declared(frame))
    return sensitive


def _get_declared(frame: FrameType) -> Sequence[str]:
    """Return the names that the decorator declares at this frame. It wraps a function, but only notes a coroutine."""
    code = frame.f_code
    if code.co_name == _WRAPPER:  # Celery may have cleared the frame, and the names are then unknown.
        names = getattr(frame.f_locals.get(_WRAPPER), "sensitive_variables", _ALL)
    elif code.co_flags & inspect.CO_COROUTINE and (module := sys.modules.get("django.views.decorators.debug")):
        key = hash(f"{code.co_filename}:{code.co_firstlineno}")
        names = module.coroutine_functions_to_sensitive_variables.get(key, ())
    else:
        return ()
    return [_ALL] if names == _ALL else list(names)


def _get_locals(frame: FrameType) -> dict[str, object]:
    """Return a function's variables. The code of a module or a class has a namespace instead, such as the settings."""
    return dict(frame.f_locals) if frame.f_code.co_flags & inspect.CO_OPTIMIZED else {}


def _describe(position: _Position, sensitive: frozenset[str], hidden: set[str], *, is_innermost: bool) -> Frame:
    code = position.frame.f_code
    values = {name: value for name, value in _get_locals(position.frame).items() if clean_name(name) == name}
    words = set(_NAME.findall(read_statement(code.co_filename, code, *position[1:]))) if is_innermost else set()
    names = sorted(values, key=lambda name: name not in words)[:MAX_VARIABLES]
    variables = {}
    for name in names:
        if not {name, _ALL} & sensitive:
            with suppress(NotKept):
                variables[name] = convert(values[name], hidden)
    return Frame(
        clean_name(code.co_filename, MAX_FILE_LENGTH),
        position.line,
        clean_name(code.co_name),
        {name: clean_name(get_type_name(values[name])) for name in names},
        variables,
        [name for name in names if name in words],
    )
