"""Fitting a stored call to a task whose signature has changed."""

from contextlib import nullcontext
from functools import wraps

import pytest
from celery import Celery, Task

from deadletters.client.messaging.binding import (
    ArgumentsMoved,
    SignatureChanged,
    bind_call,
    bind_message,
    bind_workflow,
)


def create_task(signature, wrap=lambda function: function, **options):
    namespace = {"__name__": __name__}
    exec(f"def run({signature}): return locals()", namespace)
    return Celery(set_as_current=False, fixups=[]).task(shared=False, lazy=False, **options)(wrap(namespace["run"]))


def pass_on(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


def inject(function):
    return wraps(function)(lambda *args, **kwargs: function("db", *args, **kwargs))


def consume(function):
    return wraps(function)(lambda tenant, *args, **kwargs: function(*args, **kwargs))


class Injecting(Task):
    def __call__(self, *args, **kwargs):
        return self.run("db", *args, **kwargs)


class FlaskTask(Task):
    def __call__(self, *args: object, **kwargs: object) -> object:
        with nullcontext():
            return self.run(*args, **kwargs)


@pytest.mark.parametrize(
    ("stored", "signature", "args", "kwargs", "expected"),
    [
        ("a, b", "a, b", [1, 2], {}, ([1, 2], {})),
        ("a, b", "a, b, c=0", [1, 2], {}, ([1, 2], {})),
        ("a, b", "a, c=0, b=0, d=0", [1, 2], {}, ([1, 0, 2], {})),
        ("a, b", "a, c=object(), b=0", [1, 2], {}, ([1], {"b": 2})),
        ("a, b", "a, c, b", [1, 2], {"c": 3}, ([1], {"b": 2, "c": 3})),
        ("a, b", "b, a, /", [1, 2], {}, ([2, 1], {})),
        ("a, b", "b, a", [1], {"b": 2}, ([], {"a": 1, "b": 2})),
        ("a, b", "*, a, b", [1, 2], {}, ([], {"a": 1, "b": 2})),
        ("a, b", "a, *rest, b", [1, 2], {}, ([1], {"b": 2})),
        ("a, b", "a", [1], {}, ([1], {})),
        ("a", "a, b", [1, 2], {}, ([1, 2], {})),
        ("a, *rest", "a, *others", [1, 2, 3], {}, ([1, 2, 3], {})),
        ("a", "a", [1], {"_schema": 2}, ([1], {"_schema": 2})),
        ("", "b", [1, 2], {}, ([1, 2], {})),
        ("; other(a)", "b", [1], {}, ([1], {})),
    ],
)
def test_each_value_keeps_its_name(stored, signature, args, kwargs, expected):
    assert bind_call(create_task(signature), stored, args, kwargs) == expected


@pytest.mark.parametrize(
    ("stored", "signature", "args", "kwargs"),
    [
        ("a, b", "a, c", [1, 2], {}),
        ("a, b", "a", [1, 2], {}),
        ("a, b", "a, c=0, **others", [1, 2], {}),
        ("a, b", "a, c=0, **others", [1], {"b": 2}),
        ("a, b", "a, *b", [1, 2], {}),
        ("a, b", "a, *b", [1], {"b": 2}),
        ("a, b", "*args, **kwargs", [1, 2], {}),
        ("a, b", "a, c=0, b=0, /, **others", [1, 2], {}),
        ("a, b", "a, b=0, /, **others", [1], {"b": 2}),
        ("a, b", "a, b, c", [1, 2], {}),
        ("a, b", "a, b, *, c", [1, 2], {}),
        ("a, b", "a, b", [1], {}),
        ("a", "a", [1], {"b": 2}),
        ("a, b", "a, c=0, b=0", [1, 2], {"b": 3}),
        ("a, b", "a, c=0, b=0", [1, 2, 3], {}),
        ("a, *rest", "a, b=0, *rest", [1, 2], {}),
    ],
)
def test_uncertain_call_is_refused_without_quoting_its_values(stored, signature, args, kwargs):
    with pytest.raises(SignatureChanged, match=r"^\D+$"):
        bind_call(create_task(signature), stored, args, kwargs)


@pytest.mark.parametrize("options", [{}, {"autoretry_for": [OSError]}, {"pydantic": True}])
@pytest.mark.parametrize("bind", [False, True])
def test_celerys_own_wrappers_leave_no_doubt(options, bind):
    task = create_task("self, " * bind + "a, new=0, b=0, c=0", bind=bind, **options)

    args, kwargs = bind_call(task, "a, b, c", [1, 2], {})

    assert task(*args, **kwargs).items() >= {"a": 1, "new": 0, "b": 2}.items()


@pytest.mark.parametrize("options", [{"wrap": pass_on}, {"base": FlaskTask}])
def test_wrapper_that_passes_arguments_on_is_bound_by_name(options):
    task = create_task("a, new=0, b=0, c=0", **options)

    args, kwargs = bind_call(task, "a, b, c", [1, 2], {})

    assert task(*args, **kwargs) == {"a": 1, "new": 0, "b": 2, "c": 0}


@pytest.mark.parametrize("options", [{"wrap": inject}, {"base": Injecting}])
def test_injected_argument_matters_only_if_parameters_have_moved(options):
    for signature in ("db, a, b=0", "db, a, b, new=0", "db, a, b, *, injected"):
        assert bind_call(create_task(signature, **options), "db, a, b", [1, 2], {}, by_name=False) == ([1, 2], {})
    for signature in ("db, a, new=0, b=0", "db, b, a", "db, a, b, new"):
        with pytest.raises(SignatureChanged):
            bind_call(create_task(signature, **options), "db, a, b", [1, 2], {}, by_name=False)


@pytest.mark.parametrize("wrap", [inject, consume])
def test_task_whose_decorator_shifts_arguments_does_not_run_with_the_wrong_names(wrap):
    task = create_task("a=0, c=0, b=0", wrap)

    args, kwargs = bind_call(task, "a, b, c", [1, 2], {})

    with pytest.raises(TypeError):
        task(*args, **kwargs)


@pytest.mark.parametrize("is_later_step", [False, True])
@pytest.mark.parametrize(
    ("signature", "error", "fits_by_name"),
    [
        ("a, new=0, b=0", ArgumentsMoved, True),
        ("a, new, b=0", ArgumentsMoved, False),
        ("a", SignatureChanged, None),
        ("a, b, c", SignatureChanged, None),
    ],
)
def test_no_argument_moves_without_a_choice(signature, error, fits_by_name, is_later_step):
    task = create_task(signature, name="step")
    message = ("; step(a, b)", [], {}, {"chain": [task.s(2)]}) if is_later_step else ("a, b", [1, 2], {}, {})

    with pytest.raises(SignatureChanged) as refusal:
        bind_message(task, *message, by_name=False)

    assert (refusal.type, getattr(refusal.value, "fits_by_name", None)) == (error, fits_by_name)


def test_result_of_an_earlier_task_must_stay_first():
    assert bind_call(create_task("a, new=0, b=0"), "a, b", [2], {}, prepended=1) == ([], {"b": 2})
    with pytest.raises(SignatureChanged):
        bind_call(create_task("b, a"), "a, b", [2], {}, prepended=1)


@pytest.mark.parametrize("is_later_step", [False, True])
def test_rows_of_a_starmap_keep_their_names(is_later_step):
    task = create_task("a, new=0, b=0", name="row")
    step, stored = task.starmap([[1, 2], [3]]), "task, it; row(a, b)"

    if is_later_step:
        bind_workflow(task.app, stored, {"chain": [step]})
    else:
        _, step["kwargs"] = bind_call(task.app.tasks[step.task], stored, [], step.kwargs)

    assert step.kwargs["it"] == [[1, 0, 2], [3]]


@pytest.mark.parametrize(("kind", "signature"), [("starmap", "a, *, b=0"), ("starmap", "a, c"), ("map", "new=0, a=0")])
def test_row_that_cannot_be_passed_by_position_is_refused(kind, signature):
    task = create_task(signature, name="row")
    step = getattr(task, kind)([[1, 2]])

    with pytest.raises(SignatureChanged):
        bind_call(task.app.tasks[step.task], "task, it; row(a, b)", [], step.kwargs)


@pytest.mark.parametrize(
    ("stored", "signature", "expected"),
    [
        ("order, amount", "order, currency, amount=0", "would get amount as currency."),
        ("order, amount", "order", "would get amount as an extra argument."),
        ("order, *rest", "order, new=0, *rest", "would get *rest as new."),
    ],
)
def test_refusal_says_where_each_argument_would_go_by_position(stored, signature, expected):
    with pytest.raises(SignatureChanged) as refusal:
        bind_call(create_task(signature), stored, [1, 2], {})

    assert str(refusal.value).endswith(expected)


def test_refusal_does_not_promise_to_rename_a_keyword():
    with pytest.raises(SignatureChanged) as refusal:
        bind_call(create_task("user, mail=False, **options"), "user, news", [7], {"news": True})

    assert str(refusal.value).endswith("no argument would move. Keywords keep their old names.")


@pytest.mark.parametrize(
    ("stored", "signature", "options"),
    [
        pytest.param("db, amount", "db, currency, amount=0", {"wrap": inject}, id="after an injected argument"),
        pytest.param("order, amount", "order, currency, amount=0", {}, id="in other calls of a run"),
    ],
)
def test_refusal_names_a_move_beyond_the_arguments_of_the_message(stored, signature, options):
    with pytest.raises(SignatureChanged, match="would get amount as currency"):
        bind_call(create_task(signature, **options), stored, [1], {})
