"""Decompress untrusted bytes with a limit on the result."""

import bz2
import lzma
import zlib
from collections.abc import Callable
from compression import zstd
from functools import partial
from typing import Any

from queues.core.exceptions import PayloadUnreadable

GZIP_MAGIC = b"\x1f\x8b\x08"
MAX_MEMBERS = 100
"""A gzip file can consist of several members, whose contents are joined."""

_MAX_LZMA_MEMORY = 80 * 1024 * 1024  # The stream chooses the size of its dictionary. The highest preset needs 65 MiB.
# Every valid two-byte zlib header (RFC 1950): a multiple of 31, with the deflate method and no preset dictionary.
_ZLIB_HEADERS = tuple(number.to_bytes(2) for number in range(0, 0x8000, 31) if number & 0x0F20 == 0x0800)
# Maps the first bytes of each format to a function that creates its decompressor.
_DECOMPRESSORS: dict[bytes | tuple[bytes, ...], Callable[[], Any]] = {
    GZIP_MAGIC: partial(zlib.decompressobj, wbits=16 + zlib.MAX_WBITS),
    _ZLIB_HEADERS: zlib.decompressobj,  # kombu calls this gzip, and HTTP calls it deflate.
    b"BZh": bz2.BZ2Decompressor,
    b"\xfd7zXZ\x00": partial(lzma.LZMADecompressor, memlimit=_MAX_LZMA_MEMORY),
    b"\x28\xb5\x2f\xfd": zstd.ZstdDecompressor,
}


class TooLargeToUnpack(PayloadUnreadable):
    """A compressed or Base64-encoded body exceeds a size limit, so nothing is known about its content."""


def is_compressed(data: bytes) -> bool:
    """Return True if the data begins like gzip, zlib, bzip2, xz or Zstandard."""
    return any(map(data.startswith, _DECOMPRESSORS))


def decompress(data: bytes, max_bytes: int) -> bytes:
    """Decompress data for which `is_compressed` is true. Raises PayloadUnreadable if it is damaged or too large."""
    create_decompressor = next(create for magic, create in _DECOMPRESSORS.items() if data.startswith(magic))
    content = bytearray()
    for _ in range(MAX_MEMBERS):
        decompressor = create_decompressor()
        try:
            content += decompressor.decompress(data, max_bytes + 1 - len(content))
        except Exception:  # Each library has its own errors.
            raise PayloadUnreadable("The compressed body is damaged.") from None
        if len(content) > max_bytes:
            raise TooLargeToUnpack(f"The decompressed body has more than {max_bytes:,} bytes.")
        if not decompressor.eof:
            raise PayloadUnreadable("The compressed body is incomplete.")
        if not (data := decompressor.unused_data.lstrip(b"\x00")):  # Zeros can pad a member.
            return bytes(content)
    raise PayloadUnreadable(f"The compressed body has more than {MAX_MEMBERS} members.")
