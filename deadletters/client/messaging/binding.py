"""Fit the arguments of a recovered task to the signature that the task has now.

A task's signature can change between its failure and its recovery. Suppose that `charge(order, amount)` has become
`charge(amount, order)`. Sending the old positional arguments again would swap them. Each letter therefore stores the
parameter names as a text such as "order, amount", whose format `common.calls` describes. There are two ways to recover
such a call:

- *By name*: each argument moves to the position that its stored name has now.
- *By position*: the arguments stay as they were sent.

By name is right if the sender used the old signature. By position is right if the sender already had the new one, and
only the worker was out of date. Only an operator can know which. Arguments are therefore moved only if an operator has
chosen to recover by name, which sets the argument `by_name`.

Start reading at `bind_call`. It finds out whether any argument has to move, rearranges the arguments if so, and checks
that the task accepts the result. `bind_workflow` applies it to the later steps of a chain or chord.

Names in this module:

- `parameters` is the letter's whole text. After a semicolon, it also covers the linked tasks:
  "order, amount; shop.login(user, password)".
- `stored` is the text for one task at its failure, "order, amount". `current` is that text now, "amount, order".
- `old` and `new` are `stored` and `current` as lists.
- A *wrapper* is a decorator or a base class that receives the arguments before the task's function, and may add its
  own. A task that has one `is_wrapped`. Its signature does not show which parameter an argument will reach.
"""

from collections.abc import Collection, Mapping, Sequence
from inspect import Parameter, Signature
from itertools import islice
from typing import Any

from celery import Celery, Task

from deadletters.common.calls import describe_parameters, get_linked_parameters, name_positions, read_signature

_TRANSPARENT_PACKAGES = ("celery", "contextlib", "sentry_sdk")
"""The packages whose wrappers pass on exactly the arguments that they receive."""
_PLAIN_TYPES = (type(None), bool, int, float, str)
"""A default of these types can fill a gap between positional arguments, because every serializer keeps it."""
_ROW_TASKS = ("celery.map", "celery.starmap", "celery.chunks")
"""Celery's built-in tasks that call another task once for each item, or *row*, in a list of arguments."""
_MAX_WRAPPERS = 50
_MAX_STEPS = 100_000
"""Bounds the walk through the nested steps of a workflow."""


class SignatureChanged(ValueError):
    """A stored call does not fit the task's current signature, or it is uncertain whether it does.

    The message names parameters, but never their values.
    """


class ArgumentsMoved(SignatureChanged):
    """A positional argument would now reach a parameter with another name, so an operator must choose what to do.

    Attributes:
        fits_by_name: The call is valid if each argument moves to the parameter that has its stored name.
    """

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
    """Fit a task's arguments, and the later steps of its workflow, to the current signatures.

    `workflow` has the task's chain, chord and callbacks, and is changed in place. See `bind_call` for the other
    parameters of this function.

    Returns:
        The task's new `(args, kwargs)`.

    Raises:
        ArgumentsMoved: An operator must choose how to pass the arguments. `fits_by_name` is set on the exception if the
            call would succeed with `by_name=True`.
        SignatureChanged: The call does not fit.
    """
    try:
        call = bind_call(task, parameters, args, kwargs, by_name=by_name)
        bind_workflow(task.app, parameters, workflow, by_name=by_name)
    except ArgumentsMoved as error:
        if not by_name:
            # Find out whether the operator could choose to recover by name. If not, this trial raises its own error.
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
    """Return `(args, kwargs)`, rearranged so that each value reaches the parameter that has its stored name.

    Args:
        task: The task as it is now.
        parameters: The parameter names that were stored when the task failed, such as "order, amount". If this is
            empty, the call is returned unchanged.
        args: The positional arguments. They stay positional where that is possible.
        kwargs: The keyword arguments.
        prepended: How many values Celery will put in front of `args`. In a chain, it adds the previous task's result.
        by_name: Allow arguments to move. If this is False, a call that needs a move raises `ArgumentsMoved`.

    Raises:
        ArgumentsMoved: An operator must choose how to pass the arguments.
        SignatureChanged: The call does not fit, so the task must not be called.
    """
    if task.name in _ROW_TASKS:
        return list(args), _bind_rows(task, parameters, kwargs, by_name=by_name)
    stored = parameters.partition(";")[0]  # The names of linked tasks follow the semicolon.
    current = describe_parameters(task.run)
    # Without the old names or the current signature, there is nothing to compare.
    if not stored or (signature := read_signature(task.run)) is None:
        return list(args), dict(kwargs)
    old, new = stored.split(", "), current.split(", ")
    is_wrapped = _is_wrapped(task)
    count = prepended + len(args)
    reachable_count = _count_reachable(old, count, kwargs, is_wrapped=is_wrapped)
    has_moved = _has_moved(stored, current, reachable_count)
    change = _describe_change(stored, current)
    if has_moved and not by_name:
        raise ArgumentsMoved(f"The task {task.name} {change}.{_describe_positions(task, stored, kwargs)}")

    # Rearrange the arguments if they have moved, and check the resulting call. Both variables below refer to `args` by
    # index: `positions` lists those that stay positional, and `keywords` those that become keywords.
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
        # If the arguments have moved, the call has just failed to fit by name. An operator can still recover it by
        # position if it fits that way, or if a wrapper makes it impossible to tell.
        has_choice = has_moved and (is_wrapped or _fits_by_position(signature, count, kwargs))
        error_class = ArgumentsMoved if has_choice else SignatureChanged
        raise error_class(text) from None

    values = [args[index] for index in positions]
    moved = {name: args[index] for name, index in keywords.items()}
    # Keywords can become positional again only if nothing will be inserted in front of the arguments.
    if not is_wrapped and not prepended:
        _make_positional(signature, new, values, moved, kwargs)
    return values, moved | dict(kwargs)


def _count_reachable(old: list[str], count: int, kwargs: Mapping[str, Any], *, is_wrapped: bool) -> int:
    """Return how many of the task's leading parameters could receive one of the call's `count` positional arguments.

    That is normally `count`. However, a wrapper may insert its own values first. For example, a decorator supplies `db`
    to `charge(db, order)`, so a call's only argument reaches the second parameter. With a wrapper, every `old`
    parameter that is not in `kwargs` therefore counts.
    """
    if not is_wrapped or not count:
        return count
    return max(count, len([name for name in old if name not in kwargs]))


def _describe_change(stored: str, current: str) -> str:
    return "does not accept this call" if stored == current else f"took ({stored}) and now takes ({current})"


def _list_supplied(signature: Signature, old: list[str], new: list[str]) -> list[str]:
    """Return the parameters that a call may omit, because a decorator or a base class may supply their values.

    These are all parameters except the newly added positional ones, which are in `new` but not in `old`. A new
    keyword-only parameter cannot be recognised, because only the names of positional parameters are stored.
    """
    return [name for name in signature.parameters if name in old or name not in new]


def _make_positional(
    signature: Signature, new: list[str], values: list[Any], moved: dict[str, Any], kwargs: Mapping[str, Any]
) -> None:
    """Turn keyword arguments back into positional ones where possible, by moving them from `moved` to `values`.

    For example, `charge(order, amount)` has become `charge(order, tax=0, amount=0)`. `_arrange` has turned the call
    `(7, 50)` into `values=[7]` and `moved={"amount": 50}`. This function fills the gap with the default of `tax`, which
    gives `values=[7, 0, 50]`.

    Positional arguments are safer. A task that passes its own `args` or `kwargs` to `retry()` would repeat or lose a
    value that has become a keyword.
    """
    for name, parameter in list(signature.parameters.items())[len(values) :]:
        if moved.keys().isdisjoint(new):  # No remaining argument belongs to a positional parameter.
            return
        if name in moved:
            values.append(moved.pop(name))
        elif name not in kwargs and type(parameter.default) in _PLAIN_TYPES:
            values.append(parameter.default)
        else:  # The gap cannot be filled, so the remaining arguments stay keywords.
            return


def bind_workflow(app: Celery, parameters: str, workflow: Mapping[str, Any], *, by_name: bool = True) -> None:
    """Rearrange, in place, the arguments of each later step in a workflow whose task has changed its parameters.

    `parameters` holds the stored names of these tasks, as in "order_id; shop.login(user, password)". Raises
    SignatureChanged if a step does not fit.
    """
    changed = {
        name: stored
        for name, stored in get_linked_parameters(parameters).items()
        if name in app.tasks and stored != describe_parameters(app.tasks[name].run)
    }
    # Visit every step, adding nested steps to `pending` on the way. The list starts empty if no task has changed.
    pending: list[Any] = [workflow.get(key) for key in ("chain", "callbacks", "chord") if changed]
    seen = set()  # A pickle can refer to one step twice.
    for step in islice(pending, _MAX_STEPS):
        if id(step) in seen:
            continue
        seen.add(id(step))
        match step:
            case list() | tuple():
                pending += step
            # One step, as Celery serializes it. Its options can hold further steps.
            case {"task": str(name), "args": args, "kwargs": dict(kwargs), "options": dict(options)}:
                pending += [options.get("link"), options.get("chord")]
                if name in _ROW_TASKS:
                    step["kwargs"] = _bind_rows(app.tasks[name], parameters, kwargs, by_name=by_name)
                elif step.get("subtask_type"):  # A nested chain, group or chord.
                    pending += [kwargs.get(key) for key in ("tasks", "header", "body")]
                elif name in changed:
                    task = app.tasks[name]
                    prepended = 0 if step.get("immutable") else 1  # The result of the previous step.
                    step["args"], step["kwargs"] = bind_call(
                        task, changed[name], args, kwargs, prepended=prepended, by_name=by_name
                    )


def update_parameters(task: Task, parameters: str) -> str:
    """Return a new version of the stored parameter names, taken from the tasks' current signatures.

    `parameters` first lists the parameters of `task`, and then the other tasks of its workflow. For example, in
    "order_id; shop.login(user, password)", `task` takes `order_id`, and the linked task `shop.login` takes two
    arguments. A task that this app does not have keeps its stored names.
    """
    tasks = task.app.tasks
    return describe_parameters(task.run) + "".join(
        f"; {name}({describe_parameters(tasks[name].run) if name in tasks else stored})"
        for name, stored in get_linked_parameters(parameters).items()
    )


def _bind_rows(caller: Task, parameters: str, kwargs: Mapping[str, Any], *, by_name: bool) -> dict[str, Any]:
    """Return the `kwargs` of Celery's map, starmap or chunks task, with each row fitted to the task that it calls.

    `caller` is that built-in task. `kwargs["task"]` describes the called task, and `kwargs["it"]` has one row for each
    call. For map, a row is a single argument. For starmap and chunks, a row is a list of arguments.
    """
    name = kwargs.get("task", {}).get("task")
    stored = get_linked_parameters(parameters).get(name)
    task = caller.app.tasks.get(name)
    if not stored or task is None or stored == describe_parameters(task.run):
        return dict(kwargs)
    is_map = caller.name == "celery.map"
    calls = [bind_call(task, stored, [row] if is_map else row, {}, by_name=by_name) for row in kwargs["it"]]
    # A row cannot hold keywords, and a row of map must remain a single argument.
    if any(keywords or (is_map and len(args) != 1) for args, keywords in calls):
        reason = f"The task {name} no longer takes ({stored}), and {caller.name} cannot pass keywords."
        raise ArgumentsMoved(reason + _describe_positions(task, stored, {}))
    return {**kwargs, "it": [args[0] if is_map else args for args, _ in calls]}


def _describe_positions(task: Task, stored: str, kwargs: Mapping[str, Any]) -> str:
    """Return a sentence for an error message that says what a recovery by position would do to the arguments.

    An example is " By position, the task would get order as amount, amount as order." The result is "" if the task's
    parameters still have their `stored` names.
    """
    if stored == (current := describe_parameters(task.run)):
        return ""
    # Describe all positions, even if this call has fewer arguments. A decorator may insert arguments before the call's
    # own, and other letters that are recovered with this one may have longer calls.
    count = max(stored.count(","), current.count(",")) + 1
    # The (old name, new name) of each position, without the repeats that a `*args` parameter causes.
    pairs = dict.fromkeys(zip(name_positions(stored, count), name_positions(current, count), strict=True))
    # Leave out a position whose old name is unknown or unchanged, or is passed as a keyword.
    moves = ", ".join(f"{old} as {new or 'an extra argument'}" for old, new in pairs if old not in ("", new, *kwargs))
    doubt = ", unless a decorator shifts them" if _is_wrapped(task) else ""
    effect = f"the task would get {moves}" if moves else "no argument would move"
    return f" By position, {effect}{doubt}." + (" Keywords keep their old names." if kwargs else "")


def _has_moved(stored: str, current: str, count: int) -> bool:
    """Return True if any of a task's first `count` parameters has a different name now than when the task failed.

    `stored` and `current` list the old and the new names, as in "order, amount". A position whose old name is unknown
    is ignored, and so is a renamed `*args`.
    """
    pairs = zip(name_positions(stored, count), name_positions(current, count), strict=True)
    return any(old not in ("", new) and not (old.startswith("*") and new.startswith("*")) for old, new in pairs)


def _arrange(
    old: list[str], new: list[str], signature: Signature, offset: int, count: int, *, is_wrapped: bool
) -> tuple[list[int], dict[str, int]]:
    """Decide how to pass each of `count` positional arguments, so that it reaches the parameter with its old name.

    For example, `(order, amount, note)` has become `(amount, order, tax, note)`. The first two arguments swap places.
    The call has no value for `tax`, so `note` becomes a keyword. The result is `([1, 0], {"note": 2})`.

    `offset` is the number of values that Celery puts in front of the arguments.

    Returns:
        A pair. The list has the indexes of the arguments that stay positional, in their new order. The dict has the
        arguments that become keywords, as {name: index}.
    """
    names = name_positions(", ".join(old), offset + count)
    new_names = name_positions(", ".join(new), offset + count)
    if not all(name.isidentifier() for name in names):
        raise SignatureChanged("Some arguments have no names.")
    # The values that Celery puts in front cannot be moved, so their parameters must be unchanged.
    if names[:offset] != new_names[:offset]:
        raise SignatureChanged("Its first arguments may come from an earlier task, a decorator or a base class.")
    # Start with every argument as a keyword. Then make them positional in the new order, up to the first gap.
    keywords = {name: index for index, name in enumerate(names[offset:])}
    positions = []
    for name in new[offset:]:
        # With a wrapper, use only keywords. If it shifts the arguments, a keyword raises TypeError, whereas a
        # positional argument would silently reach the wrong parameter.
        if is_wrapped or name not in keywords:
            break
        positions.append(keywords.pop(name))
    for name in keywords:
        _check_keyword(signature, name)
    return positions, keywords


def _check_kwargs(signature: Signature, kwargs: Mapping[str, Any], old: list[str], moved: Collection[str]) -> None:
    """Raise SignatureChanged if a keyword argument has lost its parameter, or would be passed twice.

    `moved` names the positional arguments that have become keywords. A keyword that is not in `old` needs no parameter,
    because it may be meant for `**kwargs`.
    """
    for name in kwargs:
        if name in old:
            _check_keyword(signature, name)
        if name in moved:
            raise SignatureChanged(f'The call has two values for "{name}".')


def _check_keyword(signature: Signature, name: str) -> None:
    """Raise SignatureChanged unless the signature has a parameter `name` that can be passed as a keyword.

    `**kwargs` is not enough, because it would silently swallow the value of a renamed parameter.
    """
    if name not in signature.parameters:
        raise SignatureChanged(f'It has no parameter "{name}".')
    if signature.parameters[name].kind not in (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY):
        raise SignatureChanged(f'"{name}" cannot be passed by name.')


def _check_fit(signature: Signature, count: int, keywords: Collection[str], supplied: Collection[str] | None) -> None:
    """Raise SignatureChanged if a call with `count` positional arguments and these `keywords` would raise TypeError.

    For a plain task, pass None as `supplied`, and the whole call is checked. If the task has a decorator or a base
    class that may change the arguments, pass the parameters that this wrapper may fill in. The check then looks only
    for missing values among the other parameters.
    """
    for index, (name, parameter) in enumerate(signature.parameters.items()):
        is_variable = parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)
        is_given = name in keywords or (index < count and parameter.kind is not Parameter.KEYWORD_ONLY)
        if parameter.default is Parameter.empty and not (is_variable or is_given or name in (supplied or ())):
            raise SignatureChanged(f'The call has no value for "{name}".')
    if supplied is None:
        # Ignore keywords that start with "_". Libraries carry context in them, and remove them in signal handlers.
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
    wrappers = _list_layers(task.run)[:-1]  # The last layer is the task's own function.
    for cls in type(task).__mro__:
        if "__call__" in vars(cls):
            wrappers += _list_layers(vars(cls)["__call__"])
    # Find each wrapper's package through its globals, because `functools.wraps` overwrites `__module__`.
    packages = {getattr(wrapper, "__globals__", {}).get("__name__", "").partition(".")[0] for wrapper in wrappers}
    # An overridden `before_start()` counts as a wrapper too, because Celery passes the arguments to it first.
    return type(task).before_start is not Task.before_start or not packages.issubset(_TRANSPARENT_PACKAGES)


def _list_layers(function: Any) -> list[Any]:
    """Return a function and those that it wraps, outermost first."""
    layers = [function]
    while len(layers) < _MAX_WRAPPERS and hasattr(layers[-1], "__wrapped__"):
        layers.append(layers[-1].__wrapped__)
    return layers
