"""Format masked JSON for a page: indented and bounded in size."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

from deadletters.common.json_text import dump_json
from deadletters.common.text import escape_controls, truncate
from queues.masking.documents import MaskedJSON

MAX_LINES = 1_000
MAX_LENGTH = 256 * 1024
MAX_KEY_LENGTH = 200
MAX_VALUE_LENGTH = 4_000
MAX_HEADERS = 500


@dataclass(frozen=True, kw_only=True)
class FormattedJSON:
    """Masked JSON text. If `is_truncated` is true, it ends before the document does."""

    text: str
    is_truncated: bool = False


def format_json(document: MaskedJSON) -> FormattedJSON:
    """Return the beginning of a document, with one member per line."""
    lines: list[str] = []
    length = 0
    for line in _iter_lines(document.value):
        if len(lines) == MAX_LINES or length > MAX_LENGTH:
            return FormattedJSON(text="\n".join(lines), is_truncated=True)
        lines.append(escape_controls(line))
        length += len(lines[-1])
    return FormattedJSON(text="\n".join(lines))


def format_pairs(document: MaskedJSON | None) -> list[tuple[str, str]]:
    """Return the `(name, value)` pairs of a JSON object, such as a message's headers, or [] for any other value."""
    if document is None or not isinstance(document.value, dict):
        return []
    return [(name, _format_value(value)) for name, value in islice(document.value.items(), MAX_HEADERS)]


def _format_value(value: Any) -> str:
    text = value if isinstance(value, str) else format_json(MaskedJSON(value)).text
    return escape_controls(truncate(text, MAX_VALUE_LENGTH))


def _iter_lines(value: Any, indent: str = "", label: str = "", comma: str = "") -> Iterator[str]:
    """Yield the indented lines of a JSON value. `label` is its `"key": ` prefix, and `comma` ends its last line."""
    if not value or not isinstance(value, dict | list):
        literal = dump_json(truncate(value, MAX_VALUE_LENGTH) if isinstance(value, str) else value)
        yield f"{indent}{label}{literal}{comma}"
        return
    is_object = isinstance(value, dict)
    yield indent + label + ("{" if is_object else "[")
    for number, member in enumerate(value, 1):
        key = f"{dump_json(truncate(member, MAX_KEY_LENGTH))}: " if is_object else ""
        child = value[member] if is_object else member
        child_comma = "," if number < len(value) else ""
        yield from _iter_lines(child, f"{indent}  ", key, child_comma)
    yield indent + ("}" if is_object else "]") + comma
