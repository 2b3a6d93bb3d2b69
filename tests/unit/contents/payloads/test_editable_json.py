"""Editing a payload preserves its secrets, digits and key order."""

import json

import pytest
from django.core.exceptions import ValidationError
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common.json_text import dump_json
from deadletters.contents.payloads.editable_json import (
    MAX_COMPARED_LINES,
    diff_lines,
    dump_indented,
    mask_new_secrets,
    mask_secrets,
    parse,
    restore_secrets,
)
from queues.masking.text import MASK

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(max_size=20),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(st.sampled_from(["a", "b", "password", "api_key", "note"]), inner, max_size=4)
    ),
    max_leaves=20,
)


def open_draft(text):
    masked, secrets = mask_secrets(parse(text))
    return dump_indented(masked), secrets


def save_draft(text, secrets):
    return dump_json(restore_secrets(parse(text), secrets))


@given(JSON)
def test_unchanged_draft_round_trips(value):
    text = json.dumps(value, ensure_ascii=False)
    masked, secrets = open_draft(text)

    assert json.loads(save_draft(masked, secrets)) == value


@pytest.mark.parametrize(
    "text",
    [
        '{"z":1,"a":2,"m":3}',
        '{"a":1,"a":2}',
        '{"n":[1.10,1e400,-0.0,123456789012345678901234567890]}',
        '{"a":"\\ud800","b":"\\u0000"}',
        '[[],{},"",null,true]',
        '"text"',
    ],
)
def test_key_order_digits_and_duplicate_keys_are_preserved(text):
    masked, secrets = open_draft(text)

    assert not secrets
    assert save_draft(masked, secrets) == text


def test_secrets_survive_unrelated_edit():
    masked, secrets = open_draft('{"user":"ann","password":"hunter2!","url":"https://me:s3cretly@bank/x","pin":[1,2]}')

    assert "hunter2!" not in masked
    assert "s3cretly" not in masked
    assert json.loads(save_draft(masked.replace("ann", "bob"), secrets)) == {
        "user": "bob",
        "password": "hunter2!",
        "url": "https://me:s3cretly@bank/x",
        "pin": [1, 2],
    }


def test_secret_follows_its_mask_when_reordered():
    masked, secrets = open_draft('{"cards":[{"of":"ann","pan":"1111"},{"of":"bob","pan":"2222"}]}')
    tree = json.loads(masked)
    tree["cards"].reverse()

    assert json.loads(save_draft(json.dumps(tree), secrets))["cards"] == [
        {"of": "bob", "pan": "2222"},
        {"of": "ann", "pan": "1111"},
    ]


def test_new_secret_replaces_old_one():
    masked, secrets = open_draft('{"password":"old one"}')

    assert save_draft(masked.replace(f"{MASK}#1", "new one"), secrets) == '{"password":"new one"}'


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (f'{{"note":"{MASK}#1"}}', "moved_mask"),
        (f'{{"passwords_of":{{"a":"{MASK}#1"}}}}', "moved_mask"),
        (f'{{"password":"{MASK}"}}', "unknown_mask"),
        (f'{{"password":"{MASK}#7"}}', "unknown_mask"),
        (f'{{"password":"x{MASK}#1"}}', "edited_mask"),
        (f'{{"url":"https://evil:{MASK}#2@other/"}}', "edited_mask"),
    ],
)
def test_misused_mask_is_rejected(text, problem):
    _, secrets = open_draft('{"password":"hunter2!","url":"https://me:s3cretly@bank/x"}')

    with pytest.raises(ValidationError) as raised:
        save_draft(text, secrets)
    assert raised.value.error_dict["payload"][0].code == problem
    assert "hunter2!" not in str(raised.value)


CARD = "4111" + "1" * 12


@pytest.mark.parametrize(
    "text",
    [
        f'{{"{CARD}":{{"pin":1}},"4012888888881881":{CARD},"a":1,"a":2}}',
        '{"body":"{ \\"pin\\": 1 }","bytes":{"__type__":"base64","__value__":"AAAA"}}',
        json.dumps([f"{MASK}1", *[MASK] * 10, f"{MASK}#1", {MASK: 1}], ensure_ascii=False, separators=(",", ":")),
        '{"tokens":["abc"],"key":"Zx81mQp0Lr7TnB42vKe9WcYs","auth":"a1!b2","long":' + "9" * 5_000 + "}",
    ],
    ids=["keys and numbers", "encoded", "the sender's masks", "others"],
)
def test_every_kind_of_mask_round_trips(text):
    masked, secrets = open_draft(text)

    assert CARD not in masked
    assert save_draft(masked, secrets) == text


@pytest.mark.parametrize(
    ("original", "edited"),
    [
        ('{"name":"password","value":"x"}', '{"name":"note","value":"@1"}'),
        ('["Authorization","x"]', '["Authorization","@1",0]'),
        ('{"__type__":"base64","__value__":"AAAA"}', '{"__type__":"bytes","__value__":"@1"}'),
        ('{"pin":"x"}', '{"@1":1}'),
        ('{"pin":"x"}', '{"a":"{\\"pin\\":\\"@1\\"}"}'),
        ('{"pin":"x"}', '{"pin":[' + ",".join(['"@1"'] * 11) + "]}"),
        (f'{{"{CARD}":1}}', f'{{"@1":1,"{CARD}":2}}'),
        (f'[{{"{CARD}":1}},{{"4012888888881881":1}}]', '{"@1":1,"@2":2}'),
    ],
)
def test_edit_that_could_expose_a_value_is_rejected(original, edited):
    _, secrets = open_draft(original)

    with pytest.raises(ValidationError):
        save_draft(edited.replace("@", f"{MASK}#"), secrets)


@pytest.mark.parametrize("key", ["note", "tokens", "auth", "session", "password"])
def test_outcome_of_moving_a_mask_does_not_depend_on_its_value(key):
    outcomes = set()
    for value in ("7", '"word"', f'"{CARD}"', '{"a":1}'):
        masked, secrets = open_draft(f'{{"pin":{value}}}')
        try:
            outcomes.add(bool(save_draft(masked.replace("pin", key), secrets)))
        except ValidationError as error:
            outcomes.add(str(error))

    assert len(outcomes) == 1


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('{"a": 1,\n "b" 2}', "line 2, column 6"),
        ('{"a": NaN}', "NaN"),
        ("", "line 1, column 1"),
        ("[" * 200 + "]" * 200, "deeper than 150 levels"),
        ("\ufeff{}", "byte order mark"),
        ('{"a": "x\ny"}', "line 1"),
    ],
)
def test_invalid_json_error_locates_problem(text, problem):
    with pytest.raises(ValidationError, match=problem):
        parse(text)


def test_preview_masks_new_secrets():
    edited = parse(f'{{"password":"brand new","token":"{MASK}#1","note":"Bearer abcdefgh12345"}}')

    masked = dump_indented(mask_new_secrets(edited))
    assert "brand new" not in masked
    assert "abcdefgh12345" not in masked
    assert f'"{MASK}#1"' in masked
    assert f'"{MASK} (new)"' in masked


def test_diff_lists_changed_lines():
    lines = diff_lines(dump_indented(parse('{"a":1,"b":2}')), dump_indented(parse('{"a":1,"b":3}')))

    assert [(line.kind, line.text.strip()) for line in lines if line.kind in ("added", "removed")] == [
        ("removed", '"b": 2'),
        ("added", '"b": 3'),
    ]
    assert diff_lines("same", "same") == []


def test_long_texts_are_not_compared():
    (line,) = diff_lines("x\n" * (MAX_COMPARED_LINES + 1), "y")

    assert line.kind == "gap"
