"""Decode a body that is not JSON, for display, masking, search and subject rules. See `docs/how-to/decoders.md`.

`decode_body` removes Base64 and compression. It then uses a decoder from the DECODERS setting if one matches, or else
the built-in support for MessagePack and non-standard JSON.

A recovery never sends the decoded form. Bodies are untrusted, so nothing is unpickled, and no error quotes a body.
"""

import json
import re
from annotationlib import Format
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from hashlib import sha256
from inspect import signature
from typing import Any

import msgpack
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from django.utils.module_loading import import_string

from deadletters.client.messaging.messages import READABLE_TYPES
from deadletters.common.introspect import class_name
from deadletters.common.json_view import ViewLimits, build_view
from deadletters.conf import conf
from deadletters.contents.payloads.compression import GZIP_MAGIC, TooLargeToUnpack, decompress, is_compressed
from queues.core.exceptions import PayloadUnreadable
from queues.core.payloads import exceeds_depth, read_metadata
from queues.core.sources import SHORT_NAMES

VERSION = 1
"""Increase this when a change to this module or `json_view` changes a result, so that the search index is rebuilt."""
MAX_BYTES = 4 * 1024 * 1024
LIMITS = ViewLimits(values=50_000, characters=MAX_BYTES, depth=100, items=50_000)

_TOO_LARGE = (
    f"The decoded body exceeds a limit: {LIMITS.values:,} values, {LIMITS.characters:,} characters or "
    f"{LIMITS.depth} levels."
)
_MAX_METADATA_DEPTH = 400  # Headers are stored with type tags, which can triple their nesting depth.
_MAX_HEADER_LENGTH = 500
_ALIASES = {"messagepack": "msgpack", "protobuffer": "protobuf", "google.protobuf": "protobuf"}
_BASE64_GZIP_MAGIC = b64encode(GZIP_MAGIC)
# A parameter of a content type, such as "; charset=utf-8".
_PARAMETER = re.compile(r';\s*+([\w-]++)=("[^"]*+"|[^;]*+)')
_COMPRESSION_NAME = re.compile("gzip|zlib|deflate|bz|lzma|xz|zst")
_SINGLE_BYTE_CHARSET = re.compile(r"iso-8859-\d{1,2}|latin-?1|(windows-|cp)125\d")
_JSON_STRING = re.compile(r'"(?>[^"\\]++|\\.)*+"?', re.DOTALL)
# The first bytes with which MessagePack starts an array or a map.
_MSGPACK_ARRAYS = {*range(0x90, 0xA0), 0xDC, 0xDD}
_MSGPACK_MAPS = {*range(0x80, 0x90), 0xDE, 0xDF}


class DecoderError(PayloadUnreadable):
    """A configured decoder has raised an exception."""


class DecodedTooLarge(PayloadUnreadable):
    """A body exceeds `LIMITS`. `text` is the body without its compression, as far as it can be read as text."""

    def __init__(self, text: str) -> None:
        super().__init__(_TOO_LARGE)
        self.text = text


@dataclass(frozen=True, kw_only=True)
class EncodedBody:
    """The argument of a decoder.

    Attributes:
        data: The body, after any decompression.
        message_type: The message type or task name.
        source: A connector's name, "broker", "inbox", "outbox" or "perspectives".
        content_type: The media type in lower case, without parameters, or "".
        parameters: The parameters of the content type, with their names in lower case.
        headers: The message's headers, as the letter stores them.
    """

    data: bytes
    message_type: str
    source: str
    content_type: str
    parameters: Mapping[str, str]
    headers: Mapping[str, Any]


def decode_body(
    body: bytes, *, source: str, message_type: str, metadata: str | Mapping[str, Any], worker_view: str | None = None
) -> str:
    """Return a body as unmasked JSON text, within `LIMITS`. A body that is already JSON is returned as is.

    Args:
        body: The stored bytes.
        source: The letter's `source_table`: the name of a connector or of a built-in queue's table.
        message_type: The message type or task name.
        metadata: The `metadata` column, whose headers and properties give the content type and the compression.
        worker_view: The JSON text that the consumer has reported for a body that we cannot decode, if any.

    Raises:
        PayloadUnreadable: The body cannot be decoded. The reason is a sentence for the user.
    """
    if text := _read_json(body):
        return text
    headers, declared_type, encodings = _read_declarations(metadata)
    content_type = declared_type.partition(";")[0].strip().lower()
    parameters = {name.lower(): value.strip('" ') for name, value in _PARAMETER.findall(declared_type)}
    # The DECODERS setting uses short names for the built-in queues, such as "inbox".
    source = SHORT_NAMES.get(source, source)
    path = _find_decoder(content_type, source, message_type)
    # Use the worker's view only if the body cannot be decoded here. That is the case if its content type has no
    # built-in support (`READABLE_TYPES`), and no configured decoder can run.
    can_run_decoder = path and body
    if worker_view and content_type not in READABLE_TYPES and not can_run_decoder:
        return worker_view

    formats = _list_formats(content_type)
    data = _unwrap(body, formats, encodings)
    if data != body and (text := _read_json(data)):
        return text
    if path:
        encoded = EncodedBody(
            data=data,
            message_type=message_type,
            source=source,
            content_type=content_type,
            parameters=parameters,
            headers=headers,
        )
        value = _run_decoder(path, encoded)
    elif "msgpack" in formats or (formats == ["gzip"] and data[:1] and data[0] in _MSGPACK_ARRAYS | _MSGPACK_MAPS):
        # MessagePack is declared, or the content type says only "gzip" and the first byte looks like MessagePack.
        value = read_msgpack(data)
    elif "json" in formats or formats in ([""], ["gzip"]):
        # JSON is declared, or the content type does not name a format: it is missing, or says only "gzip".
        value = _read_loose_json(data, parameters.get("charset", "").lower())
    else:
        raise PayloadUnreadable("The body is not JSON, and no decoder is configured for its content type.")
    view = build_view(value, LIMITS)
    if not view.is_complete:
        raise DecodedTooLarge(data.decode(errors="replace"))
    return json.dumps(view.value, ensure_ascii=False)


def describe_decoders() -> str:
    """Return a short text that changes when the built-in decoders or the DECODERS setting do."""
    entries = [sorted(entry.items()) for entry in conf().decoders]
    return sha256(json.dumps([VERSION, entries]).encode()).hexdigest()[:12]


def check_decoders() -> None:
    """Raise ImproperlyConfigured unless every configured decoder can be imported and called with one argument."""
    for index, entry in enumerate(conf().decoders):
        try:
            signature(import_string(entry["decoder"]), annotation_format=Format.FORWARDREF).bind(None)
        except (ImportError, TypeError, ValueError) as error:
            message = f'DECODERS[{index}]["decoder"] must be the dotted path of a function with one argument: {error}'
            raise ImproperlyConfigured(message) from error


def _read_declarations(metadata: str | Mapping[str, Any]) -> tuple[Mapping[str, Any], str, str]:
    """Return `(headers, content type, encodings)` from a message's metadata.

    Header names are matched regardless of case, hyphens and underscores. `encodings` joins the values of all the
    encoding and compression headers, such as " base64 gzip".
    """
    if isinstance(metadata, str):
        try:
            metadata = read_metadata(metadata, _MAX_METADATA_DEPTH)
        except PayloadUnreadable:
            metadata = {}
    properties, headers = (
        part if isinstance(part := metadata.get(name), Mapping) else {} for name in ("properties", "headers")
    )
    content_type = encodings = ""
    # The first content type wins. `properties["content_type"]` comes first, because kombu reads only that one.
    for key, value in (("content_type", properties.get("content_type")), *properties.items(), *headers.items()):
        name = key.lower().replace("-", "").replace("_", "")
        # A header whose value was bytes is stored as {"$bytes": text}.
        text = value.get("$bytes") if isinstance(value, Mapping) else value
        if not isinstance(text, str) or not 0 < len(text) <= _MAX_HEADER_LENGTH:
            continue
        if name == "contenttype":
            content_type = content_type or text
        elif name in ("contentencoding", "contenttransferencoding", "compression"):
            encodings += f" {text.lower()}"
    return headers, content_type, encodings


def _list_formats(content_type: str) -> list[str]:
    """Return the formats in a media type: "application/vnd.shop.order+x-msgpack" gives ["shop.order", "msgpack"]."""
    names = (name.removeprefix("x-").removeprefix("vnd.") for name in content_type.partition("/")[2].split("+"))
    return [_ALIASES.get(name, name) for name in names]


def _find_decoder(content_type: str, source: str, message_type: str) -> str | None:
    """Return the path of the first configured decoder whose conditions all match."""
    for entry in conf().decoders:
        pattern = entry.get("content_type", "*").lower()
        # "application/protobuf" also matches "application/x-protobuf" and "application/vnd.shop.order+protobuf".
        is_same_format = set(_list_formats(pattern)) <= set(_list_formats(content_type))
        if (
            (fnmatchcase(content_type, pattern) or is_same_format)
            and fnmatchcase(source, entry.get("source", "*"))
            and fnmatchcase(message_type, entry.get("type", "*"))
        ):
            return entry["decoder"]
    return None


def _unwrap(data: bytes, formats: list[str], encodings: str) -> bytes:
    """Return a body with its Base64 encoding and its compression removed.

    SQS needs Base64 for any binary body. A declared encoding is ignored if the data does not actually have it.
    """
    declares_compression = bool(_COMPRESSION_NAME.search(" ".join([encodings, *formats])))
    if len(data) > MAX_BYTES:
        reason = f"The body has more than {MAX_BYTES:,} bytes, so it is not decoded."
        if declares_compression or "base64" in encodings or data.startswith((GZIP_MAGIC, _BASE64_GZIP_MAGIC)):
            raise TooLargeToUnpack(reason)
        raise PayloadUnreadable(reason)
    # Try Base64 if it is declared, if the content should be binary, or if the data starts like gzip in Base64.
    if "base64" in encodings or "msgpack" in formats or declares_compression or data.startswith(_BASE64_GZIP_MAGIC):
        with suppress(ValueError):
            data = b64decode(data.translate(None, b"\r\n"), validate=True)
    if declares_compression and is_compressed(data):
        data = decompress(data, MAX_BYTES)
    # Only gzip can be recognised without a declaration. This also covers a gzip file that is compressed for transport.
    return decompress(data, MAX_BYTES) if data.startswith(GZIP_MAGIC) else data


def _check_json_size(text: str) -> None:
    """Raise PayloadUnreadable if parsing the text could exceed the limits."""
    if not text.lstrip().startswith(("[", "{")):
        return
    # Estimate the size without parsing. A key and its value need up to four quotes. Allow twice as many, because
    # escaped quotes are counted too.
    if text.count('"') > 8 * LIMITS.values:
        raise DecodedTooLarge(text)
    # Outside strings, each comma or opening bracket stands for about one value.
    structure = _JSON_STRING.sub("", text)
    value_count = sum(map(structure.count, ",[{"))
    if value_count > LIMITS.values or exceeds_depth(structure, LIMITS.depth):
        raise DecodedTooLarge(text)


def _read_json(data: bytes) -> str | None:
    """Return `data` as text if it is valid JSON within the size limits, or else None."""
    with suppress(ValueError, PayloadUnreadable):
        if len(data) <= MAX_BYTES:
            text = data.decode()
            _check_json_size(text)
            # This only validates. `len` avoids converting the numbers, and `int` rejects NaN and Infinity.
            json.loads(text, parse_int=len, parse_float=len, parse_constant=int)
            return text
    return None


def _read_loose_json(data: bytes, charset: str) -> object:
    """Parse a JSON object or array that a strict parser rejects.

    It may contain NaN (which Celery allows), start with a byte order mark, or use an encoding other than UTF-8.
    """
    with suppress(ValueError, LookupError):
        encoding = charset if _SINGLE_BYTE_CHARSET.fullmatch(charset) else json.detect_encoding(data)
        text = data.decode(encoding)
        _check_json_size(text)
        if isinstance(value := json.loads(text), dict | list):
            return value
    raise PayloadUnreadable("The body is not valid JSON.")


def read_msgpack(data: bytes) -> object:
    """Decode a MessagePack map or array within `LIMITS`. Raises `PayloadUnreadable` if it is invalid or too large.

    Containers are read item by item, because `msgpack.unpackb` would allocate any length that the data declares.
    """
    unpacker = msgpack.Unpacker(
        raw=False, unicode_errors="surrogateescape", ext_hook=lambda _code, content: content, max_buffer_size=MAX_BYTES
    )
    unpacker.feed(data)
    remaining = LIMITS.values

    def read(depth: int) -> Any:
        nonlocal remaining
        marker = data[unpacker.tell()]
        if marker not in _MSGPACK_ARRAYS and marker not in _MSGPACK_MAPS:
            return _convert_timestamp(unpacker.unpack())
        length = unpacker.read_array_header() if marker in _MSGPACK_ARRAYS else unpacker.read_map_header()
        remaining -= length
        if remaining < 0 or depth == LIMITS.depth:
            raise DecodedTooLarge(data.decode(errors="replace"))
        if marker in _MSGPACK_ARRAYS:
            return [read(depth + 1) for _ in range(length)]
        pairs = ((read(depth + 1), read(depth + 1)) for _ in range(length))
        # A list or dict cannot be a dictionary key, so an opaque object takes its place.
        return {object() if isinstance(key, list | dict) else key: value for key, value in pairs}

    with suppress(msgpack.UnpackException, ValueError, IndexError):
        value = read(0)
        if unpacker.tell() == len(data) and isinstance(value, dict | list):
            return value
    raise PayloadUnreadable("The body is not a valid MessagePack map or array.")


def _convert_timestamp(value: object) -> object:
    """Return a MessagePack timestamp as a datetime, if it is in range. Any other value is unchanged."""
    if isinstance(value, msgpack.Timestamp):
        with suppress(OverflowError, ValueError):
            return value.to_datetime()
    return value


def _run_decoder(path: str, body: EncodedBody) -> object:
    """Call the configured decoder at the dotted `path`. Raises `PayloadUnreadable` if it fails."""
    try:
        # Use a savepoint, so that a failed query in the decoder does not abort the transaction that stores the letter.
        with transaction.atomic() if connection.in_atomic_block else nullcontext():
            value = import_string(path)(body)
    except (Exception, SystemExit) as error:
        raise DecoderError(f"The decoder {path} raised {class_name(error)}.") from None
    if not issubclass(type(value), dict | frozendict | list | tuple | str):
        raise PayloadUnreadable(f"The decoder {path} returned {class_name(value)}, not a dict, list or str.")
    return value
