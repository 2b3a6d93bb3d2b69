"""Convert payloads between Python values, JSON bytes and PostgreSQL's jsonb.

Every payload has a jsonb column, for queries and display. jsonb is lossy: it sorts keys, drops duplicate keys, turns
1e3 into 1000, and rejects NUL, lone surrogates and very large numbers. Where that matters, the original bytes are also
stored, in the column `envelope_raw`, and take precedence. If jsonb cannot represent the payload, or the payload is
large, the jsonb column holds a placeholder.

`encode_payload` and `encode_bytes` prepare a payload for storage, and `decode_payload` reads it back. `measure_depth`
and `fold_nested` scan JSON text without parsing it, so they are safe on input that is nested too deeply to parse.
"""

import json
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from typing import Any

from deadletters.common.text import excerpt, make_storable
from queues.core.encoding import PayloadEncoder, serialize
from queues.core.exceptions import InvalidMessage, PayloadUnreadable

PLACEHOLDER_KEY = "$deadletters"
"""The key that identifies a jsonb value as a placeholder rather than the payload."""
UNSET_TOO_LONG = "?"
"""Replaces a list of unset fields that does not fit into a header."""

# Matches a whole JSON string, such as "a[0]", or one bracket or brace, so that brackets inside strings are skipped.
# Possessive quantifiers and the optional closing quote keep the matching time linear, even for malformed JSON.
_STRING_OR_BRACKET = re.compile(r'"(?>[^"\\]++|\\.)*+"?|[\[\]{}]', re.DOTALL)
# Matches the text around the keys and values of an object: one of `{ , : }` with any whitespace, such as " : ".
_SEPARATOR = re.compile(r"[ \t\r\n]*+[{,:}]?[ \t\r\n]*+")
_MAX_DIGITS = 20_000
"""The maximum number of digits before or after a decimal point. Parsing a number takes time quadratic in its length."""
_MAX_JSONB_DIGITS = 1_000
"""The most digits of a number stored as jsonb. PostgreSQL allows more, but clients such as `json.loads` may fail."""


@dataclass(frozen=True, kw_only=True)
class PayloadLimits:
    """Limits on the size of a payload.

    Attributes:
        offload_bytes: A larger payload is stored only as bytes, with a placeholder in the jsonb column.
        max_bytes: A larger payload is rejected.
        max_depth: A payload with more levels of nesting is rejected.
    """

    offload_bytes: int = 1024 * 1024
    max_bytes: int = 64 * 1024 * 1024
    max_depth: int = 100


@dataclass(frozen=True, kw_only=True)
class EncodedPayload:
    """A payload that is ready to be stored.

    Attributes:
        json: Text that PostgreSQL accepts as jsonb: the payload or a placeholder.
        raw: The original bytes, or None if `json` is sufficient.
        size: The length of the original bytes.
        unset: The fields of a typed payload that its sender has not set. See `queues.core.unset`.
    """

    json: str
    raw: bytes | None
    size: int
    unset: str = ""


def encode_payload(
    payload: Any, *, limits: PayloadLimits, encoder: type[json.JSONEncoder] = PayloadEncoder, keep_bytes: bool = False
) -> EncodedPayload:
    """Serialize a Python value and prepare it for storage.

    Args:
        payload: The value to serialize.
        limits: The maximum size and depth.
        encoder: The class that converts values that are not JSON.
        keep_bytes: Always store the serialized bytes, which preserves the order of keys.

    Raises:
        InvalidMessage: The payload cannot be serialized without loss, or exceeds the limits.
    """
    raw = serialize(payload, encoder(), max_depth=limits.max_depth, max_bytes=limits.max_bytes)
    return encode_bytes(raw, limits=limits, keep_bytes=keep_bytes)


def encode_bytes(raw: bytes, *, limits: PayloadLimits, keep_bytes: bool = False) -> EncodedPayload:
    """Validate JSON bytes and prepare them for storage.

    Usually only the jsonb text is stored. The original bytes are kept too if `keep_bytes` is True, if the payload is
    large, or if jsonb would change or reject a value.

    Raises:
        InvalidMessage: The bytes are not UTF-8 JSON, or exceed the limits.
    """
    if len(raw) > limits.max_bytes:
        raise InvalidMessage(f"the payload has {len(raw):,} bytes; the limit is {limits.max_bytes:,}")
    parser = _JsonbCheckingParser()
    try:
        text = _decode_utf8(raw)
        value = parser.parse(text, limits)
    except PayloadUnreadable as exc:
        raise InvalidMessage(f"the payload is not readable: {exc.reason}") from exc
    if len(raw) > limits.offload_bytes:
        return EncodedPayload(json=build_placeholder(len(raw)), raw=raw, size=len(raw))
    # jsonb rejects NUL and lone surrogates. Valid UTF-8 JSON can contain them only as Unicode escapes.
    has_unstorable_string = "\\u" in text and any(string != make_storable(string) for string in _iter_strings(value))
    if parser.needs_placeholder or has_unstorable_string:
        # This placeholder also holds an approximate copy of the payload, under "value".
        notice = "not the exact bytes: PostgreSQL cannot store part of this payload as JSON"
        placeholder = json.dumps({PLACEHOLDER_KEY: notice, "value": _approximate(value)}, allow_nan=False)
        return EncodedPayload(json=placeholder, raw=raw, size=len(raw))
    needs_bytes = keep_bytes or parser.changes_number
    return EncodedPayload(json=text, raw=raw if needs_bytes else None, size=len(raw))


def decode_payload(json_text: str | None, raw: bytes | None, *, limits: PayloadLimits) -> Any:
    """Parse a stored payload. The original bytes in `raw` are preferred. If `raw` is None, `json_text` is parsed.

    A number that a float would round is returned as a `Decimal`.

    Raises:
        PayloadUnreadable: The payload is not UTF-8 JSON, is too deeply nested, or has a number with too many digits.
    """
    if raw is not None:
        return _EXACT_PARSER.parse(_decode_utf8(raw), limits)
    return _EXACT_PARSER.parse(json_text or "", limits)


def parse_members(line: bytes, *, limits: PayloadLimits) -> Mapping[str, tuple[Any, bytes]]:
    """Parse a JSON object into `{key: (value, original bytes of the value)}`.

    Raises:
        PayloadUnreadable: The line is not a JSON object, has a duplicate key or has a value that is too deeply nested.
    """
    text = _decode_utf8(line)
    if not isinstance(_PARSER.parse(text, limits, envelope_depth=1), dict):
        raise PayloadUnreadable("the value is not a JSON object")
    members: dict[str, tuple[Any, bytes]] = {}
    for key, value, value_text in iter_members(text, _PARSER.decoder):
        if key in members:
            raise PayloadUnreadable(f'duplicate key "{excerpt(key, 100)}"')
        members[key] = (value, value_text.encode())
    return members


def iter_members(text: str, decoder: json.JSONDecoder) -> Iterator[tuple[str, Any, str]]:
    """Yield the key, the value and the value's original text for each member of a valid JSON object."""
    index = _skip_separator(text, 0)
    while text.startswith('"', index):
        key, index = decoder.raw_decode(text, index)
        start = _skip_separator(text, index)
        value, end = decoder.raw_decode(text, start)
        yield key, value, text[start:end]
        index = _skip_separator(text, end)


def _skip_separator(text: str, index: int) -> int:
    match = _SEPARATOR.match(text, index)
    return match.end() if match else index


def _decode_utf8(raw: bytes) -> str:
    try:
        return raw.decode("utf-8")
    except UnicodeDecodeError as exc:
        raise PayloadUnreadable(f"not UTF-8 at byte {exc.start}") from exc


def measure_depth(text: str, *, enough: int = sys.maxsize) -> int:
    """Return the nesting depth of JSON text without parsing it. Scanning stops once the depth exceeds `enough`."""
    depth = deepest = 0
    for match in _STRING_OR_BRACKET.finditer(text):
        character = text[match.start()]
        if character in "[{":
            depth += 1
            if depth > deepest:
                deepest = depth
                if deepest > enough:
                    break
        elif character != '"':
            depth -= 1
    return deepest


def fold_nested(text: str, *, depth: int, max_tokens: int = sys.maxsize) -> tuple[str, list[str]]:
    """Replace the deeply nested arrays and objects in JSON text with numbered placeholders, without parsing the text.

    For example, with `depth=1`, the text `{"a": {"b": 2}, "c": [3]}` gives the outline `{"a": [0], "c": [1]}` and the
    parts `{"b": 2}` and `[3]`.

    Args:
        text: The JSON text.
        depth: The number of outer levels to keep.
        max_tokens: The maximum number of strings and brackets to scan.

    Returns:
        The outline, in which `[n]` stands for `parts[n]`, and the list of parts.

    Raises:
        OverflowError: The text has more than `max_tokens` strings and brackets.
    """
    outline: list[str] = []
    parts: list[str] = []
    level = start = 0  # `start` is where the text begins that has not been copied to `outline` or `parts` yet.
    for count, match in enumerate(_STRING_OR_BRACKET.finditer(text)):
        if count >= max_tokens:
            raise OverflowError(f"the JSON has more than {max_tokens:,} strings and brackets")
        index = match.start()
        if text[index] in "[{":
            if level == depth:  # A part begins.
                outline.append(text[start:index])
                start = index
            level += 1
        elif text[index] != '"':
            level -= 1
            if level == depth:  # The part ends.
                outline.append(f"[{len(parts)}]")
                parts.append(text[start : index + 1])
                start = index + 1
    if level <= depth:  # Otherwise the text ends inside a part that is never closed, which is dropped.
        outline.append(text[start:])
    return "".join(outline), parts


def exceeds_depth(text: str, limit: int) -> bool:
    """Return True if JSON text has more than `limit` levels of nesting."""
    # Counting the brackets is fast, and rules out most texts before the slower scan.
    return text.count("[") + text.count("{") > limit and measure_depth(text, enough=limit) > limit


class _StrictParser:
    """A JSON parser that limits nesting, rejects NaN and Infinity, and accepts very long integers."""

    def __init__(self, **hooks: Any) -> None:
        self.decoder = json.JSONDecoder(parse_constant=_reject_constant, parse_int=self._parse_int, **hooks)

    def parse(self, text: str, limits: PayloadLimits, *, envelope_depth: int = 0) -> Any:
        """Parse `text`. The outermost `envelope_depth` levels do not count towards the depth limit.

        For example, `envelope_depth=1` exempts the object around the payload in `{"type": ..., "payload": ...}`.
        """
        if exceeds_depth(text, limits.max_depth + envelope_depth):
            raise PayloadUnreadable(f"the JSON nests deeper than {limits.max_depth} levels")
        if text.startswith("\ufeff"):
            raise PayloadUnreadable("the JSON begins with a byte order mark")
        try:
            return self.decoder.decode(text)
        except (ValueError, RecursionError) as exc:
            raise PayloadUnreadable(str(exc)) from exc

    def _parse_int(self, digits: str) -> int:
        if len(digits) <= _MAX_JSONB_DIGITS:
            return int(digits)
        if len(digits) > _MAX_DIGITS:
            raise PayloadUnreadable(f"a number has {len(digits):,} digits; the limit is {_MAX_DIGITS:,}")
        return int(Decimal(digits))  # int() rejects strings of more than 4,300 digits.


class _JsonbCheckingParser(_StrictParser):
    """A JSON parser that also detects values that jsonb would reject or change. Use a new instance for each payload.

    Attributes:
        needs_placeholder: The payload has a duplicate key or a very long number, so it cannot be stored as jsonb.
        changes_number: jsonb can store the payload, but would return one of its numbers in another form.
    """

    def __init__(self) -> None:
        self.needs_placeholder = False
        self.changes_number = False
        super().__init__(parse_float=self._parse_float, object_pairs_hook=self._build_object)

    def _parse_int(self, digits: str) -> int:
        self.needs_placeholder = self.needs_placeholder or len(digits) > _MAX_JSONB_DIGITS
        return super()._parse_int(digits)

    def _parse_float(self, digits: str) -> float:
        value = float(_parse_exact_number(digits))  # Raises now if `decode_payload` would reject the number later.
        exponent = digits.lower().partition("e")[2]
        if len(digits) > _MAX_JSONB_DIGITS or abs(int(exponent or 0)) > _MAX_JSONB_DIGITS:
            self.needs_placeholder = True
        elif (exponent and int(exponent) >= 0) or (value == 0 and digits.startswith("-")):
            self.changes_number = True  # jsonb returns 1e3 as the integer 1000, and -0.0 as 0.0.
        return value

    def _build_object(self, pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        members = dict(pairs)
        if len(members) != len(pairs):
            self.needs_placeholder = True
        return members


def _reject_constant(name: str) -> Any:
    raise PayloadUnreadable(f"{name} is not JSON")


def _parse_exact_number(text: str) -> float | Decimal:
    """Parse a JSON number that has a fraction or an exponent, without rounding it.

    A number such as "0.1" becomes a float. A number that a float would round becomes a `Decimal`.
    """
    value = float(text)
    if repr(value) == text:  # The common case, which needs no `Decimal`.
        return value
    with suppress(InvalidOperation):  # The exponent is too large even for Decimal.
        exact = Decimal(text)
        if exact == Decimal(repr(value)):  # The same number in another spelling, such as "1.50".
            return value
        # `adjusted()` is the power of ten, so this also limits a short text such as "1e99999".
        if max(len(text), abs(exact.adjusted())) <= _MAX_DIGITS:
            return exact
    raise PayloadUnreadable(f"a number has more than {_MAX_DIGITS:,} digits when it is written out")


def _parse_metadata_number(text: str) -> float | str:
    """Parse a number in a message's metadata. Return a float, or the original text if a float would round the number.

    A `Decimal` is not used, because headers are serialized as JSON again later.
    """
    number = _parse_exact_number(text)
    return number if isinstance(number, float) else text


_PARSER = _StrictParser()
_EXACT_PARSER = _StrictParser(parse_float=_parse_exact_number)


def _iter_strings(value: Any) -> Iterable[str]:
    """Yield every string in a parsed JSON value, including the keys of objects."""
    stack = [value]
    while stack:
        item = stack.pop()
        if isinstance(item, str):
            yield item
        elif isinstance(item, dict):
            stack.extend(item)
            stack.extend(item.values())
        elif isinstance(item, list):
            stack.extend(item)


def _approximate(value: Any) -> Any:
    """Return a copy of `value` in which everything that jsonb rejects is escaped or described."""
    if isinstance(value, str):
        return make_storable(value)
    if isinstance(value, dict):
        return {make_storable(key): _approximate(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_approximate(item) for item in value]
    if isinstance(value, float) and abs(value) == float("inf"):
        return "a number out of range"
    # A decimal digit takes about 10/3 bits, and a bit is log10(2) = 0.30103 digits.
    if isinstance(value, int) and value.bit_length() > _MAX_JSONB_DIGITS * 10 // 3:
        return f"a number of about {round(value.bit_length() * 0.30103):,} digits"
    return value


def build_placeholder(size: int) -> str:
    """Return the jsonb text for a payload that is stored only as bytes."""
    return json.dumps({PLACEHOLDER_KEY: f"stored as {size:,} raw bytes"})


def read_metadata(text: str, max_depth: int) -> Mapping[str, Any]:
    """Parse the `metadata` column. Return an empty mapping if it is not an object.

    Raises:
        PayloadUnreadable: The metadata is invalid or too deeply nested, which is possible for rows inserted with SQL.
    """
    if text == "{}":
        return {}
    if exceeds_depth(text, max_depth):
        raise PayloadUnreadable(f"the metadata nests deeper than {max_depth} levels")
    try:
        metadata = json.loads(text, parse_float=_parse_metadata_number)
    except (ValueError, RecursionError) as exc:
        raise PayloadUnreadable("the metadata cannot be read") from exc
    return metadata if isinstance(metadata, dict) else {}


def get_unset(metadata: Mapping[str, Any]) -> str:
    """Return the list of a payload's unset fields from its message's metadata, or "" if there is none."""
    unset = metadata.get("unset")
    return unset if isinstance(unset, str) else ""
