"""Encoding payloads for storage and decoding them again."""

import json
import math
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from queues.core.exceptions import InvalidMessage, PayloadUnreadable
from queues.core.payloads import (
    PLACEHOLDER_KEY,
    EncodedPayload,
    PayloadLimits,
    decode_payload,
    encode_bytes,
    encode_payload,
    measure_depth,
    parse_members,
)
from tests.support.json_values import is_identical

LIMITS = PayloadLimits()
NUMBER_MARKER = "\ue000"
"""Marks the strings that `as_jsonb` turns back into number literals."""


def as_jsonb(text: str) -> str:
    """Simulate a round trip through PostgreSQL's jsonb. Fails on input that jsonb rejects."""

    def pairs(members: list[tuple[str, Any]]) -> dict[str, Any]:
        return dict(sorted(dict(members).items(), key=lambda pair: (len(pair[0].encode()), pair[0].encode())))

    def number(digits: str) -> Any:
        value = Decimal(digits)
        assert value.adjusted() < 131_072
        return f"{NUMBER_MARKER}{abs(value) if value == 0 else value:f}{NUMBER_MARKER}"

    value = json.loads(text, parse_int=number, parse_float=number, object_pairs_hook=pairs)
    output = json.dumps(value, ensure_ascii=False).replace(f'"{NUMBER_MARKER}', "").replace(f'{NUMBER_MARKER}"', "")
    assert "\\u0000" not in output.replace("\\\\", "")
    assert output == output.encode("utf-8", "replace").decode()
    return output


def store_and_decode(encoded: EncodedPayload) -> Any:
    """Return the payload that a handler would receive."""
    return decode_payload(as_jsonb(encoded.json), encoded.raw, limits=LIMITS)


def has_no_pair_of_surrogates(text: str) -> bool:
    return "".join(text).encode("utf-16", "surrogatepass").decode("utf-16", "surrogatepass") == text


TEXT = st.text('ab\x00\x1f"\\/u\ud800\udfffé💥\n', max_size=8).filter(has_no_pair_of_surrogates)
JSON = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(allow_nan=False, allow_infinity=False), TEXT),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(TEXT, inner, max_size=4),
    max_leaves=8,
)


# --- round trips


@given(JSON)
def test_json_value_survives_storage(payload: Any) -> None:
    assert is_identical(store_and_decode(encode_payload(payload, limits=LIMITS)), payload)


@given(JSON, st.sampled_from([None, 2]), st.booleans())
def test_json_bytes_survive_storage(payload: Any, indent: int | None, ascii_only: bool) -> None:
    raw = json.dumps(payload, indent=indent, ensure_ascii=ascii_only).encode("utf-8", "backslashreplace")
    encoded = encode_bytes(raw, limits=LIMITS)

    assert is_identical(store_and_decode(encoded), payload)
    assert encoded.size == len(raw)
    assert encoded.raw in (None, raw)


@given(st.from_regex(r"-?(0|[1-9][0-9]{0,30})(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,3})?", fullmatch=True))
@example("0.10000000000000001")
@example("1e400")
@example("1e-400")
@example("-0.0")
@example("-0e-5")
@example("10e-1")
@example("1000000000000000000000000000001e-0")
def test_number_literal_survives_storage(digits: str) -> None:
    expected = json.loads(digits)
    if Decimal(repr(expected)) != Decimal(digits):  # A float would round it.
        expected = Decimal(digits)

    assert is_identical(store_and_decode(encode_bytes(digits.encode(), limits=LIMITS)), expected)


def test_ordinary_payload_needs_no_raw_bytes() -> None:
    payload = {"order": 9007199254740993, "price": 19.99, "tiny": 1e-7, "name": "Zoë 💥", "lines": [None, True, {}]}
    encoded = encode_payload(payload, limits=LIMITS)

    assert encoded.raw is None
    assert json.loads(encoded.json) == payload


@pytest.mark.parametrize(
    "payload",
    [
        {"id": 1970670598291982291, "neg": -9223372036854775808, "in": {"list": [9007199254740995]}},
        {"note": "a\\u0000b"},
        10**999,
    ],
)
def test_large_integers_and_escaped_backslashes_need_no_raw_bytes(payload: Any) -> None:
    encoded = encode_payload(payload, limits=LIMITS)

    assert encoded.raw is None
    assert is_identical(store_and_decode(encoded), payload)


def test_tuple_becomes_list() -> None:
    assert store_and_decode(encode_payload((1, (2,)), limits=LIMITS)) == [1, [2]]


# --- values that jsonb cannot store


@pytest.mark.parametrize(
    ("raw", "value"),
    [
        (rb'{"note":"a\u0000b"}', {"note": "a\x00b"}),
        (rb'{"a\u0000b":1}', {"a\x00b": 1}),
        (rb'{"half":"\ud83d"}', {"half": "\ud83d"}),
        (rb'["\udca5\ud83d"]', ["\udca5\ud83d"]),
        (b'{"a":1,"a":2}', {"a": 2}),
        (b'{"in":[{"a":1,"b":0,"a":1}]}', {"in": [{"a": 1, "b": 0}]}),
        (b"[1e-0000002000]", [Decimal("1e-2000")]),
        (b"0." + b"1" * 2_000, Decimal("0." + "1" * 2_000)),
    ],
    ids=lambda value: repr(value)[:24],
)
def test_value_unsupported_by_jsonb_gets_placeholder(raw: bytes, value: Any) -> None:
    encoded = encode_bytes(raw, limits=LIMITS)

    assert encoded.raw == raw
    assert PLACEHOLDER_KEY in json.loads(as_jsonb(encoded.json))
    assert is_identical(store_and_decode(encoded), value)


def test_long_integer_keeps_every_digit() -> None:
    encoded = encode_bytes(b"[" + b"7" * 5_000 + b"]", limits=LIMITS)

    assert PLACEHOLDER_KEY in json.loads(encoded.json)
    assert store_and_decode(encoded) == [(10**5_000 - 1) // 9 * 7]


def test_integer_over_digit_limit_is_rejected() -> None:
    assert encode_bytes(b"9" * 20_000, limits=LIMITS).size == 20_000
    with pytest.raises(InvalidMessage, match="a number has 20,001 digits; the limit is 20,000"):
        encode_bytes(b"-" + b"9" * 20_000, limits=LIMITS)


def test_placeholder_escapes_unsupported_values() -> None:
    encoded = encode_bytes(rb'{"a\u0000b":["c\ud800",1e9999,3,1.5]}', limits=LIMITS)

    assert json.loads(encoded.json)["value"] == {"a\\x00b": ["c\\ud800", "a number out of range", 3, 1.5]}


def test_placeholder_describes_long_integer() -> None:
    encoded = encode_bytes(b"1" * 5_000, limits=LIMITS)

    assert json.loads(encoded.json)["value"] == "a number of about 4,999 digits"


@pytest.mark.parametrize("raw", [b"1e3", b"1.5E+22", b"-0.0", b"[1e300]", b"0e0"])
def test_number_changed_by_jsonb_keeps_raw_bytes(raw: bytes) -> None:
    encoded = encode_bytes(raw, limits=LIMITS)

    assert (encoded.json, encoded.raw) == (raw.decode(), raw)
    assert is_identical(store_and_decode(encoded), json.loads(raw))


# --- size


def test_large_payload_is_offloaded() -> None:
    payload = {"blob": "é" * 600_000}
    encoded = encode_payload(payload, limits=LIMITS)

    placeholder = json.loads(as_jsonb(encoded.json))
    assert encoded.raw is not None
    assert (encoded.size, len(encoded.raw)) == (1_200_011, 1_200_011)
    assert placeholder[PLACEHOLDER_KEY] == "stored as 1,200,011 raw bytes"
    assert len(encoded.json) < 20_000
    assert store_and_decode(encoded) == payload


def test_offload_limit_is_inclusive() -> None:
    limits = PayloadLimits(offload_bytes=10)

    assert encode_bytes(b'"12345678"', limits=limits).raw is None
    assert encode_bytes(b'"123456789"', limits=limits).raw == b'"123456789"'


def test_size_limit_is_inclusive() -> None:
    limits = PayloadLimits(max_bytes=1_000)

    assert encode_bytes(b"1" * 1_000, limits=limits).size == 1_000
    with pytest.raises(InvalidMessage, match=r"has 1,001 bytes; the limit is 1,000"):
        encode_bytes(b"1" * 1_001, limits=limits)


def test_exponentially_expanding_value_is_rejected() -> None:
    value: Any = [0]
    for _ in range(60):
        value = [value, value]

    with pytest.raises(InvalidMessage, match="more than 100,000 bytes"):
        encode_payload(value, limits=PayloadLimits(max_bytes=100_000))


# --- invalid JSON


@pytest.mark.parametrize(
    ("payload", "reason"),
    [
        ({"score": math.nan}, "not JSON"),
        ([math.inf], "not JSON"),
        ({1: "a"}, "keys must be strings"),
        ({"in": [{b"k": 1}]}, "keys must be strings"),
        ({"at": object()}, "object is not JSON serializable"),
        ({"bytes": b"x"}, "bytes is not JSON serializable"),
        ({"set": {1}}, "set is not JSON serializable"),
    ],
)
def test_non_json_value_is_rejected(payload: Any, reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        encode_payload(payload, limits=LIMITS)


def test_integer_over_interpreter_limit_is_rejected() -> None:
    with pytest.raises(InvalidMessage, match="not JSON: Exceeds the limit"):
        encode_payload(10**5_000, limits=LIMITS)


def test_circular_reference_is_rejected() -> None:
    cyclic: list[Any] = []
    cyclic.append(cyclic)

    with pytest.raises(InvalidMessage, match="nests deeper than 100 levels"):
        encode_payload(cyclic, limits=LIMITS)


UNREADABLE = [
    (b'{"score": NaN}', "NaN is not JSON"),
    (b"[Infinity]", "Infinity is not JSON"),
    (b"[-Infinity]", "-Infinity is not JSON"),
    (b'{"a": "\xff"}', "not UTF-8 at byte 7"),
    (b'"\xed\xa0\x80"', "not UTF-8 at byte 1"),
    (b"\xef\xbb\xbf{}", "begins with a byte order mark"),
    (b"", "Expecting value"),
    (b"{'a': 1}", "Expecting property name"),
    (b"{} {}", "Extra data"),
    (b'"raw \x00 nul"', "Invalid control character"),
    (b"[1,]", "Expecting value|Illegal trailing comma"),
    (b"[01]", "Expecting"),
]


@pytest.mark.parametrize(("raw", "reason"), UNREADABLE)
def test_invalid_bytes_are_rejected(raw: bytes, reason: str) -> None:
    with pytest.raises(PayloadUnreadable, match=reason):
        decode_payload(None, raw, limits=LIMITS)
    with pytest.raises(InvalidMessage, match=reason):
        encode_bytes(raw, limits=LIMITS)


@pytest.mark.parametrize("text", [None, "", '{"score": NaN}'])
def test_invalid_stored_text_is_unreadable(text: str | None) -> None:
    with pytest.raises(PayloadUnreadable):
        decode_payload(text, None, limits=LIMITS)


def test_raw_bytes_take_precedence() -> None:
    assert decode_payload('{"shown": 1}', b'{"exact": 2}', limits=LIMITS) == {"exact": 2}


# --- depth


SHAPES = [("[", "]"), ('{"a":', "}"), ('[{"a":', "}]")]


@pytest.mark.parametrize("depth", [1_500, 10_000])
@pytest.mark.parametrize(("opening", "closing"), SHAPES)
def test_deeply_nested_bytes_are_rejected(depth: int, opening: str, closing: str) -> None:
    text = opening * depth + "1" + closing * depth

    with pytest.raises(PayloadUnreadable, match="nests deeper than 100 levels"):
        decode_payload(text, None, limits=LIMITS)
    with pytest.raises(InvalidMessage, match="nests deeper than 100 levels"):
        encode_bytes(text.encode(), limits=LIMITS)


@pytest.mark.parametrize("depth", [1_500, 10_000])
def test_unclosed_brackets_are_rejected(depth: int) -> None:
    with pytest.raises(PayloadUnreadable):
        decode_payload("[" * depth, None, limits=LIMITS)


@pytest.mark.parametrize("depth", [1_500, 10_000])
def test_deeply_nested_value_is_rejected(depth: int) -> None:
    value: Any = 1
    for number in range(depth):
        value = [value] if number % 2 else {"a": value}

    with pytest.raises(InvalidMessage, match="nests deeper than 100 levels"):
        encode_payload(value, limits=LIMITS)


def test_recursion_error_becomes_payload_unreadable() -> None:
    limits = PayloadLimits(max_depth=10**6)

    with pytest.raises(PayloadUnreadable):
        decode_payload("[" * 200_000 + "]" * 200_000, None, limits=limits)


@pytest.mark.parametrize(("depth", "fits"), [(100, True), (101, False)])
def test_depth_limit_is_inclusive(depth: int, fits: bool) -> None:
    value: Any = []
    for _ in range(depth - 1):
        value = [value, {}]

    if fits:
        assert is_identical(store_and_decode(encode_payload(value, limits=LIMITS)), value)
        return
    with pytest.raises(InvalidMessage):
        encode_payload(value, limits=LIMITS)
    with pytest.raises(PayloadUnreadable):
        decode_payload(json.dumps(value), None, limits=LIMITS)


@given(JSON)
def test_measure_depth_matches_parsed_value(payload: Any) -> None:
    def depth(value: Any) -> int:
        if not isinstance(value, list | dict):
            return 0
        return 1 + max(map(depth, value.values() if isinstance(value, dict) else value), default=0)

    assert measure_depth(json.dumps(payload)) == depth(payload)


@pytest.mark.parametrize(
    ("text", "depth"),
    [('"[[["', 0), ('["[[\\"[[["]', 1), ('["\\\\",[]]', 2), ('["never closed [[[', 1), ('["ends in \\', 1)],
)
def test_measure_depth_ignores_brackets_in_strings(text: str, depth: int) -> None:
    assert measure_depth(text) == depth


@pytest.mark.parametrize("part", ['\\"', '"', "\\", "[", '[""]', "x"])
def test_measure_depth_handles_pathological_input(part: str) -> None:
    """A quadratic pattern takes minutes here."""
    assert measure_depth('["' + part * 200_000) >= 1


# --- members


@given(st.dictionaries(TEXT, JSON, max_size=5), st.sampled_from([None, 1]))
def test_parse_members_preserves_bytes(document: dict[str, Any], indent: int | None) -> None:
    line = json.dumps(document, indent=indent).encode()
    members = parse_members(b" \t" + line + b"\r\n ", limits=LIMITS)

    assert is_identical({key: value for key, (value, _) in members.items()}, document)
    assert all(is_identical(json.loads(raw), document[key]) and raw in line for key, (_, raw) in members.items())


@pytest.mark.parametrize(
    ("line", "reason"),
    [(b"[]", "not a JSON object"), (b"7", "not a JSON object"), (b'{"a":1,"\\u0061":2}', 'duplicate key "a"')],
)
def test_parse_members_rejects_non_objects_and_duplicate_keys(line: bytes, reason: str) -> None:
    with pytest.raises(PayloadUnreadable, match=reason):
        parse_members(line, limits=LIMITS)
