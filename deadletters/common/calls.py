"""Read the arguments of a task by name, whether they were passed by position or by keyword.

A message has no names for its positional arguments, but masking needs names to recognise secrets. A process that has
the task's code therefore lists the names in a *parameters text*, such as "user, password, *rest". The text is stored as
`parameters` in the message's metadata. A message can also contain other tasks, as a Celery chain does. The
parameters of these *linked* tasks are appended: "order_id; shop.login(user, password)".

The functions in this module read the text only up to the first ";;" (`BUILD_SEPARATOR`). The rest is only for masking.
It can have these sections, in this order, each starting with ";;":

1. `HIDDEN`, with the arguments that the sender has hidden from logs.
2. The task's parameters in later builds (releases) than the one that failed. A worker reports them when it refuses to
   run a recovery.
3. `UNREGISTERED`, if a worker has reported that it does not know the task.
"""

import inspect
import re
from annotationlib import Format
from collections.abc import Callable, Mapping
from functools import lru_cache
from itertools import chain, islice, repeat
from typing import Any, NamedTuple

MAX_PARAMETERS_LENGTH = 5_000
BUILD_SEPARATOR = ";;"
UNREGISTERED = f"{BUILD_SEPARATOR}?"
"""Tells masking to hide the positional string arguments whose names are unknown.

The SQL function `deadletters_get_later_parameters` writes the same text, and must match.
"""
HIDDEN = f"{BUILD_SEPARATOR}!"
"""Starts the section that says which arguments the sender has hidden from logs (`hidden_arguments` in the metadata).

The word "args" hides all positional arguments, and "kwargs" all keyword arguments. A word with a colon exempts one
argument. For example, "args kwargs args:0 kwargs:order_id" hides all but the first positional argument and `order_id`.
"""
MAX_HIDDEN_LENGTH = 1_000
_MAX_NAME_LENGTH = 100
_LINKED_TASK = re.compile(r"; ([\w.:/ -]{1,200})\(([^;()]*)\)")
"""Matches "; shop.login(user, password)", and captures the task name and the parameters."""
_QUOTED_ARGUMENTS = re.compile(r"(Can\\*'t retry .{1,300}?\]) args:.*", re.DOTALL)
"""Matches "Can't retry shop.charge[ID] args:(42,) kwargs:{}", and captures the part before " args:"."""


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
    try:
        # An annotation can name a class that only a type checker imports.
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    except Exception:  # A callable object can run any code here.
        return None


def describe_parameters(function: Callable[..., Any], skip: int = 0) -> str:
    """Return the names of a function's positional parameters as a text, such as "user, password, *rest".

    The first `skip` parameters are left out. The result is "" if the signature is unknown.
    """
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
    """Return the validated `parameters` text of a message's metadata or a worker's record, or "" if there is none.

    An invalid name becomes empty, so that the other names keep their positions: "a, 1x, c" gives "a, , c".
    """
    text = metadata.get("parameters")
    if not isinstance(text, str):
        return ""
    result = ", ".join(_split(text)).rstrip(", ")
    for task, parameters in get_linked_parameters(text).items():
        names = ", ".join(_split(parameters)).rstrip(", ")
        result += f"; {task}({names})"
    return result


def get_linked_parameters(parameters: str) -> dict[str, str]:
    """Return the parameters of the other tasks that a parameters text lists, by task name.

    For example, "order_id; shop.login(user, password)" gives `{"shop.login": "user, password"}`.
    """
    return dict(_LINKED_TASK.findall(parameters[:MAX_PARAMETERS_LENGTH].partition(BUILD_SEPARATOR)[0]))


def name_positions(parameters: str, count: int) -> list[str]:
    """Return a name for each of `count` positional arguments, or "" where the name is unknown.

    For example, "user, *rest" and a count of 3 give `["user", "*rest", "*rest"]`.
    """
    names = _split(parameters)
    name_of_extras = names[-1] if names[-1].startswith("*") else ""
    return list(islice(chain(names, repeat(name_of_extras)), count))


def read_arguments(payload: Any, parameters: str) -> list[Argument] | None:
    """Return the arguments in a parsed payload, or None if the payload is not a task call.

    A call is either `[args, kwargs, ...]`, as in Celery's message protocol 2, or an object with "args" and "kwargs", as
    in protocol 1. `parameters` names the positional arguments, as in "user, password".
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
    """Return the arguments in a payload as a dict by name, leaving out those whose names are unknown.

    The arguments that a parameter such as `*rest` collects become a list under "rest".
    """
    values: dict[str, Any] = {}
    collected: dict[str, list[Any]] = {}
    for name, _pointer, value in read_arguments(payload, parameters) or ():
        if name.startswith("*"):
            collected.setdefault(name[1:], []).append(value)
        elif name:
            values.setdefault(name, value)
    return collected | values


def remove_quoted_arguments(error: str) -> str:
    """Remove the task's arguments from the text of Celery's `MaxRetriesExceededError`.

    The text quotes positional arguments without their names, so secrets among them could not be masked.
    """
    return _QUOTED_ARGUMENTS.sub(r"\1", error)


@lru_cache(maxsize=32)  # A body can have thousands of calls of one task.
def _split(parameters: str) -> tuple[str, ...]:
    """Return the task's own parameter names from a parameters text, with "" for each invalid name."""
    names = (name.strip() for name in parameters[:MAX_PARAMETERS_LENGTH].partition(";")[0].split(","))
    return tuple(
        name if name.removeprefix("*").isidentifier() and len(name) <= _MAX_NAME_LENGTH else "" for name in names
    )
