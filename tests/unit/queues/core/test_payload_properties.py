"""Property tests: every payload either survives storage unchanged or is rejected."""

import json
import math
import re
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from queues.core.exceptions import InvalidMessage, PayloadUnreadable
from queues.core.payloads import (
    PLACEHOLDER_KEY,
    EncodedPayload,
    PayloadLimits,
    decode_payload,
    encode_bytes,
    encode_payload,
)
from tests.support.json_values import is_identical
from tests.support.storable import is_storable, iter_strings

LIMITS = PayloadLimits(offload_bytes=2_000, max_bytes=100_000, max_depth=20)


TOKENS = st.sampled_from(
    ["{", "}", "[", "]", ",", ":", '"a"', '"a"', '"b\\u0000"', '"\\ud800"', '"\\udc00\\ud800"', '"💥"', '"\\', "null",
     "true", "NaN", "-Infinity", "0", "-0", "-0.0", "1e3", "1E-7", "1e400", "-1e400", "1e99999999999999999999",
     "(9*5000)", "(7*20001)", "0.(3*1500)", "9007199254740993", "01", " ",
     "\n", "\ufeff", "\x00", "//", "'", "é"]
)  # fmt: skip
NUMBERS = st.from_regex(r"-?(0|[1-9][0-9]{0,40})(\.[0-9]{1,40})?([eE][+-]?[0-9]{1,4})?", fullmatch=True)
LEAVES = TOKENS | NUMBERS | st.text(max_size=5).map(json.dumps)


def as_object(members: list[tuple[str, str]]) -> str:
    return "{" + ",".join(f"{json.dumps(key)}: {value}" for key, value in members) + "}"


DOCUMENTS = st.recursive(
    LEAVES,
    lambda inner: (
        st.lists(inner, max_size=4).map(lambda parts: f"[{','.join(parts)}]")
        | st.lists(st.tuples(st.sampled_from(["a", "a", "b", "\x00", "\ud800"]), inner), max_size=4).map(as_object)
    ),
    max_leaves=8,
)
BYTES = st.one_of(
    st.binary(max_size=60),
    st.lists(TOKENS, max_size=8).map(lambda parts: "".join(parts).encode()),
    DOCUMENTS.map(str.encode),
    st.integers(1, 60).map(lambda depth: b"[" * depth + b"]" * depth),
    st.integers(1_900, 2_100).map(lambda size: f'"(x*{size})"'.encode()),
)


def expand_repeats(shorthand: bytes) -> bytes:
    """Expand "(9*5000)" to 5,000 nines. The shorthand keeps Hypothesis examples small."""
    return re.sub(rb"\((.)\*([0-9]{4,5})\)", lambda match: match[1] * int(match[2]), shorthand)


@given(BYTES)
@settings(max_examples=100)
@example(b'{"a":1,"a":2}')
@example(b'"\xed\xa0\x80"')
@example(b"1e(9*5000)")
@example(b"(7*50000)(7*50001)")
def test_bytes_round_trip_or_are_rejected(shorthand: bytes) -> None:
    raw = expand_repeats(shorthand)

    encoded = try_encode(lambda: encode_bytes(raw, limits=LIMITS))
    if len(raw) > LIMITS.max_bytes:
        assert isinstance(encoded, InvalidMessage)
        assert f"{LIMITS.max_bytes:,}" in encoded.reason
        return
    if isinstance(encoded, InvalidMessage):
        with pytest.raises(PayloadUnreadable) as excinfo:
            decode_payload(None, raw, limits=LIMITS)
        assert encoded.reason == f"the payload is not readable: {excinfo.value.reason}"
        return

    assert encoded.size == len(raw)
    assert (encoded.raw or encoded.json.encode()) == raw
    assert_fits_jsonb(encoded)
    assert is_identical(
        decode_payload(encoded.json, encoded.raw, limits=LIMITS), decode_payload(None, raw, limits=LIMITS)
    )


def try_encode(encode: Callable[[], EncodedPayload]) -> EncodedPayload | InvalidMessage:
    try:
        return encode()
    except InvalidMessage as exc:
        return exc


def is_plain_json(value: Any) -> bool:
    """Return True if `encode_payload` must accept the value."""
    try:
        text = json.dumps(value, allow_nan=False)
    except TypeError, ValueError:
        return False
    return is_identical(json.loads(text), value) and len(text) < 20_000


def assert_fits_jsonb(encoded: EncodedPayload) -> None:
    """Assert that the jsonb text is storable, and is either the payload or a placeholder."""
    value = json.loads(encoded.json, parse_constant=pytest.fail)
    assert all(is_storable(text) for text in iter_strings(value))
    if encoded.raw is not None and encoded.json.encode() != encoded.raw:
        assert PLACEHOLDER_KEY in value


SURROGATES = st.text("a\ud83d\udca5", max_size=4)
VALUES = st.recursive(
    st.one_of(
        st.none(),
        st.booleans(),
        st.integers(),
        st.integers(10**999, 10**1_002),
        st.just(5_000).map(lambda digits: 10**digits),
        st.floats(),
        st.just(-0.0),
        st.binary(max_size=9),
        st.text(max_size=6),
        st.sampled_from(["\x00", "a\ud800", "\udfff", math, {1}, {1: 2}]),
        st.just(2_000).map(lambda size: "x" * size),
    ),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text("ab\x00\ud800", max_size=2), inner, max_size=3),
    max_leaves=8,
)


@given(VALUES)
@settings(max_examples=100)
def test_value_round_trips_or_is_rejected(payload: Any) -> None:
    encoded = try_encode(lambda: encode_payload(payload, limits=LIMITS))
    if isinstance(encoded, InvalidMessage):
        assert not is_plain_json(payload)
        return

    assert_fits_jsonb(encoded)
    assert is_identical(decode_payload(encoded.json, encoded.raw, limits=LIMITS), payload)


@given(SURROGATES)
def test_surrogates_round_trip_unless_paired(text: str) -> None:
    encoded = try_encode(lambda: encode_payload(text, limits=LIMITS))

    if "\ud83d\udca5" in text:
        assert isinstance(encoded, InvalidMessage)
    else:
        assert decode_payload(encoded.json, encoded.raw, limits=LIMITS) == text
