"""Hex dumps."""

from hypothesis import given
from hypothesis import strategies as st

from deadletters.contents.payloads.hexdump import hexdump


@given(st.binary(max_size=100))
def test_hexdump_contains_every_byte(data):
    lines = hexdump(data).splitlines()

    assert bytes.fromhex("".join(line[10:57] for line in lines)) == data
    assert [int(line[:8], 16) for line in lines] == list(range(0, len(data), 16))
    assert all(line.isascii() and line.isprintable() for line in lines)
