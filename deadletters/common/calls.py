"""Read the arguments of a task by name, whether they were passed by position or by keyword.

A message has no names for its positional arguments. The process that has the task's code describes them in a text such
as "user, password, *rest", which is stored as `parameters` in the metadata, beside the headers. Any
other tasks whose signatures are in the message follow, as in "order_id; shop.login(user, password)".

For masking, the texts of later builds can follow, each after `BUILD_SEPARATOR`. Only the first text names arguments.
`HIDDEN` can follow the first text. `UNREGISTERED` comes last if a worker has reported the task as unregistered.
"""

import inspect
import re
import sys
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

MAX_PARAMETERS_LENGTH = 5_000
BUILD_SEPARATOR = ";;"
UNREGISTERED = f"{BUILD_SEPARATOR}?"
"""Masks the positional strings that have no name. Must match `deadletters_get_later_parameters`."""
HIDDEN = f"{BUILD_SEPARATOR}!"
"""Precedes the metadata's `hidden_arguments`: "args", "kwargs" or both, which the sender has hidden from logs. Any
exceptions follow, as in "args kwargs args:0 kwargs:order_id"."""
MAX_HIDDEN_LENGTH = 1_000
_MAX_NAME_LENGTH = 100
_LINKED_TASK = re.compile(r"; ([\w.:/ -]{1,200})\(([^;()]*)\)")
_QUOTED_ARGUMENTS = re.compile(r"(Can\\*'t retry .{1,300}?\]) args:.*", re.DOTALL)


class Argument(NamedTuple):
    """One argument of a call.

    Attributes:
        name: "" if it is unknown. Each argument that `*rest` collects has the name "*rest".
        pointer: The JSON Pointer of the value in the payload.
    """

    name: str
    pointer: str
    value: Any


def read_signature(function: Callable[..., Any]) -> inspect.Signature | None:
    """Return a function's signature, or None if it is unknown."""
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):  # An annotation can name a class that only a type checker imports.
        from annotationlib import Format

        options["annotation_format"] = Format.FORWARDREF
    try:
        return inspect.signature(function, **options)
    except Exception:  # A callable object can run any code here.
        return None


def describe_parameters(function: Callable[..., Any], skip: int = 0) -> str:
    """Return the names of a function's positional parameters after the first `skip`, or "" if they are unknown."""
    signature = read_signature(function)
    parameters = list(signature.parameters.values()) if signature else []
    prefixes = {"POSITIONAL_ONLY": "", "POSITIONAL_OR_KEYWORD": "", "VAR_POSITIONAL": "*"}
    names = [
        prefixes[parameter.kind.name] + parameter.name
        for parameter in parameters[skip:]
        if parameter.kind.name in prefixes
    ]
    return get_parameters({"parameters": ", ".join(names)})


def get_parameters(metadata: Mapping[str, Any]) -> str:
    """Return the `parameters` in a message's metadata or a worker's record, with a gap for each invalid name."""
    text = metadata.get("parameters")
    if not isinstance(text, str):
        return ""
    result = ", ".join(_split(text)).rstrip(", ")
    for task, parameters in get_linked_parameters(text).items():
        names = ", ".join(_split(parameters)).rstrip(", ")
        result += f"; {task}({names})"
    return result


def get_linked_parameters(parameters: str) -> dict[str, str]:
    """Return the parameters of the other tasks in a message, by task name."""
    return dict(_LINKED_TASK.findall(parameters[:MAX_PARAMETERS_LENGTH].partition(BUILD_SEPARATOR)[0]))


def name_positions(parameters: str, count: int) -> list[str]:
    """Return the `Argument.name` of each of `count` positional arguments."""
    names = _split(parameters)
    name_of_extras = names[-1] if names[-1].startswith("*") else ""
    return list(islice(chain(names, repeat(name_of_extras)), count))


def read_arguments(payload: Any, parameters: str) -> list[Argument] | None:
    """Return the arguments in a parsed payload, or None if it is not a call.

    A call is the body of a Celery task in protocol 2 or 1, or an object with `args` and `kwargs`.
    """
    match payload:
        case [list(args), dict(kwargs), *_]:
            args_key, kwargs_key = "0", "1"
        case {"args": list(), "kwargs": dict()} | {"task": str(), "args": list()} | {"task": str(), "kwargs": dict()}:
            args_key, kwargs_key = "args", "kwargs"
            args = payload["args"] if isinstance(payload.get("args"), list) else []
            kwargs = payload["kwargs"] if isinstance(payload.get("kwargs"), dict) else {}
        case _:
            return None
    names = name_positions(parameters, len(args))
    arguments = [Argument(names[index], f"/{args_key}/{index}", value) for index, value in enumerate(args)]
    for name, value in kwargs.items():
        arguments.append(Argument(name, f"/{kwargs_key}/{name.replace('~', '~0').replace('/', '~1')}", value))
    return arguments


def name_arguments(payload: Any, parameters: str) -> dict[str, Any]:
    """Return the values of the arguments whose names are known. Those of `*rest` are a list under "rest"."""
    values: dict[str, Any] = {}
    collected: dict[str, list[Any]] = {}
    for name, _pointer, value in read_arguments(payload, parameters) or ():
        if name.startswith("*"):
            collected.setdefault(name[1:], []).append(value)
        elif name:
            values.setdefault(name, value)
    return collected | values


def remove_quoted_arguments(error: str) -> str:
    """Cut the arguments off Celery's MaxRetriesExceededError. It omits their names, so they could not be masked."""
    return _QUOTED_ARGUMENTS.sub(r"\1", error)


@lru_cache(maxsize=32)  # A body can have thousands of calls of one task.
def _split(parameters: str) -> tuple[str, ...]:
    names = (name.strip() for name in parameters[:MAX_PARAMETERS_LENGTH].partition(";")[0].split(","))
    return tuple(
        name if name.removeprefix("*").isidentifier() and len(name) <= _MAX_NAME_LENGTH else "" for name in names
    )
