"""Validating a JSON Patch and applying it to a payload."""

import json

import pytest
from django.core.exceptions import ValidationError

from deadletters.contents.payloads.patches import MAX_PAYLOAD_BYTES, Patch, PatchMismatch
from deadletters.models.run_reasons import ItemReason

SECRETS = json.dumps(
    {
        "id": 1,
        "password": "hunter2",
        "credentials": {"user": "hunter2"},
        "url": "https://ann:hunter2@bank.example",
        "field": {"name": "token", "value": "hunter2"},
    }
)


def apply(payload, *operations):
    return Patch(json.dumps(operations)).apply(payload.encode() if isinstance(payload, str) else payload)


def get_mismatch(payload, *operations):
    with pytest.raises(PatchMismatch) as error:
        apply(payload, *operations)
    return error.value.reason, error.value.params


def test_numbers_keep_their_digits_and_keys_their_order():
    patch = Patch('[{"op": "add", "path": "/fee", "value": 0.10}, {"op": "copy", "from": "/z", "path": "/y"}]')

    result = patch.apply(b'{"z": 12345678901234567890.120, "a": 1E400}')

    assert result.text == '{"z":12345678901234567890.120,"a":1E400,"fee":0.10,"y":12345678901234567890.120}'


def test_test_operation_compares_numbers_by_value():
    assert not apply('{"a": 1.00}', {"op": "test", "path": "/a", "value": 1}).is_changed
    for other in (True, "1.00", 2):
        assert get_mismatch('{"a": 1.00}', {"op": "test", "path": "/a", "value": other})[0] == "patch_test_failed"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[",
        "[]",
        '{"op": "remove", "path": "/a"}',
        "[1]",
        '[{"op": ["add"]}]',
        '[{"op": "append", "path": "/a", "value": "x"}]',
        '[{"op": "add", "path": "/a"}]',
        '[{"op": "move", "path": "/a"}]',
        '[{"op": "remove", "path": "a"}]',
        '[{"op": "remove", "path": 1}]',
        '[{"op": "remove", "path": null}]',
        '[{"op": "remove", "path": "/a", "path": "/b"}]',
        '[{"op": "add", "path": "/a", "value": NaN}]',
        '[{"op": "add", "path": "/a", "value": "\ud800"}]',
        pytest.param(json.dumps([{"op": "add", "path": "/a", "value": "••••••#1"}]), id="escaped mask"),
        pytest.param(json.dumps([{"op": "remove", "path": "/a"}] * 51), id="too many operations"),
    ],
    ids=ascii,
)
def test_invalid_patch_is_a_field_error(text):
    with pytest.raises(ValidationError) as error:
        Patch(text)

    assert set(error.value.error_dict) == {"patch"}


@pytest.mark.parametrize(
    "operation",
    [
        {"op": "remove", "path": "/missing"},
        {"op": "replace", "path": "/list/3", "value": 1},
        {"op": "add", "path": "/number/x", "value": 1},
        {"op": "remove", "path": "/text/0"},
        {"op": "copy", "from": "/list/-", "path": "/x"},
        {"op": "test", "path": "/list/-", "value": 1},
        {"op": "move", "from": "/list", "path": "/list/0"},
    ],
    ids=str,
)
def test_mismatch_names_the_operation(operation):
    first = {"op": "add", "path": "/new", "value": 1}

    mismatch = get_mismatch('{"list": [1], "number": 1, "text": "abc"}', first, operation)

    assert mismatch == (ItemReason.PATCH_PATH_MISSING, {"number": 2})


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        (b"<order/>", ItemReason.PATCH_NOT_JSON),
        (b'{"a": "\xff"}', ItemReason.PATCH_NOT_JSON),
        (b'{"a": 1, "a": 2}', ItemReason.PATCH_DUPLICATE_KEYS),
        pytest.param(b" " * MAX_PAYLOAD_BYTES + b"{}", ItemReason.PATCH_TOO_LARGE, id="large"),
        pytest.param(b"[" + b"1," * 100_000 + b"1]", ItemReason.PATCH_TOO_LARGE, id="many values"),
    ],
)
def test_payload_that_would_not_survive_is_rejected(payload, reason):
    assert get_mismatch(payload, {"op": "add", "path": "/b", "value": 1})[0] == reason


def test_patch_gives_every_payload_the_same_result():
    patch = Patch('[{"op": "add", "path": "/tags", "value": []}, {"op": "add", "path": "/tags/-", "value": "a"}]')

    assert [patch.apply(b"{}").text for _ in range(2)] == ['{"tags":["a"]}'] * 2


def test_repeated_copies_cannot_exhaust_memory():
    copies = [{"op": "copy", "from": "", "path": f"/{number}"} for number in range(50)]

    assert get_mismatch(json.dumps({"a": "-" * 10_000}), *copies)[0] == ItemReason.PATCH_TOO_LARGE


def test_untouched_secrets_are_kept_and_masked_in_the_diff():
    result = apply(SECRETS, {"op": "replace", "path": "/id", "value": 2})

    assert json.loads(result.text) == json.loads(SECRETS) | {"id": 2}
    assert [line.text.strip() for line in result.diff() if line.kind == "added"] == ['"id": 2,']
    assert "hunter2" not in str(result.diff())


@pytest.mark.parametrize(
    "operation",
    [
        {"op": "copy", "from": "/password", "path": "/note"},
        {"op": "copy", "from": "/url", "path": "/note"},
        {"op": "copy", "from": "", "path": "/note"},
        {"op": "move", "from": "/password", "path": "/note"},
        {"op": "move", "from": "/credentials", "path": "/note"},
        {"op": "move", "from": "/password", "path": ""},
        {"op": "replace", "path": "/field/name", "value": "colour"},
        {"op": "remove", "path": "/field/name"},
        {"op": "test", "path": "/password", "value": "hunter2"},
        {"op": "test", "path": "/field", "value": {"name": "token", "value": "hunter2"}},
    ],
    ids=str,
)
def test_secret_cannot_be_copied_tested_or_unmasked(operation):
    assert get_mismatch(SECRETS, operation)[0] == ItemReason.PATCH_EXPOSES_SECRET


@pytest.mark.parametrize(
    "operation",
    [
        {"op": "test", "path": "/credentials/user", "value": "hunter2"},
        {"op": "test", "path": "/password/0", "value": "h"},
        {"op": "remove", "path": "/credentials/user"},
    ],
    ids=str,
)
def test_paths_into_a_secret_fail_whatever_it_contains(operation):
    other = json.dumps({"password": "zq7", "credentials": ["zq7"]})  # Empty values would not be masked.

    assert get_mismatch(SECRETS, operation) == get_mismatch(other, operation)


def test_secret_can_move_to_another_masked_key():
    result = apply('{"pwd": "hunter2"}', {"op": "move", "from": "/pwd", "path": "/password"})

    assert result.text == '{"password":"hunter2"}'


def test_replacing_a_secret_does_not_confirm_a_guess():
    right, wrong = (
        apply(SECRETS, {"op": "replace", "path": "/password", "value": guess}) for guess in ("hunter2", "x")
    )

    assert (right.is_changed, right.diff()) == (wrong.is_changed, wrong.diff())
    assert "hunter2" not in str(right.diff())


def test_secret_that_is_replaced_inside_a_text_is_in_the_diff():
    result = apply(SECRETS, {"op": "replace", "path": "/url", "value": "https://ann:another7@bank.example"})

    assert [line.text.split('"')[1] for line in result.diff() if line.kind == "added"] == ["url"]
    assert "another7" not in str(result.diff())
