"""Read and validate the lines of a JSON Lines file without running out of memory.

Each line is a JSON document, and the file may be compressed with gzip. A small compressed file can expand to a huge
line (a decompression bomb), so each line's *cost* is limited. The cost is an estimate, in bytes, of the memory that the
parsed line needs. The limit grows with the size of the file, from `MIN_COST` to `MAX_COST`.
"""

import gzip
import os
import shutil
import sys
import zlib
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from queues.core.exceptions import InvalidMessage, PayloadUnreadable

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
MAX_REPORTED_ERRORS = 20


class UnreadableFile(Exception):
    """The file is damaged, is not JSON Lines, or has an invalid line. The message is for the user."""


@contextmanager
def open_seekable(path: str) -> Iterator[IO[bytes]]:
    """Open a file, or standard input for "-", so that it can be read twice. A pipe is copied to a temporary file."""
    with ExitStack() as stack:
        file: IO[bytes] = sys.stdin.buffer if path == "-" else stack.enter_context(Path(path).open("rb"))
        if not file.seekable():
            pipe, file = file, stack.enter_context(TemporaryFile())
            shutil.copyfileobj(pipe, file)
        yield file


def validate_lines(file: IO[bytes], parse: Callable[[bytes], object], *, max_bytes: int, advice: str) -> int:
    """Call `parse` on each line of a seekable file, and return the number of lines.

    Args:
        advice: Describes a valid line. It replaces the list of errors if the whole file seems to have another format.

    Raises:
        UnreadableFile: The file cannot be read, or a line is longer than `max_bytes` or is refused by `parse`.
    """
    check_layout(file, advice=advice)
    count = 0
    errors: list[str] = []
    for number, line in read_lines(file):
        try:
            if len(line.strip()) > max_bytes:
                raise ValueError(f"longer than {max_bytes:,} bytes")
            parse(line)
            count += 1
        except (ValueError, InvalidMessage, PayloadUnreadable) as error:
            errors.append(f"Line {number}: {error}")
            if len(errors) == MAX_REPORTED_ERRORS:
                break
    if errors and not count:
        raise UnreadableFile(f"No valid line was found.\n{errors[0]}\n{advice}")
    if errors:
        raise UnreadableFile("\n".join(["The file has invalid lines.", *errors]))
    return count


def check_layout(file: IO[bytes], *, advice: str = "") -> None:
    """Raise `UnreadableFile`, ending with `advice`, if a seekable file is a JSON array or indented JSON."""
    first, second, *_ = [*(line for _number, line in islice(read_lines(file), 2)), b"", b""]
    if first.lstrip().startswith(b"["):
        layout, program = "a JSON array", "'.[]'"
    elif first.lstrip().startswith(b"{") and second.lstrip().startswith(b'"'):
        layout, program = "indented JSON", "."
    else:
        return
    # Before version 1.7, jq rounds large numbers. See the release notes of jq 1.7.
    message = f"The file is {layout}. Put each object on one line, with jq 1.7 or later: jq -c {program} FILE"
    raise UnreadableFile(f"{message}\n{advice}".strip())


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

        line = b"".join(chunks).removeprefix(BOM_UTF8)  # Any line can have the mark, if files have been concatenated.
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
