"""Extract request, correlation and trace IDs from a message's headers, so that users can search letters by them.

The IDs are read from the masked metadata, so a secret can be neither searched for nor put in a link.
"""

import json
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from deadletters.common.json_text import RawJSON
from deadletters.common.request_ids import TRACE_FORMATS
from queues.masking.documents import MaskedJSON
from queues.masking.text import MASK

MAX_IDENTIFIERS = 40
MAX_VALUES = 500
"""How many headers and nested values are read. The search is breadth-first, so the deepest values are dropped."""
MAX_VALUE_LENGTH = 1_000
MAX_PATH_LENGTH = 200

# The metadata keys that Deadletters itself adds. They are not headers.
_OWN_KEYS = ("parameters", "schedules", "stream", "unset")
_OTHER_TASKS = (".parent_id", ".root_id", ".group", ".parent_task_id")
"""Celery headers with the IDs of related tasks. They are skipped, so that a task's ID does not match its children."""
# `typed_json` stores bytes and UUIDs as objects with one of these keys.
_TYPE_TAGS = ("$bytes", "$uuid")
_IDENTIFIER = re.compile(r"(?!\d{,7}\Z|\d{4}-\d\d-\d\d(?:T|\Z))(?=\D*\d|[\w-]{16})[!-~]{6,200}", re.ASCII)
"""Matches a word of 6 to 200 characters that contains a digit or is at least 16 characters long.

Dates and numbers of up to 7 digits, such as offsets, are excluded, because searches would match them by chance.
"""
_PARTS = (
    re.compile(r"[^\s,;=:/|]+"),
    re.compile(r"[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}|[\da-f]{8}-[\da-f]{24}|[\da-f]{16,}", re.IGNORECASE),
)
"""The first regex splits a value such as "Root=1-abc;Parent=def". The second finds UUIDs, X-Ray IDs and hex IDs."""
_HEXADECIMAL = re.compile(r"[\da-f-]{14,}")


def list_headers(metadata: MaskedJSON) -> list[tuple[str, str]]:
    """Return the headers and properties as flat `(path, value)` pairs, such as `("headers.a.b", "1")`.

    A value that contains a mask is left out.
    """
    root = metadata.value if isinstance(metadata.value, dict) else {}
    # jsonb orders keys by their length, so "headers" is read first. `get_header` thus prefers it to "properties".
    pending: deque[tuple[str, Any]] = deque(item for item in root.items() if item[0] not in _OWN_KEYS)
    headers = []
    for _ in range(MAX_VALUES):
        if not pending:
            break
        path, value = pending.popleft()
        value = _unwrap(value)
        if isinstance(value, dict):
            pending += ((f"{path}.{key}"[-MAX_PATH_LENGTH:], item) for key, item in value.items())
        elif isinstance(value, list):
            pending += ((path, item) for item in value)
        elif isinstance(value, str) and len(value) <= MAX_VALUE_LENGTH and MASK not in value:
            headers.append((path, value))
    return headers


def _unwrap(value: Any) -> Any:
    """Convert a header value: bytes, UUIDs and numbers become text, and a string with a JSON object is parsed.

    Datadog, for example, sends its trace headers through SQS as one JSON string.
    """
    if isinstance(value, dict) and len(value) == 1 and next(iter(value)) in _TYPE_TAGS:
        (value,) = value.values()
    if isinstance(value, str) and value.startswith("{") and len(value) <= MAX_VALUE_LENGTH:
        with suppress(ValueError, RecursionError):
            return json.loads(value, parse_int=str)
    if isinstance(value, RawJSON):
        return value.text
    return str(value) if type(value) is int else value


def get_header(headers: list[tuple[str, str]], name: str) -> str:
    """Return the value of the first header whose path ends with `name`, ignoring case, or "" if there is none.

    `headers` comes from `list_headers`. Both "b" and "a.b" match the path "headers.a.b".
    """
    return next((value for path, value in headers if f".{path}".lower().endswith(f".{name.lower()}")), "")


def get_trace_id(headers: list[tuple[str, str]]) -> str:
    """Return the trace ID in the result of `list_headers`, or ""."""
    for name, pattern in TRACE_FORMATS.items():
        if match := re.match(pattern, get_header(headers, name), re.IGNORECASE):
            return match[1]
    return ""


def find_identifiers(metadata: MaskedJSON) -> list[str]:
    """Return up to `MAX_IDENTIFIERS` normalized IDs from a message's headers.

    The trace ID comes first, then whole header values, and then the parts of values such as "Root=1-abc;Parent=def".
    """
    identifiers: dict[str, None] = {}
    for candidate in _iter_candidates(list_headers(metadata)):
        if identifier := normalize_identifier(candidate):
            identifiers[identifier] = None
            if len(identifiers) == MAX_IDENTIFIERS:
                break
    return list(identifiers)


def _iter_candidates(headers: list[tuple[str, str]]) -> Iterator[str]:
    # Skip a value with more than two spaces. It is prose, such as an error that a consumer has recorded.
    values = [value for path, value in headers if value.count(" ") <= 2 and not path.endswith(_OTHER_TASKS)]
    yield get_trace_id(headers)
    yield from values
    for value in values:
        for pattern in _PARTS:
            yield from pattern.findall(unquote(value))


def parse_search_term(term: str) -> list[str]:
    """Return the normalized identifiers that a search term can stand for.

    A term of 32 hexadecimal digits may be a trace ID that was copied from Datadog. Datadog's header contains only the
    lower half of that ID, in decimal, so that form is returned too.
    """
    forms = [term, str(int(term[16:], 16))] if re.fullmatch(r"[0-9a-fA-F]{32}", term) else [term]
    return [identifier for form in forms if (identifier := normalize_identifier(form))]


def normalize_identifier(text: str) -> str:
    """Return the form in which identifiers are compared, or "" if the text does not look like one.

    Logs and headers differ in case, and in whether a hexadecimal ID has hyphens and leading zeros.
    """
    if not _IDENTIFIER.fullmatch(text):
        return ""
    text = text.lower()
    return text.replace("-", "").lstrip("0") if _HEXADECIMAL.fullmatch(text) else text
