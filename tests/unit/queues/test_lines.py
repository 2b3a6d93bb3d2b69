"""The limits on reading archives and import files."""

import gzip
import tracemalloc
from io import BytesIO

import pytest

from queues.core import lines
from queues.core.lines import UnreadableFile, read_lines


@pytest.mark.parametrize("encode", [bytes, gzip.compress])
def test_lines_are_numbered_and_joined_from_chunks(encode):
    long_line = b"x" * 3_000_000 + b"\n"

    assert list(read_lines(BytesIO(encode(long_line + b" \nlast")))) == [(1, long_line), (3, b"last")]


@pytest.mark.parametrize(("part", "count"), [(b"a", 1_000), (b"[],", 1), (b"\n", 1_000)])
def test_decompression_bomb_is_refused_with_little_memory(part, count):
    file = BytesIO(gzip.compress(part * 1_000_000) * count)
    tracemalloc.start()
    try:
        with pytest.raises(UnreadableFile):
            list(read_lines(file))
        assert tracemalloc.get_traced_memory()[1] < 4 * lines.MIN_COST
    finally:
        tracemalloc.stop()


def test_uncompressed_line_has_a_limit_too(monkeypatch):
    monkeypatch.setattr(lines, "MAX_COST", 1_000)

    with pytest.raises(UnreadableFile):
        list(read_lines(BytesIO(b"[0]," * 100)))
