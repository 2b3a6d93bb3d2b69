"""Text that a database can store and a page can show, cut where it is too long."""

import re

from queues.core.introspect import class_name

# Those that turn the direction of writing among them: what follows one reads as something else.
_CONTROL = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)")


def make_storable(text: str) -> str:
    """Make visible what PostgreSQL's text cannot hold: NUL and lone surrogates."""
    if "\x00" not in text and text.isascii():
        return text
    without_nul = text.replace("\x00", "\\x00")
    return without_nul.encode("utf-8", "backslashreplace").decode("utf-8")


def escape_controls(text: str) -> str:
    """Make visible what cannot be stored, and control characters except tabs and line ends."""
    return make_storable(_CONTROL.sub(_written, text))


def _written(control: re.Match[str]) -> str:
    number = ord(control[0])
    return f"\\x{number:02x}" if number < 256 else f"\\u{number:04x}"


def truncate(text: str, limit: int) -> str:
    """Return at most about `limit` characters; what is cut says so and how long the text was."""
    return text if len(text) <= limit else f"{text[:limit]}… (cut, {len(text):,} characters)"


def excerpt(text: str, limit: int) -> str:
    """Return the visible text, cut like `cut` after making it visible, which may lengthen it."""
    head = escape_controls(text[:limit])
    if len(text) <= limit and len(head) <= limit:
        return head
    return f"{head[:limit]}… (cut, {len(text):,} characters)"


def excerpt_ends(text: str, limit: int) -> str:
    """Return the visible text, or its head and tail and in between how many characters there were."""
    if len(text) <= limit:
        whole = escape_controls(text)
        if len(whole) <= limit:
            return whole
    half = limit // 2
    head, tail = escape_controls(text[:half])[:half], escape_controls(text[-half:])[-half:]
    return f"{head}\n… (cut, {len(text):,} characters) …\n{tail}"


def safe_str(value: object) -> str:
    """Return str(value), exactly a str, or a description when the value cannot say itself."""
    try:
        return str.__str__(str(value))
    except Exception as exc:  # an exception's own __str__ may raise anything
        return unprintable(value, exc)


def unprintable(value: object, exc: Exception) -> str:
    """Return what is shown of a value whose reading raised."""
    return f"<unprintable {class_name(value)}: {class_name(exc)}>"
