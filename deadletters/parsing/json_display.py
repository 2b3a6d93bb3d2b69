"""Format stored JSON for display: indented, masked, bounded in size, and with the exact digits of its numbers."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from deadletters.common.text import escape_controls, truncate
from deadletters.parsing.masked_json import RawJSON, dump_json, mask_json_prefix
from deadletters.parsing.pointers import MAX_POINTER, join_pointer
from queues.core.payloads import measure_depth
from queues.core.redaction import MASK, find_secret_keys, is_secret_item, mask_and_truncate, mask_key, mask_text

# Larger documents are not parsed. Only their first PREVIEW_LENGTH characters are shown.
MAX_PARSED_LENGTH = 256 * 1024
MAX_DEPTH = 60
PREVIEW_LENGTH = 16_000

MAX_LINES = 1_000
MAX_KEY_LENGTH = 200
MAX_VALUE_LENGTH = 4_000
MAX_POINTERS = 100
MAX_HEADERS = 500


@dataclass(frozen=True, kw_only=True)
class FormattedJSON:
    """Masked JSON text.

    Attributes:
        masked_pointers: JSON Pointers to the first MAX_POINTERS masked values in the text.
        is_truncated: The text ends before the document does.
    """

    text: str
    masked_pointers: Sequence[str] = ()
    is_truncated: bool = False


def format_json(text: str, key: str | None = None) -> FormattedJSON:
    """Format a valid JSON text, or only the value of its top-level `key` if it has that key."""
    if _is_too_large(text):
        preview = escape_controls(mask_json_prefix(text, PREVIEW_LENGTH))
        return FormattedJSON(text=preview, is_truncated=len(text) > PREVIEW_LENGTH)
    value = _parse(text)
    if key is not None and isinstance(value, dict):
        value = value.get(key, value)

    lines: list[str] = []
    pointers = []
    is_truncated = False
    for line, pointer in _iter_lines(value):
        if len(lines) == MAX_LINES:
            is_truncated = True
            break
        lines.append(line)
        if pointer is not None and len(pointer) <= MAX_POINTER:
            pointers.append(pointer)
    return FormattedJSON(
        text=escape_controls("\n".join(lines)), masked_pointers=pointers[:MAX_POINTERS], is_truncated=is_truncated
    )


def get_headers(metadata: str, key: str = "headers") -> list[tuple[str, str]]:
    """Return the masked (name, value) pairs of the object under `key` in a message's metadata."""
    headers = _parse_headers(metadata, key)
    secret_keys = find_secret_keys(headers.items())
    return [
        (mask_key(name), MASK if name in secret_keys else escape_controls(_format_header(value)))
        for name, value in list(headers.items())[:MAX_HEADERS]
    ]


def get_masked_headers(metadata: str) -> Sequence[str]:
    """Return JSON Pointers, relative to "headers", to the masked header values."""
    return format_json(dump_json(_parse_headers(metadata))).masked_pointers


def _format_header(value: Any) -> str:
    if isinstance(value, str):
        return mask_and_truncate(value, MAX_VALUE_LENGTH)
    return format_json(dump_json(value)).text


def _parse_headers(metadata: str, key: str = "headers") -> dict[str, Any]:
    value = None if _is_too_large(metadata) else _parse(metadata)
    headers = value.get(key) if isinstance(value, dict) else None
    return headers if isinstance(headers, dict) else {}


def _is_too_large(text: str) -> bool:
    return len(text) > MAX_PARSED_LENGTH or measure_depth(text) > MAX_DEPTH


def _parse(text: str) -> Any:
    try:
        return json.loads(text, parse_int=RawJSON, parse_float=RawJSON, parse_constant=RawJSON)
    except ValueError:
        return text


def _iter_lines(
    value: Any, *, pointer: str = "", depth: int = 0, label: str = "", comma: str = "", is_secret: bool = False
) -> Iterator[tuple[str, str | None]]:
    """Yield each line of a value, with the value's pointer if the line contains a mask."""
    indent = "  " * depth
    if is_secret:
        yield f'{indent}{label}"{MASK}"{comma}', pointer
    elif isinstance(value, str):
        is_masked = mask_text(value[:MAX_VALUE_LENGTH]) != value[:MAX_VALUE_LENGTH]
        literal = dump_json(mask_and_truncate(value, MAX_VALUE_LENGTH))
        yield f"{indent}{label}{literal}{comma}", pointer if is_masked else None
    elif isinstance(value, dict) and value:
        yield f"{indent}{label}{{", None
        secret_keys = find_secret_keys(value.items())
        for number, (key, child) in enumerate(value.items(), 1):
            yield from _iter_lines(
                child,
                pointer=join_pointer(pointer, key),
                depth=depth + 1,
                label=f"{dump_json(truncate(mask_key(key), MAX_KEY_LENGTH))}: ",
                comma="," if number < len(value) else "",
                is_secret=key in secret_keys,
            )
        yield f"{indent}}}{comma}", None
    elif isinstance(value, list) and value:
        yield f"{indent}{label}[", None
        for index, child in enumerate(value):
            yield from _iter_lines(
                child,
                pointer=f"{pointer}/{index}",
                depth=depth + 1,
                comma="," if index < len(value) - 1 else "",
                is_secret=is_secret_item(value, index),
            )
        yield f"{indent}]{comma}", None
    else:
        yield f"{indent}{label}{truncate(dump_json(value), MAX_VALUE_LENGTH)}{comma}", None
