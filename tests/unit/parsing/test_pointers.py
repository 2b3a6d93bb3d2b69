"""JSON Pointers and hex dumps."""

import json

import pytest
from django.core.exceptions import ValidationError
from hypothesis import given
from hypothesis import strategies as st

from deadletters.parsing.hexdump import hexdump
from deadletters.parsing.pointers import get_masked_value, join_pointer

NAMES = st.text(st.characters(exclude_categories=["Cs"]), max_size=8)


@given(st.lists(NAMES, max_size=5), st.text(st.characters(exclude_categories=["Cs"])))
def test_pointer_resolves_any_keys(names, secret):
    value, pointer = {"password": secret}, ""
    for name in reversed(names):
        value = {name: value}
    for name in [*names, "password"]:
        pointer = join_pointer(pointer, name)

    assert get_masked_value(json.dumps(value), pointer) == secret


@given(st.integers() | st.decimals(allow_nan=False, allow_infinity=False))
def test_number_keeps_its_digits(number):
    assert get_masked_value(f'{{"pin": {number}}}', "/pin") == str(number)


def test_values_below_secret_key_can_be_revealed():
    assert get_masked_value('{"credentials": {"user": ["lea"]}}', "/credentials/user/0") == "lea"
    assert get_masked_value('{"credentials": {"user": ["lea", 1.50]}}', "/credentials") == '{"user":["lea",1.50]}'


@pytest.mark.parametrize("pointer", ["/a", "a", "/password/x", "/list/2", "/list/01x", "/list/²", "/"])
def test_invalid_or_unmasked_pointer_is_rejected(pointer):
    with pytest.raises(ValidationError):
        get_masked_value('{"password": "x", "list": [1, 2], "a": "open"}', pointer)


@given(st.binary(max_size=100))
def test_hexdump_contains_every_byte(data):
    lines = hexdump(data).splitlines()

    assert bytes.fromhex("".join(line[10:57] for line in lines)) == data
    assert [int(line[:8], 16) for line in lines] == list(range(0, len(data), 16))
    assert all(line.isascii() and line.isprintable() for line in lines)
