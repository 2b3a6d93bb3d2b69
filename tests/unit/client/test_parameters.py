"""The names that a worker reports for positional arguments, and how they mask a payload."""

import json
from functools import wraps

import pytest
from celery import Celery, Task
from celery.exceptions import ChordError

from deadletters.client.hooks.outcomes import describe_pool_error
from deadletters.client.replay.command import is_same_failure
from deadletters.client.storage.capture import _describe_parameters
from deadletters.common.calls import get_parameters, name_arguments
from queues.masking.documents import mask, mask_json

SECRET = "hunter" + "2"


@pytest.fixture
def app():
    with Celery(set_as_current=False, fixups=[]) as app:
        yield app


def decorate(function):
    return wraps(function)(lambda *args, **kwargs: function(*args, **kwargs))


@pytest.mark.parametrize("options", [{}, {"autoretry_for": (ValueError,)}])
@pytest.mark.parametrize("wrap", [decorate, lambda function: function])
def test_only_the_positional_parameters_of_the_message_are_named(app, options, wrap):
    def plain(user, /, password="", *rest, region, **others): ...

    def bound(task, user, password="", *rest): ...

    class Login(Task):
        name = "class"
        run = wrap(bound)

    app.task(name="plain", shared=False, **options)(wrap(plain))
    app.task(name="bound", shared=False, bind=True, **options)(wrap(bound))
    app.register_task(Login())

    assert {_describe_parameters(app, name, None) for name in ("plain", "bound", "class")} == {"user, password, *rest"}
    assert _describe_parameters(app, "unknown", None) == ""


def test_arguments_of_linked_tasks_are_masked(app):
    @app.task(shared=False)
    def login(user, password): ...

    @app.task(shared=False)
    def alert(request, error, trace, api_key): ...

    body = [[1], {}, {"chain": [login.s(SECRET), login.si("ann", SECRET)], "errbacks": [alert.s(SECRET)]}]

    parameters = get_parameters({"parameters": _describe_parameters(app, "unknown", body)})

    text = mask_json(json.dumps(body), parameters=parameters).text
    assert SECRET not in text
    assert "ann" in text


def test_arguments_of_mapped_tasks_are_masked(app):
    @app.task(shared=False)
    def login(user, password): ...

    @app.task(shared=False)
    def revoke(api_key): ...

    rows = [("ann", SECRET)]
    for signature in (login.starmap(rows), login.chunks(rows, 1), revoke.map([SECRET])):
        for body in ([[], signature.kwargs, {}], [[], {}, {"chain": [signature]}]):
            text = mask_json(json.dumps(body), parameters=_describe_parameters(app, signature.task, body)).text

            assert SECRET not in text
            assert ("ann" in text) == (signature.task != "celery.map")


@pytest.mark.parametrize("user", ["ann", "'\"", "x" * 10_000], ids=["plain", "quotes", "long"])
def test_arguments_that_celery_quotes_in_an_error_are_left_out(app, user):
    @app.task(name="shop.login", shared=False, bind=True, max_retries=0)
    def login(task, password, user):
        raise task.retry()

    result = login.apply([SECRET, user], task_id="1")
    chord_error = ChordError(f"Dependency 1 raised {result.result!r}")

    for error, trace in ((result.result, ""), (result.result, result.traceback), (chord_error, "")):
        text = describe_pool_error(error, trace).failure.text
        assert SECRET not in text
        assert "retry shop.login[1]" in text

    new = describe_pool_error(result.result).failure.text
    assert is_same_failure(new, new.replace("login[1]", "login[1] args:(1,) kwargs:{}"))  # From an older worker.


def test_body_that_contains_itself_is_searched_within_bounds(app):
    body = []
    body += [body, body]

    assert _describe_parameters(app, "unknown", body) == ""


@pytest.mark.parametrize(
    ("parameters", "text"),
    [
        ("user, password", '[["ann", "X"], {}, null]'),
        ("user, password", '{"task": "t", "args": ["ann", "X"]}'),
        ("user, password", '{"args": ["ann", "X"], "args": ["ann", "X"], "kwargs": {}}'),
        ("user, password", '[["ann", {"old": "X"}, "cut o'),
        ("user, *passwords", '[["ann", "X", "X"], {}, {}]'),
        ("user, name, value", '[["ann", "password", "X"], {}, {}]'),
        ("user, name", '[["ann", "password"], {"value": "X"}, {}]'),
        ("<b>, password, ", '[["ann", "X"], {}, {}]'),
    ],
)
def test_argument_is_masked_as_if_it_were_a_keyword(parameters, text):
    masked = mask_json(text.replace("X", SECRET), is_complete=text[-1] in "]}", parameters=parameters).text

    assert SECRET not in masked
    assert "ann" in masked


def test_arguments_have_names_wherever_they_are():
    payload = mask([[1, 2, 3, 4], {"z": 5}, {}], "a, , *rest")

    assert name_arguments(payload, "a, , *rest") == {"a": 1, "rest": [3, 4], "z": 5}
    assert name_arguments(payload, "") == {"z": 5}
    assert name_arguments({"order_id": 1}, "a") == {}


@pytest.mark.parametrize(
    ("reported", "stored"),
    [(["a"], ""), (7, ""), ("a\0, <b>, c", ", , c"), ("\ud800", ""), ("x" * 10**6, ""), ("a; t\0(b); u(c!)", "a; u()")],
    ids=range(6),
)
def test_invalid_names_are_left_out(reported, stored):
    assert get_parameters({"parameters": reported}) == stored
