"""Fit a stored call to the signature that its task has now. See `common.calls` for the stored names.

The names are those of the worker where the task failed. Its sender may already have had the new signature, so only an
operator can tell whether an argument belongs to its stored name or to its position.
"""

from collections.abc import Collection, Mapping, Sequence
from inspect import Parameter, Signature
from itertools import islice
from typing import Any

from celery import Celery, Task

from deadletters.common.calls import describe_parameters, get_linked_parameters, name_positions, read_signature

_TRANSPARENT_PACKAGES = ("celery", "contextlib", "sentry_sdk")
"""Their wrappers pass on exactly the arguments that they get."""
_PLAIN_TYPES = (type(None), bool, int, float, str)
"""A default of these types can fill a gap between positional arguments, because every serializer keeps it."""
_ROW_TASKS = ("celery.map", "celery.starmap", "celery.chunks")
"""These call another task once for each row of arguments."""
_MAX_WRAPPERS = 50
_MAX_STEPS = 100_000


class SignatureChanged(ValueError):
    """A call does not fit its task with certainty. The message names parameters, but never their values."""


class ArgumentsMoved(SignatureChanged):
    """An argument's position now has another name, and the call fits by name, by position or both."""

    fits_by_name = False


def bind_message(
    task: Task,
    parameters: str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    workflow: Mapping[str, Any],
    *,
    by_name: bool,
) -> tuple[list[Any], dict[str, Any]]:
    """Apply `bind_call` and `bind_workflow`. Of an `ArgumentsMoved`, also find out whether `by_name` would end it."""
    try:
        call = bind_call(task, parameters, args, kwargs, by_name=by_name)
        bind_workflow(task.app, parameters, workflow, by_name=by_name)
    except ArgumentsMoved as error:
        if not by_name:
            bind_message(task, parameters, args, kwargs, workflow, by_name=True)
            error.fits_by_name = True
        raise
    return call


def bind_call(
    task: Task,
    parameters: str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    prepended: int = 0,
    by_name: bool = True,
) -> tuple[list[Any], dict[str, Any]]:
    """Return arguments that give each value to the parameter that had it when the names were stored.

    Args:
        task: The task as it is now.
        parameters: The stored names. Without any, the call is returned unchanged.
        args: The positional arguments. They stay positional where that is possible.
        kwargs: The keyword arguments.
        prepended: The number of results that Celery has yet to put in front of `args`.
        by_name: An argument may move. Otherwise that raises `ArgumentsMoved`.

    Raises:
        SignatureChanged: The task must not be called.
    """
    if task.name in _ROW_TASKS:
        return list(args), _bind_rows(task, parameters, kwargs, by_name=by_name)
    stored = parameters.partition(";")[0]  # The names of linked tasks follow the semicolon.
    current = describe_parameters(task.run)
    if not stored or (signature := read_signature(task.run)) is None:
        return list(args), dict(kwargs)
    old, new = stored.split(", "), current.split(", ")
    is_wrapped = _is_wrapped(task)
    count = prepended + len(args)
    reach = _count_reachable(old, count, kwargs, is_wrapped=is_wrapped)
    has_moved = _has_moved(stored, current, reach)
    change = _describe_change(stored, current)
    if has_moved and not by_name:
        raise ArgumentsMoved(f"The task {task.name} {change}.{_describe_positions(task, stored, kwargs)}")

    supplied = _list_supplied(signature, old, new) if is_wrapped else None
    positions = list(range(len(args)))
    keywords: dict[str, int] = {}
    try:
        if has_moved:
            positions, keywords = _arrange(old, new, signature, prepended, len(args), is_wrapped=is_wrapped)
        _check_kwargs(signature, kwargs, old, keywords)
        _check_fit(signature, prepended + len(positions), [*keywords, *kwargs], supplied)
    except SignatureChanged as error:
        text = f"The task {task.name} {change}. {error}{_describe_positions(task, stored, kwargs)}"
        has_choice = has_moved and (is_wrapped or _fits_by_position(signature, count, kwargs))
        error_class = ArgumentsMoved if has_choice else SignatureChanged
        raise error_class(text) from None

    values = [args[index] for index in positions]
    moved = {name: args[index] for name, index in keywords.items()}
    if not is_wrapped and not prepended:
        _make_positional(signature, new, values, moved, kwargs)
    return values, moved | dict(kwargs)


def _count_reachable(old: list[str], count: int, kwargs: Mapping[str, Any], *, is_wrapped: bool) -> int:
    """Return how many leading parameters may receive one of `count` positional arguments."""
    if not is_wrapped or not count:
        return count
    # A wrapper may supply the first parameters itself, in which case the arguments belong to later names.
    return max(count, len([name for name in old if name not in kwargs]))


def _describe_change(stored: str, current: str) -> str:
    return "does not accept this call" if stored == current else f"took ({stored}) and now takes ({current})"


def _list_supplied(signature: Signature, old: list[str], new: list[str]) -> list[str]:
    """Return the parameters that a wrapper may have supplied all along. Keyword-only names are not stored."""
    return [name for name in signature.parameters if name in old or name not in new]


def _make_positional(
    signature: Signature, new: list[str], values: list[Any], moved: dict[str, Any], kwargs: Mapping[str, Any]
) -> None:
    """Transfer arguments from `moved` to the end of `values`, as far as plain defaults can fill the gaps.

    A task that retries with its own `args` or `kwargs` would repeat or lose a value that has become a keyword.
    """
    for name, parameter in list(signature.parameters.items())[len(values) :]:
        if moved.keys().isdisjoint(new):
            return
        if name in moved:
            values.append(moved.pop(name))
        elif name not in kwargs and type(parameter.default) in _PLAIN_TYPES:
            values.append(parameter.default)
        else:
            return


def bind_workflow(app: Celery, parameters: str, workflow: Mapping[str, Any], *, by_name: bool = True) -> None:
    """Apply `bind_call`, in place, to the later steps of a workflow whose parameters have changed."""
    changed = {
        name: stored
        for name, stored in get_linked_parameters(parameters).items()
        if name in app.tasks and stored != describe_parameters(app.tasks[name].run)
    }
    # If no task has changed, there is nothing to visit. Otherwise, the loop appends the nested steps that it finds.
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
                    step["kwargs"] = _bind_rows(app.tasks[name], parameters, kwargs, by_name=by_name)
                elif step.get("subtask_type"):
                    pending += [kwargs.get(key) for key in ("tasks", "header", "body")]
                elif name in changed:
                    task = app.tasks[name]
                    prepended = 0 if step.get("immutable") else 1  # The result of the previous step.
                    step["args"], step["kwargs"] = bind_call(
                        task, changed[name], args, kwargs, prepended=prepended, by_name=by_name
                    )


def update_parameters(task: Task, parameters: str) -> str:
    """Return the names that a message has after `bind_call` and `bind_workflow`."""
    tasks = task.app.tasks
    return describe_parameters(task.run) + "".join(
        f"; {name}({describe_parameters(tasks[name].run) if name in tasks else stored})"
        for name, stored in get_linked_parameters(parameters).items()
    )


def _bind_rows(caller: Task, parameters: str, kwargs: Mapping[str, Any], *, by_name: bool) -> dict[str, Any]:
    """Apply `bind_call` to each row in the keyword arguments of one of `_ROW_TASKS`."""
    name = kwargs.get("task", {}).get("task")
    stored = get_linked_parameters(parameters).get(name)
    task = caller.app.tasks.get(name)
    if not stored or task is None or stored == describe_parameters(task.run):
        return dict(kwargs)
    is_map = caller.name == "celery.map"
    calls = [bind_call(task, stored, [row] if is_map else row, {}, by_name=by_name) for row in kwargs["it"]]
    if any(keywords or (is_map and len(args) != 1) for args, keywords in calls):
        reason = f"The task {name} no longer takes ({stored}), and {caller.name} cannot pass keywords."
        raise ArgumentsMoved(reason + _describe_positions(task, stored, {}))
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
    doubt = ", unless a decorator shifts them" if _is_wrapped(task) else ""
    effect = f"the task would get {moves}" if moves else "no argument would move"
    return f" By position, {effect}{doubt}." + (" Keywords keep their old names." if kwargs else "")


def _has_moved(stored: str, current: str, count: int) -> bool:
    """Return True if any of the first `count` positions has lost its name."""
    pairs = zip(name_positions(stored, count), name_positions(current, count), strict=True)
    return any(old not in ("", new) and not (old.startswith("*") and new.startswith("*")) for old, new in pairs)


def _arrange(
    old: list[str], new: list[str], signature: Signature, offset: int, count: int, *, is_wrapped: bool
) -> tuple[list[int], dict[str, int]]:
    """Return the indexes of the arguments to pass by position and by keyword. `offset` other values precede them."""
    names = name_positions(", ".join(old), offset + count)
    new_names = name_positions(", ".join(new), offset + count)
    if not all(name.isidentifier() for name in names):
        raise SignatureChanged("Some arguments have no names.")
    if names[:offset] != new_names[:offset]:
        raise SignatureChanged("Its first arguments may come from an earlier task, a decorator or a base class.")
    keywords = {name: index for index, name in enumerate(names[offset:])}
    positions = []
    for name in new[offset:]:
        # If a wrapper shifts the arguments, keywords raise TypeError where positions would reach other parameters.
        if is_wrapped or name not in keywords:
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


def _fits_by_position(signature: Signature, count: int, keywords: Collection[str]) -> bool:
    try:
        _check_fit(signature, count, keywords, None)
    except SignatureChanged:
        return False
    return True


def _is_wrapped(task: Task) -> bool:
    """Return True if a decorator or a base class gets the arguments before the task does."""
    wrappers = _list_layers(task.run)[:-1]
    for cls in type(task).__mro__:
        if "__call__" in vars(cls):
            wrappers += _list_layers(vars(cls)["__call__"])
    # `wraps` overwrites `__module__`.
    packages = {getattr(wrapper, "__globals__", {}).get("__name__", "").partition(".")[0] for wrapper in wrappers}
    return type(task).before_start is not Task.before_start or not packages.issubset(_TRANSPARENT_PACKAGES)


def _list_layers(function: Any) -> list[Any]:
    """Return a function and those that it wraps, outermost first."""
    layers = [function]
    while len(layers) < _MAX_WRAPPERS and hasattr(layers[-1], "__wrapped__"):
        layers.append(layers[-1].__wrapped__)
    return layers
