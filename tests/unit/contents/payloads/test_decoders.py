"""Decoding bodies that are not JSON."""

import bz2
import gzip
import json
import lzma
import pickle
import sys
import tracemalloc
import zlib
from base64 import b64encode
from itertools import count
from typing import TYPE_CHECKING

import pytest
from django.core.exceptions import ImproperlyConfigured
from hypothesis import given
from hypothesis import strategies as st
from msgpack import ExtType, Timestamp, packb

from deadletters.checks import check_settings
from deadletters.contents.payloads.decoders import LIMITS, MAX_BYTES, check_decoders, decode_body, describe_decoders
from queues.core.exceptions import InvalidSetting, PayloadUnreadable

if TYPE_CHECKING:
    from deadletters.contents.payloads.decoders import EncodedBody

VALUE = {"order_id": 42, "note": "café"}
JSON, PACKED = json.dumps(VALUE).encode(), packb(VALUE)
MSGPACK = {"content_type": "application/msgpack"}
PRIVATE = "private-text"


def decode(body, properties=None, *, source="shop", worker_view=None, **headers):
    metadata = json.dumps({"headers": headers, "properties": properties or {}})
    text = decode_body(body, source=source, message_type="shop.Order", metadata=metadata, worker_view=worker_view)
    return json.loads(text.encode())


@pytest.mark.parametrize(
    ("body", "properties", "headers"),
    [
        (JSON, MSGPACK, {"compression": "application/x-gzip"}),  # An edit has replaced the body.
        (PACKED, {"content_type": " Application/X-MsgPack; v=2"}, {}),
        (PACKED, {}, {"Content-Type": "application/vnd.msgpack"}),
        (PACKED, {}, {"contentType": {"$bytes": "application/vnd.shop.order+msgpack"}}),
        (b64encode(PACKED), MSGPACK, {}),
        (gzip.compress(JSON), {}, {}),
        (b64encode(gzip.compress(JSON)), {}, {}),
        (gzip.compress(JSON[:5]) + gzip.compress(JSON[5:]) + bytes(3), {}, {}),
        (gzip.compress(gzip.compress(PACKED)), {"content_type": "application/gzip", "content_encoding": "gzip"}, {}),
        (gzip.compress(PACKED), {**MSGPACK, "content_encoding": "GZIP"}, {}),
        (zlib.compress(PACKED), MSGPACK, {"compression": "application/x-gzip"}),
        (zlib.compress(JSON), {}, {"Content-Encoding": "deflate"}),
        (bz2.compress(JSON), {}, {"compression": "application/x-bz2"}),
        (lzma.compress(JSON), {}, {"compression": "application/x-lzma"}),
        (b64encode(JSON), {}, {"Content-Transfer-Encoding": "base64"}),
        (JSON.decode().encode("utf-16"), {"content_type": "application/problem+json"}, {}),
        ('{"order_id": 42, "note": "café"}'.encode("latin-1"), {"content_type": 'text/json; Charset="latin1"'}, {}),
    ],
    ids=count(),  # gzip writes the time into the bytes.
)
def test_supported_encoding_is_decoded(body, properties, headers):
    assert decode(body, properties, **headers) == VALUE


def test_json_keeps_its_digits_and_may_have_nan():
    body = b"[0.10000000000000000001]"

    assert decode_body(gzip.compress(body), source="", message_type="", metadata="[") == body.decode()
    assert decode(b"[NaN]") == ["nan"]


def test_msgpack_keeps_names_and_leaves_out_bytes():
    private, omitted = PRIVATE.encode(), {"$omitted": "12 bytes"}
    value = {
        b"password": "x",
        1: private,
        "1": ExtType(5, private),
        "at": Timestamp(0),
        (1, 2): PRIVATE,
        b"\xff": PRIVATE,
    }

    view = decode(packb(value), MSGPACK)

    assert list(view.values())[:4] == ["x", omitted, omitted, "1970-01-01T00:00:00+00:00"]
    assert next(iter(view)) == "password"
    assert PRIVATE not in str(view)
    assert decode(packb([Timestamp(2**62)]), MSGPACK)[0]["seconds"] == 2**62


@pytest.mark.parametrize("prefix", [b"\xff", b"\x0e", b"\xff" * 300])
def test_bytes_in_an_old_msgpack_string_are_left_out(prefix):
    body = packb({b"pin": b"1234", b"file": prefix + PRIVATE.encode()}, use_bin_type=False)

    assert decode(body, MSGPACK) == {"pin": "1234", "file": {"$omitted": f"{len(prefix) + 12} bytes"}}


UNDECODABLE = {
    "pickle": lambda: (pickle.dumps(PRIVATE, 0), {"content_type": "application/x-python-serialize"}),
    "text": lambda: (PRIVATE.encode(), {"content_type": "text/plain"}),
    "broken JSON": lambda: (b'{"a": "private-text', {}),
    "empty": lambda: (b"", MSGPACK),
    "undeclared msgpack": lambda: (PACKED, {}),
    "trailing bytes": lambda: (PACKED + PRIVATE.encode(), MSGPACK),
    "truncated msgpack": lambda: (PACKED[:-2], MSGPACK),
    "declared lengths": lambda: (b"\xdc\x7f\xff" * 30_000, MSGPACK),
    "declared string": lambda: (b"\x91\xdb\xff\xff\xff\xff", MSGPACK),
    "deep msgpack": lambda: (b"\x91" * 5_000 + b"\x01", MSGPACK),
    "many values": lambda: (packb([[]] * (LIMITS.values + 1)), MSGPACK),
    "bomb": lambda: (bz2.compress(b'"' + b"a" * 10 * MAX_BYTES + b'"', 1), {"content_encoding": "bzip2"}),
    "bomb in members": lambda: (gzip.compress(b" " * MAX_BYTES) * 50, {}),
    "bomb of values": lambda: (gzip.compress(b"[" + b"[]," * 1_000_000 + b"0]"), {}),
    "bomb of levels": lambda: (gzip.compress(b"[" * 5_000 + b"]" * 5_000), {}),
    "many members": lambda: (gzip.compress(b"") * 1_000 + gzip.compress(JSON), {}),
    "truncated gzip": lambda: (gzip.compress(JSON)[:-4], {}),
    "wrong checksum": lambda: (gzip.compress(JSON)[:-8] + bytes(8), {}),
}


@pytest.mark.parametrize("case", UNDECODABLE)
def test_undecodable_body_is_refused_cheaply_and_without_a_quote(case):
    body, properties = UNDECODABLE[case]()
    tracemalloc.start()
    try:
        with pytest.raises(PayloadUnreadable) as raised:
            decode(body, properties)
        assert tracemalloc.get_traced_memory()[1] < 8 * MAX_BYTES
    finally:
        tracemalloc.stop()

    assert PRIVATE not in raised.value.reason


@given(st.sampled_from([b"", b"\x91", b"\x81", b"\x91\xd6\xff", b"\x1f\x8b\x08", b"x\x9c"]), st.binary(max_size=20))
def test_any_bytes_are_decoded_or_refused(prefix, rest):
    try:
        decode(prefix + rest, {**MSGPACK, "content_encoding": "gzip"})
    except PayloadUnreadable as error:
        assert error.reason  # noqa: PT017


def describe(body):
    return [body.data.decode(), body.message_type, body.source, body.content_type, body.parameters, body.headers]


def misbehave(body):
    cycle = []
    cycle.append(cycle)
    results = {b"bytes": body.data, b"none": None, b"cycle": cycle, b"endless": iter(int, 1), b"large": [0] * 10**6}
    return sys.exit(PRIVATE) if body.data == b"exit" else results[body.data]


def configure(settings, function=describe, **conditions):
    settings.DEADLETTERS = {"DECODERS": [{"decoder": f"{__name__}.{function.__name__}", **conditions}]}


@pytest.mark.parametrize(
    ("conditions", "matches"),
    [
        ({"content_type": "application/protobuf"}, True),
        ({"content_type": "Application/X-Protobuf", "type": "shop.*"}, True),
        ({"content_type": "application/vnd.shop*"}, True),
        ({"source": "inbox"}, True),
        ({"content_type": "application/vnd.other+protobuf"}, False),
        ({"content_type": "application/protobuf", "source": "other"}, False),
    ],
)
def test_decoder_is_chosen_by_content_type_source_and_type(settings, conditions, matches):
    configure(settings, **conditions)
    content_type = "application/vnd.shop+protobuf"

    view = decode(
        gzip.compress(b"a"), {"content_type": f"{content_type}; Proto=A"}, source="wh_inbox", worker_view="[]", b="c"
    )

    assert view == (["a", "shop.Order", "inbox", content_type, {"proto": "A"}, {"b": "c"}] if matches else [])
    assert decode(JSON, {"content_type": content_type}, source="wh_inbox", worker_view="[]") == VALUE


@pytest.mark.parametrize("body", [b"bytes", b"none", b"cycle", b"endless", b"large", b"exit", PRIVATE.encode()])
def test_failing_decoder_hides_the_body(settings, body):
    configure(settings, misbehave, source="shop")

    with pytest.raises(PayloadUnreadable) as raised:
        decode(body)

    assert PRIVATE not in raised.value.reason


def test_description_changes_with_the_setting(settings):
    descriptions = {describe_decoders()}
    for version in ("1", "2", "1"):
        configure(settings, source="shop", version=version)
        descriptions.add(describe_decoders())

    assert len(descriptions) == 3


@pytest.mark.parametrize(
    "decoders",
    [
        {"application/protobuf": "json.loads"},
        [{"decoder": "json.loads"}],
        [{"decoder": "json.loads", "sources": "a"}],
        [{"decoder": "json.loads", "content_type": "protobuf"}],
        [{"decoder": "json.missing", "source": "a"}],
        [{"decoder": "json.__name__", "source": "a"}],
        [{"decoder": "json.dump", "source": "a"}],
    ],
)
def test_invalid_setting_fails_the_checks(settings, decoders):
    settings.DEADLETTERS = {"DECODERS": decoders}

    with pytest.raises((InvalidSetting, ImproperlyConfigured), match="DECODERS"):
        check_settings()


def decode_frozen(body: EncodedBody):
    return frozendict(order=frozendict(id=body.data.decode()))


def test_decoder_may_have_an_annotation_that_only_a_type_checker_imports(settings):
    configure(settings, decode_frozen, source="*")

    check_decoders()


def test_decoder_may_return_a_frozendict(settings):
    configure(settings, decode_frozen, source="*")

    assert decode(b"a7") == {"order": {"id": "a7"}}
