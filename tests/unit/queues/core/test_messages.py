"""Validating new messages, and parsing the native and CloudEvents line formats."""

import base64
import json
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from queues.core.exceptions import InvalidMessage
from queues.core.message_formats import parse_line
from queues.core.messages import stream_uuid
from queues.core.new_messages import NewMessage, validate
from queues.core.payloads import PayloadLimits, decode_payload

LIMITS = PayloadLimits()
ID = UUID("0190b5a0-0000-7000-8000-000000000042")


def line(**members: Any) -> bytes:
    return json.dumps({"type": "shop.Place", "payload": {"order": 42}, **members}).encode()


def event(**members: Any) -> bytes:
    return json.dumps({"specversion": "1.0", "type": "shop.placed", "id": "e-1", "source": "/shop", **members}).encode()


def round_trip_payload(message: NewMessage) -> Any:
    encoded = message.encode(LIMITS)
    return decode_payload(encoded.json, encoded.raw, limits=LIMITS)


# --- validation


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"type": "x" * 500},
        {"headers": {"trace": "abc", "": ""}},
        {"stream": "order-42"},
        {"stream": ID},
        {"id": ID},
        {"delay": timedelta(days=36_525)},
        {"max_attempts": -1, "max_delays": -1},
        {"max_attempts": 1, "max_delays": 0},
    ],
)
def test_valid_message_is_accepted(fields: dict[str, Any]) -> None:
    validate(NewMessage(**{"type": "shop.Place", **fields}))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"type": ""}, "the type must be text of 1 to 500 characters"),
        ({"type": "x" * 501}, "the type must be"),
        ({"type": "a\x00b"}, "the type must be"),
        ({"type": "a\ud800"}, "the type must be"),
        ({"type": 7}, "the type must be"),
        ({"id": "not-a-uuid"}, "the id must be a UUID"),
        ({"headers": ["a"]}, "the headers must be a mapping"),
        ({"headers": {"n": 7}}, 'the header "n" must be text'),
        ({"headers": {7: "n"}}, 'the header "7" must be text'),
        ({"headers": {"n": "\x00"}}, 'the header "n" must be text'),
        ({"headers": {"n" * 100: "x" * 8_000}}, r"truncated, 100 characters"),
        ({"headers": {str(n): "" for n in range(101)}}, "there are 101 headers; the limit is 100"),
        ({"stream": ""}, "the stream must be text of 1 to 500 characters"),
        ({"stream": "x" * 501}, "the stream must be"),
        ({"stream": 7}, "the stream must be"),
        ({"delay": timedelta(seconds=-1)}, "the delay must be from 0 to 36,525 days"),
        ({"delay": timedelta.max}, "the delay must be"),
        ({"max_attempts": 0}, "max_attempts must be an integer of at least 1, or -1 for no limit"),
        ({"max_attempts": -2}, "max_attempts must be"),
        ({"max_attempts": 2**31}, "max_attempts must be"),
        ({"max_attempts": True}, "max_attempts must be"),
        ({"max_attempts": -1.0}, "max_attempts must be"),
        ({"max_attempts": "3"}, "max_attempts must be"),
        ({"max_delays": -2}, "max_delays must be an integer of at least 0"),
    ],
)
def test_invalid_message_is_rejected(fields: dict[str, Any], reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        validate(NewMessage(**{"type": "shop.Place", **fields}))


# --- streams


def test_uuid_stream_is_its_own_id() -> None:
    assert stream_uuid(ID) == stream_uuid(str(ID)) == stream_uuid(str(ID).upper()) == ID
    assert stream_uuid(None) is None


def test_stream_id_is_stable() -> None:
    assert stream_uuid("order-42") == UUID("f6d6a56c-cbf3-5e15-a9cb-7ba41e494dfc")


@pytest.mark.parametrize("name", [ID.hex, f"{{{ID}}}", f"urn:uuid:{ID}", "0-190b5a000007000800000000000-00-042"])
def test_non_canonical_uuid_is_treated_as_name(name: str) -> None:
    assert stream_uuid(name) != ID


# --- the native format


def test_native_line_with_all_options() -> None:
    message = parse_line(
        line(id=str(ID), headers={"h": "v"}, stream="s", delay_seconds=1.5, max_attempts=3, max_delays=-1),
        limits=LIMITS,
    )

    assert message == NewMessage(
        type="shop.Place",
        payload={"order": 42},
        raw=b'{"order": 42}',
        id=ID,
        headers={"h": "v"},
        stream="s",
        delay=timedelta(seconds=1.5),
        max_attempts=3,
        max_delays=-1,
    )


def test_null_option_uses_default() -> None:
    options = dict.fromkeys(("id", "headers", "stream", "delay_seconds", "max_attempts", "max_delays"))

    assert parse_line(line(**options), limits=LIMITS) == parse_line(line(), limits=LIMITS)


@pytest.mark.parametrize(
    "payload",
    [rb'{"a\u0000b":1}', b'{"a":1,"a":2}', b"1" * 5_000, b"0.12345678901234567890123", b"1e400", b'{ "b":1,  "a":2 }'],
)
def test_line_preserves_payload_bytes(payload: bytes) -> None:
    message = parse_line(b'{"payload": %s, "type": "a"}' % payload, limits=LIMITS)

    encoded = message.encode(LIMITS)
    assert (message.raw, encoded.raw or encoded.json.encode()) == (payload, payload)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (b"not json", "invalid JSON: Expecting value"),
        (b"", "invalid JSON"),
        (b"[]", "not a JSON object"),
        (b"\xff", "not UTF-8 at byte 0"),
        (b'{"type": "a", "payload": NaN}', "NaN is not JSON"),
        (b'{"type": "a", "payload": ' + b"[" * 1_500 + b"]" * 1_500 + b"}", "nests deeper than 100 levels"),
        (b'{"type": "a", "payload": 1, "payload": 2}', 'duplicate key "payload"'),
        (b'{"payload": 1}', '"type" and "payload" are required'),
        (b'{"type": "a"}', '"type" and "payload" are required'),
        (line(typ="x", Payload=1), "unknown keys: Payload, typ"),
        (line(**{"k" * 1_000: 1}), "truncated, 1,000 characters"),
        (line(**{"a\x00": 1}), r"unknown keys: a\\x00"),
        (line(type=7), "the type must be text"),
        (line(id="42"), '"id" must be a UUID'),
        (line(id=7), '"id" must be a UUID'),
        (line(headers=[]), "the headers must be a mapping"),
        (line(headers={"n": 1}), 'the header "n" must be text'),
        (line(stream=5), "the stream must be text"),
        (line(delay_seconds=-1), '"delay_seconds" must be a number from 0'),
        (line(delay_seconds="5"), '"delay_seconds" must be'),
        (line(delay_seconds=True), '"delay_seconds" must be'),
        (b'{"type": "a", "payload": 1, "delay_seconds": 1e400}', '"delay_seconds" must be'),
        (b'{"type": "a", "payload": 1, "delay_seconds": ' + b"1" * 5_000 + b"}", '"delay_seconds" must be'),
        (line(max_attempts=0), "max_attempts must be an integer of at least 1"),
        (b'{"type": "a", "payload": 1, "max_attempts": ' + b"1" * 5_000 + b"}", "max_attempts must be"),
        (line(max_delays=1.5), "max_delays must be"),
    ],
)
def test_invalid_line_is_rejected(text: bytes, reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        parse_line(text, limits=LIMITS)


# --- CloudEvents


def test_cloud_event_attributes_become_headers() -> None:
    text = event(
        data={"order": 42}, partitionkey="order-42", time="2026-01-01T00:00:00Z", tries=3, extra=True, subject=None
    )
    message = parse_line(text, limits=LIMITS)

    assert (message.type, message.payload, message.stream) == ("shop.placed", {"order": 42}, "order-42")
    assert message.headers == {
        "ce-id": "e-1",
        "ce-source": "/shop",
        "ce-time": "2026-01-01T00:00:00Z",
        "ce-tries": "3",
        "ce-extra": "true",
    }


def test_cloud_event_uuid_is_preserved() -> None:
    assert parse_line(event(id=str(ID)), limits=LIMITS).id == ID


def test_cloud_event_id_is_hashed_with_source() -> None:
    def message_id(source: str, event_id: str) -> UUID | None:
        return parse_line(event(source=source, id=event_id), limits=LIMITS).id

    ids = {message_id("a", "b"), message_id("a", "c"), message_id("b", "a"), message_id('a", "b', "c")}
    assert message_id("a", "b") == message_id("a", "b")
    assert len(ids) == 4


def test_base64_data_preserves_bytes() -> None:
    raw = b'{"a":1,"a":2}'
    message = parse_line(event(data_base64=base64.b64encode(raw).decode()), limits=LIMITS)

    assert message.encode(LIMITS).raw == raw
    assert round_trip_payload(message) == {"a": 2}


def test_cloud_event_without_data_has_null_payload() -> None:
    assert round_trip_payload(parse_line(event(), limits=LIMITS)) is None


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (event(id=""), 'a CloudEvent needs "id"'),
        (event(id=7), 'a CloudEvent needs "id"'),
        (event(source=None), 'a CloudEvent needs "source"'),
        (event(type=None), 'a CloudEvent needs "type"'),
        (event(specversion="0.3"), "version 1"),
        (event(specversion=2), "version 1"),
        (event(data=1, data_base64="MQ=="), '"data" or "data_base64", not both'),
        (event(data_base64="no!"), '"data_base64" is not base64'),
        (event(data_base64=7), '"data_base64" is not base64'),
        (event(partitionkey=7), "the stream must be text"),
        (event(time="\x00"), 'the header "ce-time" must be text'),
    ],
)
def test_invalid_cloud_event_is_rejected(text: bytes, reason: str) -> None:
    with pytest.raises(InvalidMessage, match=reason):
        parse_line(text, limits=LIMITS)


def test_non_json_base64_data_is_rejected() -> None:
    message = parse_line(event(data_base64=base64.b64encode(b"\xff\xd8").decode()), limits=LIMITS)

    with pytest.raises(InvalidMessage, match="not UTF-8 at byte 0"):
        message.encode(LIMITS)


def test_long_integer_attribute_becomes_header() -> None:
    text = event()[:-1] + b', "big": ' + b"1" * 5_000 + b"}"

    assert parse_line(text, limits=LIMITS).headers["ce-big"] == "1" * 5_000


def get_type_or_error(text: bytes) -> str:
    try:
        return parse_line(text, limits=LIMITS).type
    except InvalidMessage as exc:
        return exc.reason


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_invalid_message(text: bytes) -> None:
    assert get_type_or_error(text)


ANY_VALUE = st.one_of(
    st.none(), st.booleans(), st.integers(), st.floats(), st.text("1a\x00\ud800", max_size=5), st.lists(st.integers())
)
KEYS = ["type", "payload", "id", "headers", "stream", "delay_seconds", "max_attempts", "max_delays", "specversion",
        "source", "data", "data_base64", "partitionkey", "other"]  # fmt: skip


@given(st.dictionaries(st.sampled_from(KEYS), ANY_VALUE))
def test_arbitrary_object_raises_only_invalid_message(members: dict[str, Any]) -> None:
    assert get_type_or_error(json.dumps(members).encode())
