"""Read the lines of an archive or an import file without running out of memory.

Each line is a JSON document, and the file may be compressed with gzip. A small compressed file can expand to a huge
line (a decompression bomb), so each line's *cost* is limited. The cost is an estimate, in bytes, of the memory that the
parsed line needs. The limit grows with the size of the file, from `MIN_COST` to `MAX_COST`.
"""

import gzip
import os
import zlib
from collections.abc import Iterator
from typing import IO

MAX_COST = 300 * 1024 * 1024
"""No line may cost more than this. PostgreSQL stores at most 256 MiB as one jsonb value."""
MIN_COST = 16 * 1024 * 1024
"""A line up to this cost is accepted, however small its file is."""
MAX_EXPANSION = 20
"""Above `MIN_COST`, a line may cost at most this many times the size of its file."""
_VALUE_COST = 16
"""The extra cost of each JSON value, in bytes.

In the worst case, every byte counts as a value, so a line costs 1 + 16 = 17 times its length. That factor must stay
below `MAX_EXPANSION`, or the limit for decompression bombs could also reject an uncompressed file.
"""
_MAX_BLANK_LINES = 10_000
"""The most blank lines in a row. The cost limit applies to each line, so it would not stop a bomb of empty lines."""
_CHUNK_BYTES = 1024 * 1024
_GZIP_MAGIC = b"\x1f\x8b"


class UnreadableFile(Exception):
    """The file is damaged or has a line that is too large. The message is a sentence for the user."""


def estimate_cost(line: bytes) -> int:
    """Estimate the bytes of memory that a line of JSON needs when it is parsed.

    The estimate is the line's length plus `_VALUE_COST` for each JSON value. The number of values is approximated by
    counting commas and opening brackets.
    """
    value_count = line.count(b",") + line.count(b"[") + line.count(b"{")
    return len(line) + _VALUE_COST * value_count


def get_cost_limit(file_size: int) -> int:
    """Return how many bytes of memory one parsed line may need, in a file of `file_size` bytes."""
    return min(max(MIN_COST, MAX_EXPANSION * file_size), MAX_COST)


def read_lines(file: IO[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield `(line number, content)` for each non-blank line of a seekable file, decompressing it if necessary.

    Raises:
        UnreadableFile: The file is damaged, has a line that is too large, or has too many blank lines in a row.
    """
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
