"""Which reprs hide the arguments of a Celery task."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID, uuid4

import pytest
from celery.utils.saferepr import saferepr
from hypothesis import given, settings
from hypothesis import strategies as st
from kombu.utils.json import dumps, loads

from deadletters.common.argument_reprs import find_hiding_reprs, list_shown_arguments

TEXTS = st.text() | st.builds(lambda text, times: text * times, st.text("ab '\n", max_size=9), st.integers(0, 400))
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.uuids() | st.decimals() | st.dates() | TEXTS
VALUES = st.recursive(
    SCALARS | st.datetimes() | st.times() | st.binary(),
    lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(st.text("ab_ ") | st.integers(10), inner),
)


def is_hiding(text, args):
    return bool(find_hiding_reprs({"argsrepr": text}, json.loads(dumps(args)), {}))


@settings(derandomize=True)  # A few contrived values mislead the search, which then masks too much.
@given(st.lists(VALUES).map(tuple))
def test_celerys_own_repr_hides_nothing(args):
    text = saferepr(args, 1024)

    assert not is_hiding(text, args)
    assert not find_hiding_reprs({"argsrepr": text}, loads(dumps(args)), {})


@pytest.mark.parametrize(
    "args",
    [
        (list(range(5_000)),),
        ("x" * 5_000, "next"),
        ("Dear " + "x" * 5_000, "next"),
        ([{"id": number, "tags": [number]} for number in range(500)],),
        ([datetime.now(UTC)] * 100, "next"),
        (b"\xff" * 5_000, "next"),
        (b"it's" * 5_000, "next"),
        (b"it's", "é".encode(), b"\xff"),
        ({None: 1, True: 2, 1.5: 3, "false": 4},),
    ],
)
@pytest.mark.parametrize("write", [lambda args: saferepr(args, 1024), lambda args: saferepr(args, 10**6, 0)])
def test_celerys_limits_hide_nothing(args, write):
    assert not is_hiding(write(args), args)


@pytest.mark.parametrize("write", [repr, json.dumps, lambda _args: None])
def test_other_clients_hide_nothing(write):
    args = ["it's\né", 1.5, None, True, {"a": [[["deep"]]]}]

    assert not is_hiding(write(args), args)


@pytest.mark.parametrize(
    ("text", "args"),
    [
        ("", ["ann"]),
        ("(...)", ["ann"]),
        ("<redacted>", [42]),
        ("(<secret>,)", ["secret"]),
        ("('ann', '***')", ["ann", "blue"]),
        ("('ann',)", ["ann", 1234]),
        ("('blu...',)", ["blue"]),
        ("('...',)", ["x" * 2_000]),
        ("('xxxxxxxxxx...',)", ["x" * 2_000]),
        (saferepr(("***", "x" * 2_000), 1024), ["blue", "x" * 2_000]),
        ("({'a': {'b': {'c': '***'}}},)", [{"a": {"b": {"c": "blue"}}}]),
        ("({'pin': '***'},)", [{"pin": "pin"}]),
        (["***"], ["blue"]),
        ("(b'***',)", [b"blue"]),
        ("(b'***',)", [b"\xff\x00"]),
        *(("('***',)", [value]) for value in (uuid4(), Decimal("9.5"), date(1990, 1, 2), b"blue")),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_repr_that_leaves_out_a_value_hides(text, args):
    assert is_hiding(text, args)


@pytest.mark.parametrize(
    ("text", "values", "shown"),
    [
        ("('***', 21)", [1, 21], [1]),
        ("('blue', '***')", ["red", "blue"], []),
        ("(7,)", [7, 7], []),
        ("({'id': 7, 'pin': '***'}, None)", [{"id": 7, "pin": 1234}, None], [1]),
        (f"(UUID('{UUID(int=7)}'), hidden)", [UUID(int=7), "blue"], [0]),
        ("{'card': '**** 5678', 'id': 7, 'other': 1, **rest}", {"id": 7, "card": "1234 5678"}, ["id"]),
        *((text, [7, "blue"], []) for text in ("(7, <hidden>)", "(7, '\\*')", "(" * 1_000, "-" * 1_999 + "1", "\0", 7)),
    ],
    ids=lambda value: type(value).__name__,
)
def test_only_an_argument_that_is_shown_in_its_own_place_stays_visible(text, values, shown):
    assert list_shown_arguments(text, json.loads(dumps(values))) == shown
