"""Fit a stored call to the signature that its task has now. See `common.calls` for the stored names."""

import ast
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from inspect import Parameter, Signature, getargs, getsource
from itertools import islice
from textwrap import dedent
from types import CodeType
from typing import Any

from celery import Celery, Task

from deadletters.common.calls import describe_parameters, get_linked_parameters, name_positions, read_signature

_TRANSPARENT_PACKAGES = ("celery", "contextlib", "sentry_sdk")
"""Their wrappers pass on exactly the arguments that they get."""
_NEXT_CALL = r"self\.run\(|super\([\w, ]*\)\.__call__\(|[\w.]+\.__call__\(self, "
_PLAIN_TYPES = (type(None), bool, int, float, str)
"""A default of these types can fill a gap between positional arguments, because every serializer keeps it."""
_ROW_TASKS = ("celery.map", "celery.starmap", "celery.chunks")
"""These call another task once for each row of arguments."""
_MAX_WRAPPERS = 50
_MAX_STEPS = 100_000


class SignatureChanged(ValueError):
    """A call does not fit its task with certainty. The message names parameters, but never their values."""


def bind_call(
    task: Task, parameters: str, args: Sequence[Any], kwargs: Mapping[str, Any], *, prepended: int = 0
) -> tuple[list[Any], dict[str, Any]]:
    """Return arguments that give each value to the parameter that had it when the names were stored.

    Args:
        task: The task as it is now.
        parameters: The stored names. Without any, the call is returned unchanged.
        args: The positional arguments. They stay positional where that is possible.
        kwargs: The keyword arguments.
        prepended: The number of results that Celery has yet to put in front of `args`.

    Raises:
        SignatureChanged: The task must not be called.
    """
    if task.name in _ROW_TASKS:
        return list(args), _bind_rows(task, parameters, kwargs)
    stored, current = parameters.partition(";")[0], describe_parameters(task.run)
    if not stored or (signature := read_signature(task.run)) is None:
        return list(args), dict(kwargs)
    old, new, wrappers = stored.split(", "), current.split(", "), list(_find_wrappers(task))
    try:
        positions, keywords = layout = _arrange(old, new, signature, prepended, len(args))
        if wrappers and new[: len(old)] != old:
            # A wrapper may supply the first parameters itself, in which case the arguments belong to later names.
            unused = [name for name in old[prepended + len(args) :] if name not in kwargs]
            offsets = range(prepended + 1, prepended + len(unused) + 1) if prepended or args else ()
            if any(_arrange(old, new, signature, offset, len(args)) != layout for offset in offsets) or (
                positions != list(range(len(args))) and any(wrappers)
            ):
                raise SignatureChanged("A decorator or base class may add or remove arguments.")
        _check_kwargs(signature, kwargs, old, keywords)
        # A wrapper may have supplied these all along. The names of keyword-only parameters are not stored.
        supplied = [name for name in signature.parameters if name in old or name not in new]
        _check_fit(signature, prepended + len(positions), [*keywords, *kwargs], supplied if wrappers else None)
    except SignatureChanged as error:
        change = f"took ({stored}) and now takes ({current})" if stored != current else "does not accept this call"
        effect = _describe_positions(task, stored, kwargs)
        raise SignatureChanged(f"The task {task.name} {change}. {error}{effect}") from None
    values = [args[index] for index in positions]
    moved = {name: args[index] for name, index in keywords.items()}
    # A task that retries with its own `args` or `kwargs` would repeat or lose a value that has become a keyword.
    for name, parameter in list(signature.parameters.items())[len(values) :]:
        has_value = name in moved or (name not in kwargs and type(parameter.default) in _PLAIN_TYPES)
        if wrappers or prepended or not has_value or moved.keys().isdisjoint(new):
            break
        values.append(moved.pop(name, parameter.default))
    return values, moved | dict(kwargs)


def bind_workflow(app: Celery, parameters: str, workflow: Mapping[str, Any]) -> None:
    """Apply `bind_call`, in place, to the later steps of a workflow whose parameters have changed."""
    changed = {
        name: stored
        for name, stored in get_linked_parameters(parameters).items()
        if name in app.tasks and stored != describe_parameters(app.tasks[name].run)
    }
    pending: list[Any] = [workflow.get(key) for key in ("chain", "callbacks", "chord") if changed]
    seen = set()  # A pickle can refer to one step twice.
    for step in islice(pending, _MAX_STEPS):
        if id(step) in seen:
            continue
        seen.add(id(step))
        match step:
            case list() | tuple():
                pending += step
            case {"task": str(name), "args": args, "kwargs": dict(kwargs), "options": dict(options)}:
                pending += [options.get("link"), options.get("chord")]
                if name in _ROW_TASKS:
                    step["kwargs"] = _bind_rows(app.tasks[name], parameters, kwargs)
                elif step.get("subtask_type"):
                    pending += [kwargs.get(key) for key in ("tasks", "header", "body")]
                elif name in changed:
                    task, results = app.tasks[name], 0 if step.get("immutable") else 1
                    step["args"], step["kwargs"] = bind_call(task, changed[name], args, kwargs, prepended=results)


def update_parameters(task: Task, parameters: str) -> str:
    """Return the names that a message has after `bind_call` and `bind_workflow`."""
    tasks = task.app.tasks
    return describe_parameters(task.run) + "".join(
        f"; {name}({describe_parameters(tasks[name].run) if name in tasks else stored})"
        for name, stored in get_linked_parameters(parameters).items()
    )


def _bind_rows(caller: Task, parameters: str, kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """Apply `bind_call` to each row in the keyword arguments of one of `_ROW_TASKS`."""
    name = kwargs.get("task", {}).get("task")
    stored, task = get_linked_parameters(parameters).get(name), caller.app.tasks.get(name)
    if not stored or task is None or stored == describe_parameters(task.run):
        return dict(kwargs)
    is_map = caller.name == "celery.map"
    calls = [bind_call(task, stored, [row] if is_map else row, {}) for row in kwargs["it"]]
    if any(keywords or (is_map and len(args) != 1) for args, keywords in calls):
        reason = f"The task {name} no longer takes ({stored}), and {caller.name} cannot pass keywords."
        raise SignatureChanged(reason + _describe_positions(task, stored, {}))
    return {**kwargs, "it": [args[0] if is_map else args for args, _ in calls]}


def _describe_positions(task: Task, stored: str, kwargs: Mapping[str, Any]) -> str:
    """Say where the stored parameters would go in a recovery by position, except those that are passed as keywords.

    This covers more than the call's own arguments: a decorator may precede them, and a run may have longer calls.
    """
    if stored == (current := describe_parameters(task.run)):
        return ""
    count = max(stored.count(","), current.count(",")) + 1
    pairs = dict.fromkeys(zip(name_positions(stored, count), name_positions(current, count), strict=True))
    moves = ", ".join(f"{old} as {new or 'an extra argument'}" for old, new in pairs if old not in ("", new, *kwargs))
    doubt = ", unless a decorator shifts them" if list(_find_wrappers(task)) else ""
    effect = f"the task would get {moves}" if moves else "no argument would move"
    return f" By position, {effect}{doubt}." + (" Keywords keep their old names." if kwargs else "")


def _arrange(
    old: list[str], new: list[str], signature: Signature, offset: int, count: int
) -> tuple[list[int], dict[str, int]]:
    """Return the indexes of the arguments to pass by position and by keyword. `offset` other values precede them."""
    names, new_names = (name_positions(", ".join(each), offset + count) for each in (old, new))
    if all(a in (b, "") or a[0] == b[:1] == "*" for a, b in zip(names, new_names, strict=True)):
        return list(range(count)), {}
    if not all(name.isidentifier() for name in names):
        raise SignatureChanged("Some arguments have no names.")
    if names[:offset] != new_names[:offset]:
        raise SignatureChanged("Its first arguments may come from an earlier task, a decorator or a base class.")
    keywords = {name: index for index, name in enumerate(names[offset:])}
    positions = []
    for name in new[offset:]:
        if name not in keywords:
            break
        positions.append(keywords.pop(name))
    for name in keywords:
        _check_keyword(signature, name)
    return positions, keywords


def _check_kwargs(signature: Signature, kwargs: Mapping[str, Any], old: list[str], moved: Collection[str]) -> None:
    """Check the call's own keywords. `moved` names the positional arguments that have become keywords."""
    for name in kwargs:
        if name in old:
            _check_keyword(signature, name)
        if name in moved:
            raise SignatureChanged(f'The call has two values for "{name}".')


def _check_keyword(signature: Signature, name: str) -> None:
    """Require a parameter for a keyword. **kwargs would swallow the value of a renamed parameter."""
    if name not in signature.parameters:
        raise SignatureChanged(f'It has no parameter "{name}".')
    if signature.parameters[name].kind not in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
        raise SignatureChanged(f'"{name}" cannot be passed by name.')


def _check_fit(signature: Signature, count: int, keywords: Collection[str], supplied: Collection[str] | None) -> None:
    """Refuse a call that would raise TypeError. If the task has wrappers, `supplied` names what they may add."""
    for index, (name, parameter) in enumerate(signature.parameters.items()):
        is_variable = parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
        is_given = name in keywords or (index < count and parameter.kind is not Parameter.KEYWORD_ONLY)
        if parameter.default is Parameter.empty and not (is_variable or is_given or name in (supplied or ())):
            raise SignatureChanged(f'The call has no value for "{name}".')
    if supplied is None:
        # Libraries carry context in private keywords, which their signal handlers remove.
        names = [name for name in keywords if not str(name).startswith("_")]
        try:
            signature.bind_partial(*range(count), **dict.fromkeys(names))
        except TypeError as error:
            raise SignatureChanged(f"Python would raise TypeError: {error}.") from None


def _find_wrappers(task: Task) -> Iterator[bool]:
    """For each function that may change the task's arguments, yield whether it takes any by position for itself."""
    if type(task).before_start is not Task.before_start:
        yield False
    calls = [vars(cls)["__call__"] for cls in type(task).__mro__ if "__call__" in vars(cls)]
    for index, function in enumerate([task.run, *calls]):
        for _ in range(_MAX_WRAPPERS):
            wrapped, code = getattr(function, "__wrapped__", None), getattr(function, "__code__", None)
            module = getattr(function, "__globals__", {}).get("__name__", "")  # `wraps` overwrites `__module__`.
            is_transparent = module.partition(".")[0] in _TRANSPARENT_PACKAGES or (index and _only_delegates(code))
            if (wrapped or index) and not is_transparent:
                yield bool(code and set(code.co_varnames[: code.co_argcount]) - {"self", "task"})
            if (function := wrapped) is None:
                break


@lru_cache
def _only_delegates(code: CodeType) -> bool:
    """Return True if the source of a `__call__` uses its arguments only to pass them to the task, as Flask's does."""
    try:
        nodes = list(ast.walk(ast.parse(dedent(getsource(code)))))
    except (OSError, SyntaxError, TypeError):
        return False
    own, args, kwargs = getargs(code)
    pattern = rf"({_NEXT_CALL})\*{args}, \*\*{kwargs}\)"
    calls = sum(isinstance(node, ast.Call) and bool(re.fullmatch(pattern, ast.unparse(node))) for node in nodes)
    uses = sum(isinstance(node, ast.Name) and node.id in (args, kwargs) for node in nodes)
    return own == ["self"] and uses == 2 * calls > 0
