"""Escape and truncate untrusted text for storage and display."""

import re
from typing import TypeGuard

from deadletters.common.introspect import class_name

MASK = "••••••"

# Matches a control character other than a tab or a line break. It also matches the bidirectional overrides, which can
# make one name look like another. The final lookahead skips the \r of \r\n. It comes last, because a search is several
# times faster if its pattern starts with one set of characters.
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069](?!(?<=\r)\n)")
_COLOUR = re.compile(r"(?:\x1b|\\x1b|\\u001b)\[[\d;:]{0,40}+[mK]")
_RAW_IN_JSON = re.compile(r"[\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
_LINE_BREAKS = str.maketrans({"\n": r"\n", "\r": r"\r", "\u2028": r"\u2028", "\u2029": r"\u2029"})
_PLAIN_BYTES = b"\t\n" + bytes(range(0x20, 0x7F))


def is_storable_text(value: object) -> TypeGuard[str]:
    """Return True if `value` is a string that PostgreSQL can store, that is, one without NUL or surrogates."""
    if not isinstance(value, str) or "\x00" in value:
        return False
    try:
        value.encode("utf-8")
    except UnicodeEncodeError:
        return False
    return True


def make_storable(text: str) -> str:
    """Replace NUL and lone surrogates, which PostgreSQL cannot store, with backslash escapes."""
    return text.replace("\x00", "\\x00").encode("utf-8", "backslashreplace").decode("utf-8")


def escape_controls(text: str) -> str:
    """Replace control characters and lone surrogates with backslash escapes. Tabs and line breaks are kept."""

    def escape(match: re.Match[str]) -> str:
        code_point = ord(match[0])
        return f"\\x{code_point:02x}" if code_point < 256 else f"\\u{code_point:04x}"

    is_plain = text.isascii() and not text.encode().translate(None, delete=_PLAIN_BYTES)  # Faster than a search.
    return make_storable(text if is_plain else _CONTROL_CHARACTER.sub(escape, text))


def remove_colours(text: str) -> str:
    """Remove a terminal's colour codes, even if `escape_controls` or JSON has escaped them."""
    return _COLOUR.sub("", text) if "\x1b" in text or "1b[" in text else text


def escape_line(text: str) -> str:
    """Escape like `escape_controls`, and escape the line breaks too, so that the text cannot start a forged line."""
    return escape_controls(text).translate(_LINE_BREAKS)


def escape_json_controls(text: str) -> str:
    """Escape the control characters that JSON allows in a string, but that a terminal or a line reader acts on."""
    return _RAW_IN_JSON.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def truncation_marker(total: int, unit: str = "characters") -> str:
    """Return the marker that ends a truncated text or list. Error fingerprinting parses this format."""
    return f"… (truncated, {total:,} {unit})"


def truncate(text: str, limit: int) -> str:
    """Keep the first `limit` characters and, if there were more, append a marker with the original length.

    For text that may contain secrets, use `queues.masking.text.mask_and_truncate`.
    """
    return text if len(text) <= limit else text[:limit] + truncation_marker(len(text))


def excerpt(text: str, limit: int) -> str:
    """Escape the control characters in `text`, and truncate the result to `limit` characters plus a marker."""
    head = escape_controls(text[:limit])
    if len(text) <= limit and len(head) <= limit:
        return head
    return head[:limit] + truncation_marker(len(text))


def excerpt_ends(text: str, limit: int) -> str:
    """Escape the control characters in `text`, and shorten it to about `limit` characters by dropping its middle."""
    if len(text) <= limit and len(escaped := escape_controls(text)) <= limit:
        return escaped
    half = limit // 2
    head = escape_controls(text[:half])[:half]
    tail = escape_controls(text[-half:])[-half:]
    # Drop the partial first line, which could hold a secret without the key that identifies it.
    tail = tail.split("\n", 1)[-1]
    return f"{head}\n{truncation_marker(len(text))} …\n{tail}"


def join_pointer(pointer: str, key: str) -> str:
    """Return the JSON Pointer (RFC 6901) to member `key` of the value at `pointer`."""
    return f"{pointer}/{key.replace('~', '~0').replace('/', '~1')}"


def safe_str(value: object) -> str:
    """Return `str(value)` as a plain string, or a placeholder if the conversion raises."""
    try:
        return str.__str__(str(value))  # __str__ may return an instance of a str subclass.
    except Exception as exc:
        return unprintable(value, exc)


def unprintable(value: object, exc: Exception) -> str:
    """Return the placeholder for a value that raised `exc` when it was converted."""
    return f"<unprintable {class_name(value)}: {class_name(exc)}>"
