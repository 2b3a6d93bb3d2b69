"""Read the lines of an archive or an import file, which may be compressed with gzip, with a limit on memory."""

import gzip
import os
import zlib
from collections.abc import Iterator
from typing import IO

MAX_COST = 300 * 1024 * 1024
"""The limit for any line. PostgreSQL stores at most 256 MiB as one jsonb value."""
MIN_COST = 16 * 1024 * 1024
"""A line up to this cost is read from any file. A larger line must be in proportion to the size of its file."""
MAX_EXPANSION = 20
_VALUE_COST = 16  # With the byte itself, less than MAX_EXPANSION, so that an uncompressed file is always in proportion.
_MAX_BLANK_LINES = 10_000
_CHUNK_BYTES = 1024 * 1024
_GZIP_MAGIC = b"\x1f\x8b"


class UnreadableFile(Exception):
    """The file is damaged or has a line that is too large. The message is a sentence for the user."""


def estimate_cost(line: bytes) -> int:
    """Return the length of a line of JSON, plus an allowance for the memory that each of its values takes."""
    return len(line) + _VALUE_COST * sum(map(line.count, b",[{"))


def get_cost_limit(file_size: int) -> int:
    """Return the highest cost of a line that `read_lines` accepts in a file of this many bytes."""
    return min(max(MIN_COST, MAX_EXPANSION * file_size), MAX_COST)


def read_lines(file: IO[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield the number and content of each line of a seekable file, except blank lines. Raises UnreadableFile."""
    file.seek(0, os.SEEK_END)
    limit = get_cost_limit(file.tell())
    file.seek(0)
    is_compressed = file.read(2) == _GZIP_MAGIC
    file.seek(0)
    stream = gzip.GzipFile(fileobj=file, mode="rb") if is_compressed else file
    chunks: list[bytes] = []
    number = 1
    cost = 0
    last_yielded_number = 0
    while True:
        try:
            chunk = stream.readline(_CHUNK_BYTES)
        except (gzip.BadGzipFile, zlib.error, EOFError) as error:
            raise UnreadableFile(f"The compressed file is damaged or incomplete at line {number:,}.") from error
        cost += estimate_cost(chunk)
        if cost > limit:
            raise UnreadableFile(_describe_large_line(number, cost))
        chunks.append(chunk)
        if chunk and not chunk.endswith(b"\n"):
            continue  # The line goes on in the next chunk.

        line = b"".join(chunks)
        chunks = []
        if line and not line.isspace():
            last_yielded_number = number
            yield number, line
        elif number - last_yielded_number > _MAX_BLANK_LINES:
            raise UnreadableFile(f"Line {number:,} follows {_MAX_BLANK_LINES:,} blank lines.")
        if not chunk:
            return
        number += 1
        cost = 0


def _describe_large_line(number: int, cost: int) -> str:
    if cost > MAX_COST:
        return f"Line {number:,} is too large: it needs more than {MAX_COST:,} bytes of memory."
    return (
        f"Line {number:,} is too large for a compressed file of this size. If you trust the file, decompress "
        "it and try again."
    )
