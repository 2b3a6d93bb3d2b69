"""The walker masks the same values at any size, depth and position, and hides what it cannot examine."""

import json
from base64 import b64encode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.failures.json_safe import SizeLimit, to_json_safe
from deadletters.common.json_text import JSONReader, dump_json
from deadletters.common.text import join_pointer, truncate
from queues.masking import documents as masking
from queues.masking.documents import MAX_CHARACTERS, MAX_VALUES, mask, mask_json
from queues.masking.text import MASK

SECRET = "hunter" + "2x"
CARD = "4111" + "1" * 12
ENCODED = b64encode(SECRET.encode()).decode()
DOCUMENTS = [
    f'{{"pin": "{SECRET}"}}',
    f'{{"auth": {{"user": ["{SECRET}"]}}}}',
    f'{{"value": "{SECRET}", "other": 1, "name": "password"}}',
    f'{{"value": "{SECRET}", "name": "password", "name": "colour"}}',
    f'{{"value": "{SECRET}", "name": {{"__type__": "bytes", "__value__": "password"}}}}',
    f'{{"p\\u0069n": "\\u0000{SECRET}\\ud800", "pin": null}}',
    f'["Authorization", "{SECRET}"]',
    f'{{"password={SECRET}": 1}}',
    f'{{"number": {CARD}, "double": 4.{CARD[1:]}E15}}',
    f'{{"__value__": "{ENCODED}", "__type__": "base64"}}',
    f'{{"body": "{ENCODED}", "properties": {{"body_encoding": "base64"}}}}',
    f'{{"$base64": "{ENCODED}"}}',
    f"""{{"argsrepr": "('{SECRET}',)"}}""",
    json.dumps({"$deadletters": "stored as 9 raw bytes", "preview": f'{{"pin": "{SECRET}", "a": "cut'}),
]
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=4),
    max_leaves=15,
)


def escape(text, times):
    for _ in range(times):
        text = json.dumps(text)
    return text


def assert_masked(document):
    json.loads(document.text.encode())
    assert not any(secret[:5] in document.text for secret in (SECRET, CARD[1:], ENCODED))


@pytest.mark.parametrize("text", DOCUMENTS)
def test_secret_is_masked_in_any_position(text):
    positions = [
        text,
        f'["{"x" * 300_000}", {text}]',
        "[" * 140 + text + "]" * 140,
        escape(text, 1),
        escape(text, 5),
        escape(f"Rejected {text} and\n{text}", 1),
        escape(f"body={escape(text, 1)}", 1),
        f"{{{escape(text, 1)}: 1}}",
    ]
    for position in positions:
        document = mask_json(position)

        assert_masked(document)
        assert MASK in document.text
        assert not document.hidden_reason


@pytest.mark.parametrize("text", DOCUMENTS)
def test_secret_is_masked_wherever_a_limit_falls(text, monkeypatch):
    for length in range(len(text)):
        assert_masked(mask_json(text[:length], is_complete=False))
    for name in ("MAX_VALUES", "MAX_CHARACTERS"):
        for limit in range(2 * len(text)):
            monkeypatch.setattr(masking, name, limit)
            assert_masked(mask_json(text))
            assert_masked(mask_json(escape(text, 1)))
        monkeypatch.undo()


def test_value_is_masked_if_its_name_was_cut_off_before_it_was_stored():
    field = {"value": SECRET, "note": "x" * 100, "name": "password"}
    stored = [truncate(json.dumps(field), 60), to_json_safe(field, SizeLimit(characters=60, items=9, depth=9))]

    assert_masked(mask_json(json.dumps(stored, sort_keys=True)))


@pytest.mark.parametrize(
    "hostile",
    [
        lambda: json.dumps("x" * MAX_CHARACTERS + SECRET),
        lambda: "[" * 10_000 + f'"{SECRET}"' + "]" * 10_000,
        lambda: escape(f'{{"a": "{SECRET}"}}', 13),
        lambda: "9" * 100_000,
        lambda: json.dumps('{"' * 60_000 + SECRET),
    ],
    ids=["long", "deep", "escaped", "number", "brackets"],
)
def test_value_that_is_not_examined_is_hidden_and_its_neighbours_are_shown(hostile):
    document = mask_json(f'{{"before": 1, "hostile": {hostile()}, "after": "shown", "pin": "{SECRET}"}}')

    assert_masked(document)
    assert document.hidden_reason
    assert (document.value["after"], document.value["pin"]) == ("shown", MASK)


def test_values_beyond_the_limit_are_hidden():
    document = mask_json(json.dumps({"order": "A-1", "lines": [None] * 2 * MAX_VALUES}))

    assert document.hidden_reason
    assert document.value["order"] == "A-1"
    assert len(document.value["lines"]) <= MAX_VALUES


@pytest.mark.parametrize("text", ["", "<a/>", '{"a": 1', '{"a": 1,}', "[1,]", '{"a": 1} x', "{1: 2}", "[1}", "01"])
def test_text_that_is_not_json_is_hidden(text):
    assert mask_json(text).is_hidden


@given(VALUES)
def test_reader_agrees_with_the_standard_library(value):
    reader = JSONReader(json.dumps(value, indent=1), max_values=1_000)

    assert (json.loads(dump_json(reader.read())), reader.gap) == (value, None)


def test_other_values_are_unchanged():
    text = '{"z":1.10,"a":[1E400,true,null,{},[]],"nested":"{ \\"a\\": 1 }","note":"[\\"x {\\" y"}'

    assert mask_json(text).text == text


def test_masked_keys_stay_distinct_and_out_of_pointers():
    document = mask_json(f'{{"{CARD}": {{"pin": 1}}, "4012888888881881": {{"pin": 2}}, "{MASK}": 3}}')

    assert list(document.value) == [MASK, f"{MASK} (2)", f"{MASK} (3)"]
    assert {pointer: value.original.text for pointer, value in document.iter_secrets()} == {
        f"/{MASK}/pin": "1",
        f"/{MASK} (2)/pin": "2",
    }


def test_pointers_escape_their_keys():
    (pointer,) = dict(mask_json('{"a/b~": [{"pin": 1}]}').iter_secrets())

    assert pointer == join_pointer("", "a/b~") + "/0/pin" == "/a~1b~0/0/pin"


def test_mask_written_by_the_sender_hides_nothing():
    assert SECRET not in dump_json(mask({"note": f"{MASK} password={SECRET}", "pin": MASK + SECRET}))
    assert not list(mask_json(f'["{MASK}"]').iter_secrets())
