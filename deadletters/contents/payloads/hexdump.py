"""Format binary payloads for display."""

BYTES_PER_LINE = 16


def hexdump(data: bytes) -> str:
    """Return lines with an offset, the bytes in hexadecimal and their printable ASCII characters."""
    lines = []
    for offset in range(0, len(data), BYTES_PER_LINE):
        chunk = data[offset : offset + BYTES_PER_LINE]
        printable = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in chunk)
        lines.append(f"{offset:08x}  {chunk.hex(' '):<{3 * BYTES_PER_LINE - 1}}  {printable}")
    return "\n".join(lines)
