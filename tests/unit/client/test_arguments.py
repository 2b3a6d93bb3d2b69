"""How a worker describes the arguments and the errors of tasks that are not JSON."""

import json
import pickle
from collections import deque, namedtuple
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from uuid import UUID

import attrs
import pydantic
import pytest
from celery.local import Proxy
from django.contrib.auth.models import User
from django.utils.functional import SimpleLazyObject
from kombu.exceptions import DecodeError
from kombu.serialization import loads

from deadletters.client.storage.capture import describe_decode_error
from deadletters.common.json_view import WORKER_LIMITS, ViewLimits, build_view
from queues.masking.secrets.text import NAME_FIELDS, VALUE_FIELDS

PRIVATE = "private-text"


def describe(value, limits=WORKER_LIMITS):
    return json.loads(json.dumps(build_view(value, limits).value, allow_nan=False, ensure_ascii=False).encode())


@dataclass(slots=True)
class WithSlots:
    pin: int


@attrs.define
class WithAttrs:
    pin: int


class WithPydantic(pydantic.BaseModel):
    pin: int
    note: pydantic.SecretStr = pydantic.SecretStr(PRIVATE)


class Field(Enum):
    PIN = 1


@pytest.mark.parametrize("cls", [WithSlots, WithAttrs, WithPydantic, namedtuple("Row", "pin"), dict])
def test_object_keeps_its_field_names(cls):
    view = describe(cls(pin=1234))

    assert view["pin"] == 1234
    assert PRIVATE not in str(view)


def test_common_values_become_json():
    values = (date(2024, 7, 1), Decimal("1.50"), UUID(int=0), {1}, deque("a"), Field.PIN, float("inf"), b"ab")
    expected = ["2024-07-01", "1.50", str(UUID(int=0)), [1], ["a"], 1, "inf", {"$omitted": "2 bytes"}]

    assert describe(values) == expected
    assert list(describe({Field.PIN: 1, ("db", "password"): 2, None: 3})) == ["PIN", "db.password", "null"]


def test_no_code_of_the_application_runs():
    calls = []

    def record(*_):
        calls.append(1)

    methods = dict.fromkeys(["__repr__", "__str__", "__iter__", "__len__", "__getattribute__", "items"], record)
    methods |= {"__class__": property(record), "__dict__": property(record)}
    values = [type("Trap", (base,), methods)() for base in (object, dict, list, tuple, str, int, float, bytes)]
    generator = (number for number in [1])
    # This test cannot use the database.
    user = User.from_db("default", ["id", "password"], [7, "x"])

    view = describe([user, *values, generator, SimpleLazyObject(record), Proxy(record), User.objects.all(), json])

    assert view[0] == {"$type": "User", "id": 7, "password": "x"}
    assert (calls, list(generator)) == ([], [1])


def test_large_and_cyclic_arguments_are_bounded_and_do_not_displace_the_others():
    cycle, shared = [], ["x" * 100] * 400
    cycle.append(cycle)
    for _ in range(50):
        shared = [shared] * 400
    args = ("x" * 10**7, 10**10_000, cycle, shared, dict.fromkeys(range(10**5)), [["x" * 100] * 400] * 400)

    view = describe((args, {"order_id": 42}, {}))

    assert view[1] == {"order_id": 42}
    assert len(json.dumps(view)) < 400_000


@pytest.mark.parametrize("limit", range(1, 40))
def test_a_limit_never_cuts_a_string_or_separates_a_value_from_its_name(limit):
    value = [{"value": PRIVATE, "a": [1], "name": "password"}, ["password", PRIVATE], "=" * 300]
    for limits in (ViewLimits(limit, 999, 9, 9), ViewLimits(99, limit * 10, 9, 9), ViewLimits(99, 999, limit, limit)):
        text = json.dumps(describe(value, limits))

        assert text.count(PRIVATE) <= text.count("password")
        assert text.count("=") in (0, 300)


@pytest.mark.parametrize(
    "value",
    [
        [b"password", PRIVATE],
        ["psql", b"--password", PRIVATE],
        *({name: b"pin", value: PRIVATE} for name in NAME_FIELDS for value in VALUE_FIELDS),
        {"value": PRIVATE, b"name": b"password"},
        {object(): PRIVATE},
        {"k" * 999: PRIVATE},
    ],
)
def test_value_is_left_out_with_its_name(value):
    assert PRIVATE not in str(describe(value))


@pytest.mark.parametrize(
    ("body", "content_type", "expected"),
    [
        (f"note: {PRIVATE}: [".encode(), "application/x-yaml", "ScannerError"),
        (f"F{PRIVATE}\n.".encode(), "application/x-python-serialize", "ValueError"),
        (f"c{PRIVATE}\nb\n.".encode(), "application/x-python-serialize", "ModuleNotFoundError"),
        (pickle.dumps(WithSlots, 0).replace(b"WithSlots", b"Gone"), "application/x-python-serialize", "'Gone'"),
        (f'["{PRIVATE}'.encode(), "application/json", "Unterminated string"),
    ],
)
def test_error_of_a_serializer_does_not_quote_the_body(body, content_type, expected):
    with pytest.raises(DecodeError) as raised:
        loads(body, content_type, "utf-8", accept={content_type})

    text = describe_decode_error(raised.value).text

    assert expected in text
    assert PRIVATE not in text


def test_frozendict_is_described_like_a_dict():
    assert describe([frozendict(order=frozendict(id=7))]) == [{"order": {"id": 7}}]
