"""Decoding and encoding AMQP properties."""

import json

from amqp import Message
from hypothesis import given
from hypothesis import strategies as st

from deadletters.common import typed_json
from deadletters.contrib.rabbitmq.wire import MAX_DEPTH, UNREADABLE_HEADER, decode_properties, encode_properties
from tests.contrib.rabbitmq.support import FIELDS, encode_table


def store(value):
    return typed_json.decode(json.loads(json.dumps(typed_json.encode(value))))


def test_every_field_type_is_encoded_again_exactly_after_storage():
    encoded = b"\x20\x00" + encode_table(FIELDS)

    assert encode_properties(*map(store, decode_properties(encoded))) == encoded


def test_properties_are_read_as_py_amqp_reads_them():
    properties = {name: 1 if kind in "oL" else name for name, kind in Message.PROPERTIES if kind != "F"}
    message = Message()

    message.inbound_header(b"\x00\x3c" + bytes(10) + encode_properties({"a": [1]}, properties))

    assert message.properties == {**properties, "application_headers": {"a": [1]}}
    assert decode_properties(encode_properties({}, properties)) == ({}, properties)


def test_replaced_value_does_not_keep_a_type_that_cannot_hold_it():
    encoded = encode_properties({"a": None, "b": "text"}, {"header_types": {"a": "l", "b": {"0": "b"}}})

    assert decode_properties(encoded) == ({"a": None, "b": "text"}, {})


def test_headers_that_are_too_deep_to_store_are_kept_as_bytes():
    headers = {}
    for _ in range(MAX_DEPTH):
        headers = {"a": headers}
    encoded = encode_properties(headers, {})

    assert decode_properties(encoded) == ({UNREADABLE_HEADER: encoded}, {})


@given(st.binary(max_size=30), st.sampled_from("tbBsuIilLfdDSxTFAV?"))
def test_decoding_never_raises(content, kind):
    decode_properties(content)
    decode_properties(b"\x20\x00" + encode_table({"a": kind.encode() + content}))
