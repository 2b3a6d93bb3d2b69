"""Read and write the properties of an AMQP 0-9-1 message without changing their encoding.

A recovered message should have the same headers as the original, but py-amqp cannot guarantee that. It forgets the type
of each header field, writes large integers with a type that other clients do not read, and fails on values such as a
timestamp in milliseconds.

`create_frame_handler` and `create_frame_writer` therefore make py-amqp pass the properties through as bytes, in
`message.properties["encoded"]`. `decode_properties` and `encode_properties` convert those bytes.

Each header value is preceded by one letter for its type (`kind` in the code): F table, A array, S string, x bytes, D
decimal, T timestamp, V null, or one of `_NUMBERS`. These are RabbitMQ's letters, which differ from the specification:
https://www.rabbitmq.com/amqp-0-9-1-errata
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from io import BytesIO
from struct import calcsize, pack, unpack
from struct import error as StructError  # noqa: N812
from typing import Any

from amqp import method_framing

MAX_DEPTH = 25
"""How deeply tables and arrays can be nested. `common.typed_json`, which stores headers, preserves this many levels."""

UNREADABLE_HEADER = "deadletters-unreadable-properties"
"""If a message's properties cannot be decoded, its only header has this name and holds their raw bytes."""

ENCODING_ERRORS = (StructError, ValueError, TypeError, LookupError, AttributeError, ArithmeticError)

# The message properties and their types: "s" is a short string, "F" is a table, and "B" and "Q" are `struct` formats.
# Encoded properties start with 16 bits that say which are present. The bits are in this order, from the highest.
_PROPERTIES = {
    "content_type": "s",
    "content_encoding": "s",
    "headers": "F",
    "delivery_mode": "B",
    "priority": "B",
    "correlation_id": "s",
    "reply_to": "s",
    "expiration": "s",
    "message_id": "s",
    "timestamp": "Q",
    "type": "s",
    "user_id": "s",
    "app_id": "s",
    "cluster_id": "s",
}
_NUMBERS = dict(zip("tbBsuIilLfd", "?bBhHiIqqfd", strict=True))
"""Maps each numeric AMQP field type to its `struct` format, for example "t" (boolean) to "?" and "l" to "q"."""
_EPOCH = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)
_METHOD_FRAME, _HEADER_FRAME, _BODY_FRAME = 1, 2, 3
_GET_OK = pack(">HH", 60, 71)  # The class ID and method ID of `basic.get-ok`.


def decode_properties(encoded: bytes) -> tuple[dict[str, Any], dict[str, Any]]:
    """Decode the raw AMQP properties of a message, and return (headers, other properties). Never raises.

    Several AMQP types decode to the same Python type. For example, a 32-bit and a 64-bit 5 both become the int 5, which
    `encode_properties` writes with 32 bits by default. To preserve other types, this adds the property `header_types`
    with AMQP's letter for each, as in `{"count": "l"}`. Tables and arrays are nested: `{"array": {"0": "b"}}`.

    Strings that are not UTF-8 are returned as bytes. Malformed input is returned in the header `UNREADABLE_HEADER`.
    """
    stream = BytesIO(encoded)
    headers: dict[str, Any] = {}
    properties: dict[str, Any] = {}
    try:
        flags = _read_number(stream, "H")
        for position, (name, kind) in enumerate(_PROPERTIES.items()):
            if not flags & (0x8000 >> position):
                continue
            if kind == "F":
                headers, types = _read_field(stream, "F", MAX_DEPTH)
                properties |= {"header_types": types} if types else {}
            else:
                properties[name] = _as_text(_read_bytes(stream, "B")) if kind == "s" else _read_number(stream, kind)
    except ENCODING_ERRORS:
        return {UNREADABLE_HEADER: encoded}, {}
    return headers, properties


def encode_properties(headers: Mapping[str, Any], properties: Mapping[str, Any]) -> bytes:
    """Encode headers and properties for AMQP. Raises one of `ENCODING_ERRORS` for a value that AMQP cannot hold."""
    values = {**properties, "headers": headers}
    flags = 0
    encoded = b""
    for position, (name, kind) in enumerate(_PROPERTIES.items()):
        if (value := values.get(name)) is None:
            continue
        flags |= 0x8000 >> position
        if kind == "F":
            encoded += _write_field(value, properties.get("header_types"))[1:]  # A property has no type letter.
        else:
            encoded += _write_bytes(value, "B") if kind == "s" else pack(f">{kind}", value)
    return pack(">H", flags) + encoded


def create_frame_handler(connection: Any, callback: Callable[..., object]) -> Callable[[Any], Any]:
    """Return a frame handler for py-amqp that leaves the properties of incoming messages encoded."""
    encoded: dict[int, bytes] = {}

    def dispatch(channel: int, method: Any, arguments: bytes, message: Any) -> None:
        if message is not None:
            message.properties = {"encoded": encoded.pop(channel)}
        callback(channel, method, arguments, message)

    handle = method_framing.frame_handler(connection, dispatch)

    def handle_frame(frame: tuple[int, int, bytes]) -> Any:
        kind, channel, payload = frame
        if kind == _HEADER_FRAME:  # 12 fixed bytes, then the flags and the properties.
            encoded[channel] = payload[12:]
            payload = payload[:12] + b"\0\0"  # Without flags, py-amqp decodes no properties.
        elif kind == _METHOD_FRAME and payload.startswith(_GET_OK):
            # py-amqp fails on a routing key that is not UTF-8, so replace each invalid byte with "?". The payload has
            # 13 fixed bytes, the exchange and the routing key (each after a length byte), and a 4-byte count.
            exchange_length = payload[13]
            start = 15 + exchange_length
            routing_key = payload[start:-4].decode(errors="surrogateescape").encode(errors="replace")
            payload = payload[:start] + routing_key + payload[-4:]
        return handle((kind, channel, payload))

    return handle_frame


def create_frame_writer(connection: Any, transport: Any) -> Callable[..., None]:
    """Return a frame writer for py-amqp that sends messages whose properties are already encoded."""
    write_method = method_framing.frame_writer(connection, transport)

    def write_frames(kind: int, channel: int, method: Any, arguments: Any, message: Any) -> None:
        def write(kind: int, payload: bytes) -> None:
            # A frame consists of its type, channel and size, the payload, and the end marker 0xCE.
            transport.write(pack(">BHI", kind, channel, len(payload)) + payload + b"\xce")

        write_method(kind, channel, method, arguments, None)
        if message is not None:
            body = message.body
            size = connection.frame_max - 8  # A frame has 7 bytes before its payload, and 1 after it.
            # The class ID, an unused "weight" and the body size precede the properties.
            write(_HEADER_FRAME, pack(">HHQ", method[0], 0, len(body)) + message.properties["encoded"])
            for start in range(0, len(body), size):
                write(_BODY_FRAME, body[start : start + size])

    return write_frames


def _read_field(stream: BytesIO, kind: str, depth: int) -> tuple[Any, Any]:
    """Read one header value whose AMQP type letter is `kind`. `depth` is the number of nesting levels left.

    Return the value, and the type to record so that the value can be encoded in the same way again. The type is None or
    empty if `_get_default_type` would choose it anyway.
    """
    if kind in ("F", "A"):
        return _read_container(stream, kind, depth)
    value: Any = None
    if kind in ("S", "x"):
        value = _read_bytes(stream, "I")
        value = _as_text(value) if kind == "S" else value
    elif kind == "D":
        scale = _read_number(stream, "B")
        value = Decimal(_read_number(stream, "i")).scaleb(-scale)
    elif kind == "T":
        value = _read_number(stream, "Q")
        with suppress(OverflowError):  # Some clients send milliseconds. They stay a number.
            value = _EPOCH + timedelta(seconds=value)
    elif kind != "V":
        value = _read_number(stream, _NUMBERS[kind])
    recorded_type = None if kind == _get_default_type(value) else kind
    return value, recorded_type


def _read_container(stream: BytesIO, kind: str, depth: int) -> tuple[Any, dict[str, Any]]:
    """Read an AMQP table ("F") as a dict, or an array ("A") as a list.

    Return the container, and the type letters of those items whose type cannot be derived from their value.
    """
    if not depth:
        raise ValueError("The headers are nested too deeply.")
    content = _read_bytes(stream, "I")
    stream = BytesIO(content)
    types: dict[str, Any] = {}
    items: dict[Any, Any] = {}
    while stream.tell() < len(content):
        key = _as_text(_read_bytes(stream, "B")) if kind == "F" else len(items)
        items[key], item_type = _read_field(stream, stream.read(1).decode(), depth - 1)
        if item_type:
            types[str(key)] = item_type
    container = items if kind == "F" else list(items.values())
    return container, types


def _write_field(value: Any, recorded_type: Any) -> bytes:
    """Encode a header value, preceded by its type letter. `recorded_type` is its entry in `header_types`, if any."""
    kind = _get_default_type(value)
    if kind in ("F", "A"):
        types = recorded_type if isinstance(recorded_type, Mapping) else {}
        if kind == "F":
            fields = (_write_bytes(key, "B") + _write_field(item, types.get(str(key))) for key, item in value.items())
        else:
            fields = (_write_field(item, types.get(str(index))) for index, item in enumerate(value))
        return kind.encode() + _write_bytes(b"".join(fields), "I")
    if recorded_type:
        with suppress(*ENCODING_ERRORS):  # The value may have been replaced by one of another type.
            return _write_scalar(value, recorded_type)
    return _write_scalar(value, kind)


def _write_scalar(value: Any, kind: str) -> bytes:
    match kind:
        case "S" | "x":
            content = _write_bytes(value, "I")
        case "D":
            scale = max(-value.as_tuple().exponent, 0)
            content = pack(">Bi", scale, int(value.scaleb(scale)))
        case "T" if isinstance(value, datetime):
            content = pack(">Q", int(value.replace(tzinfo=value.tzinfo or UTC).timestamp()))
        case "T":
            content = pack(">Q", value)
        case "V":
            content = b""
        case _:
            content = pack(f">{_NUMBERS[kind]}", value)
    return kind.encode() + content


def _get_default_type(value: object) -> str:
    """Return the AMQP type letter to use for a Python value whose original type was not recorded."""
    if type(value) is int:
        return "I" if -(2**31) <= value < 2**31 else "l"
    kinds = {str: "S", bytes: "S", bool: "t", float: "d", Decimal: "D", datetime: "T", dict: "F", list: "A"}
    return "V" if value is None else kinds[type(value)]


def _read_number(stream: BytesIO, kind: str) -> Any:
    """Read one big-endian number. Here, `kind` is a `struct` format, not an AMQP type letter."""
    return unpack(f">{kind}", stream.read(calcsize(f">{kind}")))[0]


def _read_bytes(stream: BytesIO, length_kind: str) -> bytes:
    """Read bytes that are preceded by their length. `length_kind` is the `struct` format of the length."""
    return stream.read(_read_number(stream, length_kind))


def _write_bytes(value: str | bytes, length_kind: str) -> bytes:
    content = value.encode(errors="surrogatepass") if isinstance(value, str) else value
    return pack(f">{length_kind}", len(content)) + content


def _as_text(content: bytes) -> Any:
    with suppress(UnicodeDecodeError):
        return content.decode()
    return content
