"""Read the local variables of the innermost frames of the application's own code."""

import inspect
import linecache
import os
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from traceback import walk_stack
from types import FrameType, TracebackType
from typing import NamedTuple

from deadletters.common.diagnostics.stored import (
    MAX_FILE_LENGTH,
    MAX_FRAMES,
    MAX_MESSAGE_LENGTH,
    MAX_VARIABLES,
    Frame,
    clean_name,
)
from deadletters.common.diagnostics.values import NotKept, Value, convert, get_type_name
from deadletters.common.failures.chain import WrapperError, walk
from deadletters.common.failures.frames import find_application_path, is_application_file, read_statement
from deadletters.common.introspect import safe_getattr, safe_isinstance
from deadletters.common.log_records import raise_time_limit
from deadletters.common.text import MASK, escape_controls

MAX_EXCEPTIONS = 20
MIN_ENVIRONMENT_LENGTH = 8
"""A shorter value of an environment variable, such as "true", is no secret and would hide ordinary values."""
MIN_QUOTED_LENGTH = 4
"""A shorter hidden value is not searched for inside other texts."""

_ALL = "__ALL__"
"""Django's marker for `sensitive_variables()` without names."""
_WRAPPER = "sensitive_variables_wrapper"
_NAME = re.compile(r"(?<![\w.])\w+")


class _Position(NamedTuple):
    """A frame, and where an exception has passed through it. `instruction` is `tb_lasti`, or -1 if that is unknown."""

    frame: FrameType
    line: int
    instruction: int = -1


class Variables(NamedTuple):
    """The application's innermost `frames`, and the values that were withheld from them.

    Masking cannot learn those `hidden` values, so `hide` must remove them where a variable or the log quotes them.
    """

    frames: Sequence[Frame] = ()
    hidden: frozenset[str] = frozenset()

    def hide(self, text: str) -> str:
        if text in self.hidden:
            return MASK
        for value in sorted(self.hidden, key=len, reverse=True):
            if len(value) >= MIN_QUOTED_LENGTH:
                text = text.replace(value, MASK)
        return text


def read_variables(error: BaseException | None, callers: Sequence[tuple[FrameType, int]] = ()) -> Variables:
    """Read the variables of a failure. The result is empty if that fails, as without memory.

    Args:
        error: The exception. Its causes are searched too.
        callers: The (frame, line number) pairs above the exception's traceback, as for `attribution`.
    """
    try:
        return _read_variables(error, [_Position(*caller) for caller in callers])
    except Exception as read_error:
        if callers:  # The task is still running.
            raise_time_limit(read_error)
        return Variables()


def _read_variables(error: BaseException | None, callers: list[_Position]) -> Variables:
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

    environment = {value for value in os.environ.values() if len(value) >= MIN_ENVIRONMENT_LENGTH}
    converted: dict[int, tuple[object, Value]] = {}

    def convert_once(value: object) -> Value:
        """Convert a value that is passed from frame to frame only once. Holding the value keeps its ID unique."""
        if id(value) not in converted:
            converted[id(value)] = value, convert(value, environment)
        return converted[id(value)][1]

    frames = [
        _describe(position, sensitive[position.frame], convert_once, is_innermost=index == 0)
        for index, position in enumerate(islice(positions.values(), MAX_FRAMES))
    ]
    hidden = frozenset(text for frame in positions for text in _find_hidden(frame, sensitive[frame], environment))
    return Variables([frame for frame in frames if frame.types], hidden - {""})


def _find_hidden(frame: FrameType, sensitive: frozenset[str], environment: set[str]) -> Iterator[str]:
    """Yield the texts and numbers in a frame's sensitive variables, and its strings from the environment."""
    for name, value in _get_locals(frame).items():
        is_sensitive = name in sensitive or _ALL in sensitive
        if type(value) is str:
            if is_sensitive or value in environment:
                yield escape_controls(value[:MAX_MESSAGE_LENGTH])
        elif is_sensitive:
            with suppress(NotKept):
                yield from _find_texts(convert(value))


def _find_texts(value: Value) -> Iterator[str]:
    if isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _find_texts(item)
    elif value is not None and not isinstance(value, bool):
        yield str(value)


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
    innermost_first = reversed(range(len(chain)))
    return sorted(innermost_first, key=lambda index: id(chain[index]) in handled)


def _find_sensitive(stacks: Sequence[Sequence[_Position]]) -> dict[FrameType, frozenset[str]]:
    """Return the names that Django's `sensitive_variables` hides in each frame. It also covers the functions called."""
    sensitive: dict[FrameType, frozenset[str]] = {}
    names: frozenset[str] = frozenset()
    for stack in filter(None, stacks):
        # A traceback starts at the frame that has caught the exception, and the decorator can be further out.
        outer = [frame for frame, _ in walk_stack(stack[0].frame)][::-1]
        # An unknown frame belongs to another task or thread, which the outer exception's code has probably started.
        names = sensitive.get(stack[0].frame, names)
        for frame in [*outer, *(position.frame for position in stack)]:
            names = names.union(_get_declared(frame))
            sensitive.setdefault(frame, names)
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


def _describe(
    position: _Position, sensitive: frozenset[str], to_json: Callable[[object], Value], *, is_innermost: bool
) -> Frame:
    code = position.frame.f_code
    values = {name: value for name, value in _get_locals(position.frame).items() if clean_name(name) == name}
    words = set(_NAME.findall(read_statement(code.co_filename, code, *position[1:]))) if is_innermost else set()
    names = sorted(values, key=lambda name: name not in words)[:MAX_VARIABLES]
    in_statement = [name for name in names if name in words]
    variables = {}
    for name in names:
        if not {name, _ALL} & sensitive:
            with suppress(NotKept):
                variables[name] = to_json(values[name])
    words.update(
        [value for name, value in variables.items() if name in words and type(value) is str]
    )  # As in row[key].
    return Frame(
        clean_name(code.co_filename, MAX_FILE_LENGTH),
        position.line,
        clean_name(code.co_name),
        {name: clean_name(get_type_name(values[name])) for name in names},
        variables,
        [path for name in in_statement for path in _find_members(name, variables.get(name), words)],
    )


def _find_members(path: str, value: Value, words: set[str]) -> list[str]:
    """Return "row.price" for the variable `row` if the statement names its key "price", and otherwise "row"."""
    members = value if isinstance(value, dict) else {}
    return [
        each for key in members if key in words for each in _find_members(f"{path}.{key}", members[key], words)
    ] or [path]
