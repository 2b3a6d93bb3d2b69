"""The variables that are read from a failed attempt's frames."""

import asyncio
import json
import secrets
from datetime import UTC, date, datetime, tzinfo
from decimal import Decimal
from enum import Enum
from uuid import UUID

import pytest
from django.contrib.auth.models import User
from django.contrib.sessions.models import Session
from django.utils.functional import SimpleLazyObject
from django.views.decorators.debug import sensitive_variables

from deadletters.common.diagnostics.attempt_log import AttemptLog
from deadletters.common.diagnostics.stored import MAX_BYTES, Diagnostics, LogLine
from deadletters.common.diagnostics.variables import read_variables
from deadletters.common.failures.failure import Failure
from queues import Terminal

TOUCHED = []


def touch(*_args):
    TOUCHED.append(True)


class Touchy(type):
    __eq__ = __hash__ = __repr__ = touch


class Hostile(metaclass=Touchy):
    __repr__ = __str__ = __len__ = __iter__ = __eq__ = __getattribute__ = __hash__ = touch


class Zone(tzinfo):
    utcoffset = touch


class Password(str):
    __slots__ = ()


class Size(Enum):
    LARGE = "l"


def read(function, *args):
    """Return the frames of the error that `function` raises, without this function's own."""
    try:
        function(*args)
    except Exception as error:
        failure = AttemptLog(is_full=True).attach(Failure(message=""), read_variables(error))
        return [frame for frame in failure.diagnostics.frames if frame.function != "read"]
    pytest.fail("Nothing was raised.")


def fail(value):
    raise ValueError


def build_cycle():
    cycle = []
    cycle.append(cycle)
    return cycle


@pytest.mark.parametrize(
    ("value", "type_name", "kept"),
    [
        ("12,50", "str", "12,50"),
        ("a\x00\x1b\ud800", "str", r"a\x00\x1b\ud800"),
        (None, "NoneType", None),
        (True, "bool", True),
        (1.5, "float", 1.5),
        (float("nan"), "float", "nan"),
        (Decimal("12.50"), "Decimal", "12.50"),
        (date(2026, 1, 2), "date", "2026-01-02"),
        (datetime(2026, 1, 2, tzinfo=UTC), "datetime", "2026-01-02T00:00:00+00:00"),
        (UUID(int=1), "UUID", "00000000-0000-0000-0000-000000000001"),
        (Size.LARGE, "Size", "LARGE"),
        (User(pk=7, username="ann"), "auth.User", 7),
        ({1: (User(pk=7), b"x", "y" * 201)}, "dict", {"1": ["<auth.User 7>", "<bytes>", "<str>"]}),
        (build_cycle(), "list", [[[["<list>"]]]]),
    ],
    ids=lambda value: type(value).__name__,
)
def test_simple_value_is_kept_and_survives_storage(value, type_name, kept):
    (frame,) = read(fail, value)

    assert (frame.types, frame.variables) == ({"value": type_name}, {"value": kept})
    assert Diagnostics.from_json(json.loads(json.dumps(Diagnostics(frames=[frame]).as_json()))).frames == [frame]


@pytest.mark.parametrize(
    ("build", "type_name"),
    [
        (Hostile, "Hostile"),
        (lambda: SimpleLazyObject(touch), "SimpleLazyObject"),
        (User.objects.all, "QuerySet"),
        (lambda: (touch() for _ in "a"), "generator"),
        (lambda: Session(session_key="abc"), "sessions.Session"),
        (lambda: Password("abc"), "Password"),
        (lambda: datetime(2026, 1, 2, tzinfo=Zone()), "datetime"),
        (lambda: "x" * 201, "str"),
        (lambda: 10**5_000, "int"),
        (lambda: list(range(41)), "list"),
        (lambda: {"x" * 300 + "password": "abc"}, "dict"),
    ],
)
def test_any_other_value_gives_only_its_type_and_runs_no_code(build, type_name):
    (frame,) = read(fail, build())

    assert (frame.types, frame.variables) == ({"value": type_name}, {})
    assert TOUCHED == []


def test_long_value_of_an_environment_variable_is_dropped(monkeypatch):
    secret = secrets.token_hex(4)
    monkeypatch.setenv("SHOP_KEY", secret)
    monkeypatch.setenv("SHOP_COUNTRY", "Germany")

    assert read(fail, secret)[0].variables == {}
    assert read(fail, [secret, "Germany"])[0].variables == {"value": ["<str>", "Germany"]}
    assert read(lambda key: fail(f"ann/{key}"), secret)[0].variables == {"value": "ann/••••••"}


def test_innermost_five_frames_of_the_application_are_read_even_after_a_recursion_error():
    def descend(depth):
        return json.loads("0") + descend(depth + 1)

    frames = read(descend, 0)

    depths = [frame.variables["depth"] for frame in frames]
    assert depths == list(range(depths[0], depths[0] - 5, -1))


def test_only_the_failing_statement_names_its_variables():
    def parse(price, raw, real):
        return Decimal(
            raw,
        ).real

    def handle(text):
        parse(1, text, 2)

    assert [(frame.function, frame.statement) for frame in read(handle, "12,50")] == [
        ("parse", ["raw"]),
        ("handle", []),
    ]


def test_statement_names_the_members_that_it_reads():
    def parse(row, key):
        return Decimal(row["price"]) * row[key]

    (frame,) = read(parse, {"active": True, "price": "12,50", "quantity": 2}, "quantity")

    assert frame.statement == ["row.price", "row.quantity", "key"]


def test_sensitive_values_are_hidden_under_other_names_and_in_a_task_group():
    async def send(number, text, diagnosis):
        raise ValueError

    @sensitive_variables("salary", "record", "diagnosis")
    async def notify(salary, record):
        async with asyncio.TaskGroup() as group:
            group.create_task(send(salary, f"has {record['illness']}", "private"))

    frames = read(lambda: asyncio.run(notify(987_654, {"illness": "measles"})))

    assert frames[0].variables == {"number": "••••••", "text": "has ••••••"}


def test_cause_comes_first_and_an_error_that_was_being_handled_last():
    def wrap():
        try:
            fail("cause")
        except ValueError as error:
            raise Terminal(error)  # noqa: B904

    def fall_back(value):
        try:
            fail("handled")
        except ValueError:
            float(value)

    assert read(wrap)[0].variables == {"value": "cause"}
    assert [frame.variables["value"] for frame in read(fall_back, "new")] == ["new", "handled"]


@pytest.mark.parametrize(("names", "kept"), [(["value"], {"amount": 5}), ([], {})])
@pytest.mark.parametrize("is_async", [False, True])
def test_sensitive_variables_are_hidden_in_the_function_its_callees_and_its_caller(settings, names, kept, is_async):
    settings.DEBUG = True
    secret = secrets.token_hex(4)

    def pay(value, amount):
        try:
            fail(value)
        except ValueError as error:
            raise RuntimeError from error

    async def pay_async(value, amount):
        try:
            fail(value)
        except ValueError as error:
            raise RuntimeError from error

    def handle(card):
        result = sensitive_variables(*names)(pay_async if is_async else pay)(card, 5)
        asyncio.run(result)

    frames = read(handle, secret)

    assert [frame.variables for frame in frames[:2]] == [{}, kept]
    assert frames[2].types["card"] == "str"
    assert secret not in repr(frames)


def test_stored_form_is_limited_and_keeps_the_newest_lines_and_innermost_values():
    def descend(depth, a, b):
        return descend(depth + 1, a, b) if depth < 9 else float(a)

    frames = read(descend, 0, ["é" * 200] * 10, ["y" * 200] * 40)
    log = [LogLine(datetime.now(UTC), "WARNING", "shop", f"{number} {'ü' * 1_000}") for number in range(20)]

    stored = Diagnostics(log, frames).as_json()

    assert len(json.dumps(stored, ensure_ascii=False).encode()) <= MAX_BYTES
    assert stored["log"][-1]["message"] == log[-1].message
    assert stored["frames"][0]["variables"]["a"] == ["é" * 200] * 10
