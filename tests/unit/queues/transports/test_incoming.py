"""Parsing messages that arrive from a broker."""

import json
import uuid

import pytest
from hypothesis import given
from hypothesis import strategies as st

from queues.core.exceptions import InvalidMessage
from queues.core.payloads import PayloadLimits
from queues.transports.incoming import (
    IncomingMessage,
)

LIMITS = PayloadLimits()
ID = uuid.UUID("0f0ee6ee-7d5c-4c8a-9d2a-6a1b8e3a52d4")


def build_incoming(body=b"1", *, headers=None, **fields):
    return IncomingMessage(body=body, headers={"ce-type": "a.B"} if headers is None else headers, **fields)


@pytest.mark.parametrize("prefix", ["ce-", "cloudEvents:", "cloudEvents_", "ce_"])
def test_cloud_event_header_prefixes(prefix):
    headers = {f"{prefix}{name}": value for name, value in {"type": "a.B", "id": str(ID), "partitionkey": "s"}.items()}
    message = build_incoming(headers=headers).parse(LIMITS)

    assert (message.type, message.id, message.stream) == ("a.B", ID, "s")


def test_payload_keeps_original_bytes():
    message = build_incoming(b'{"n": 1.0e2}').parse(LIMITS)

    assert message.encode(LIMITS).raw == b'{"n": 1.0e2}'


def test_type_falls_back_to_header_and_property():
    assert build_incoming(headers={"type": "a.B"}).get_type() == "a.B"
    assert build_incoming(headers={}, message_type="a.B").get_type() == "a.B"
    assert build_incoming(headers={"ce-type": 7}).get_type() is None
    with pytest.raises(InvalidMessage, match="no type"):
        build_incoming(headers={}).parse(LIMITS)


def test_id_precedence():
    other = uuid.uuid4()
    assert build_incoming(message_id=str(other), headers={"ce-id": str(ID)}).get_id() == ID
    assert build_incoming(headers={"ce-id": str(ID)}, delivery_id=str(other)).get_id() == ID
    assert build_incoming(delivery_id=str(ID)).get_id() == ID
    assert build_incoming().get_id() is None


def test_structured_and_binary_events_get_same_id():
    event = {"specversion": "1.0", "type": "a.B", "id": "order 7", "source": "shop", "data": 1}
    structured = build_incoming(json.dumps(event).encode(), content_type="application/cloudevents+json")
    binary = build_incoming(headers={"ce-type": "a.B", "ce-id": "order 7", "ce-source": "shop"})

    assert structured.parse(LIMITS).id == binary.parse(LIMITS).id


@pytest.mark.parametrize("value", [7, ["a"], {"a": 1}, b"\xff", "x" * 100_000, "\ud800"])
def test_malformed_id_is_hashed_deterministically(value):
    assert isinstance(build_incoming(message_id=value).get_id(), uuid.UUID)
    assert build_incoming(message_id=value).get_id() == build_incoming(message_id=value).get_id()


def test_headers_are_converted_to_strings():
    assert build_incoming(headers={"a": "b", "n": 3, "t": {"k": [1]}, "none": None}).get_text_headers() == {
        "a": "b",
        "n": "3",
        "t": '{"k": [1]}',
    }


def test_truncated_headers_are_bounded():
    headers = build_incoming(headers={f"h{n}": "x" * 10_000 for n in range(500)}).get_truncated_headers()

    assert len(headers) == 100
    assert all(len(value) < 9_000 for value in headers.values())


_ANY = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary(max_size=20),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)
_NAMES = st.sampled_from(["ce-type", "ce-id", "ce-source", "ce-partitionkey", "type"]) | st.text(max_size=8)
_TYPES = st.sampled_from(["", "application/json", "application/cloudevents+json"])


@given(
    body=st.binary(max_size=60) | _ANY.map(lambda value: json.dumps(str(value)).encode()),
    headers=st.dictionaries(_NAMES, _ANY, max_size=6),
    content_type=_TYPES,
    message_id=_ANY,
    message_type=_ANY,
)
def test_arbitrary_input_raises_only_invalid_message(body, headers, content_type, message_id, message_type):
    incoming = build_incoming(
        body, headers=headers, content_type=content_type, message_id=message_id, message_type=message_type
    )
    reason = "none"
    try:
        incoming.parse(LIMITS).encode(LIMITS)
    except InvalidMessage as exc:
        reason = exc.reason
    assert reason
    json.dumps(incoming.get_truncated_headers()).encode()
