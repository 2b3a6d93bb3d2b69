"""Test secret masking by planting secrets in every field whose content the sender of a message controls.

A test calls the `plant_*` functions to store letters and messages full of secrets. It then passes the product's output
to `find_leak`. The masking rules can recognise each planted secret, so any secret in the output is a bug.

Every secret starts with `MARK`. The `place` argument of the `build_*` functions is appended to it, so that a leaked
secret shows which field it came from.
"""

import bz2
import gzip
import json
import logging
import lzma
import pickle
import re
import zlib
from base64 import b64encode
from collections.abc import Iterator
from dataclasses import fields, replace
from io import BytesIO, StringIO
from typing import Any

import msgpack
from django.conf import settings
from django.test import override_settings

from deadletters.common.failures.failure import DEFAULT_LIMITS, Failure, Subject
from deadletters.connectors import ImportedMessage
from deadletters.connectors.importing.jsonlines import read_batches
from deadletters.connectors.importing.storage import store_messages
from deadletters.lifecycle.transitions import recover
from deadletters.models import DeadLetter
from queues import append_event, attribute, detail, handles, projects, publish, send
from queues.core.payloads import PayloadLimits
from queues.core.sources import SOURCES
from queues.perspectives import subscribe
from queues.receiving import store_batch
from queues.transports.incoming import IncomingMessage
from tests.support.connectors import MemoryConnector, build_message
from tests.support.draining import drain
from tests.support.factories import create_letter
from tests.support.protocol import RemoteWorker, acknowledgement, failure, receipt

MARK = "zq7" * 4
"""The start of every secret. The rest of a secret says where it was planted."""

# The forms of `MARK` that count as a leak: its first half as plain text, its hexadecimal encoding, and its Base64
# encoding at each of the three possible byte alignments.
_FORMS = [MARK[:6], MARK.encode().hex(), *(b64encode(MARK[start : start + 9].encode()).decode() for start in range(3))]
_LEAK = re.compile("|".join(map(re.escape, _FORMS)), re.IGNORECASE)

# The application's own log has the secrets, so its records must not reach the handlers that a test searches.
_LOGGER = logging.Logger("planted")
_LOGGER.addHandler(logging.StreamHandler(StringIO()))

DECODERS = [{"content_type": "text/x-reversed", "decoder": f"{__name__}.decode_reversed"}]
"""A value for the DECODERS setting, with a custom decoder for JSON whose bytes are reversed."""


def decode_reversed(body: Any) -> Any:
    return json.loads(body.data[::-1])


def find_leak(text: str) -> str | None:
    """Return the first planted secret in `text` with some surrounding text, or None if `text` contains no secret."""
    match = _LEAK.search(text)
    if match is None:
        return None
    return text[max(match.start() - 100, 0) : match.end() + 50]


def build_url(place: str) -> str:
    """Return a URL whose password is a planted secret. Masking recognises it by its format, in any field."""
    return f"amqp://shop:{MARK}{place.replace('_', '')}@broker/"


def build_document(place: str) -> dict[str, Any]:
    """Return a JSON object with secrets in values, in a key, in name-value pairs and in embedded JSON text.

    The values of `pin` and `auth` look ordinary, so masking can recognise them only by their keys.
    """
    value = f"{MARK}{place}"
    return {
        "pin": f"{value}pin",
        "auth": {"user": [f"{value}auth"]},
        "link": build_url(f"{place}link"),
        build_url(f"{place}key"): "a secret in a key",
        "pairs": [["Authorization", f"{value}pair"], {"value": f"{value}named", "name": "password"}],
        "embedded": json.dumps({"pin": f"{value}embedded"}),
        "order": 42,
    }


def build_trace() -> str:
    """Return an overlong traceback that contains a private key.

    The middle of a long traceback is dropped when it is stored. The key is positioned so that this removes its BEGIN
    line, but keeps its second half.
    """
    key = "-----BEGIN " + "PRIVATE KEY-----\n" + f"{MARK}tracecut\n" * 50 + "-----END " + "PRIVATE KEY-----\n"
    frame = '  File "shop.py", line 1, in pay\n'
    frames = frame * ((DEFAULT_LIMITS.trace // 2 - len(key) // 2) // len(frame))
    return f"{build_url('trace')}\n{frames * 2}{key}{frames}"


def build_error(place: str) -> Exception:
    """Return an exception with secrets in its message, subjects, cause, note and detail."""
    # The second secret crosses the length at which a stored message is truncated.
    message = f"{build_url(place)}\n".ljust(DEFAULT_LIMITS.message - 35) + build_url(f"{place}cut")
    error = attribute(
        ValueError(message),
        Subject("api_key", f"{MARK}subject"),
        Subject("order", build_url("subjectid")),
        Subject(build_url("subjecttype"), "42"),
    )
    error.__cause__ = ConnectionError(build_url("cause"))
    error.add_note(build_url("note"))
    return detail(error, build_document("detail"))


def iter_bodies() -> Iterator[tuple[bytes, str, dict[str, Any]]]:
    """Yield message bodies that contain secrets: very large, deeply nested, malformed, and in many encodings.

    Each item is a tuple of the body, its content type, and a dict of extra fields for `build_message`.
    """
    limits = PayloadLimits()
    document = build_document("body")
    text = json.dumps(document).encode()
    packed = msgpack.packb(document)
    for size in (300_000, limits.offload_bytes, 5_000_000):
        yield json.dumps({**document, "padding": "x " * (size // 2)}).encode(), "application/json", {}
    yield json.dumps({"a": [0] * 200_000, **document}).encode(), "application/json", {}
    for depth in (60, limits.max_depth - 3, 5_000):
        yield b"[" * depth + text + b"]" * depth, "application/json", {}
    yield json.dumps({**document, "unstorable": "\x00\ud800"}).encode(), "application/json", {}
    yield text[:-1] + b', "pin": 1}', "application/json", {}
    yield text[:-5], "application/json", {}
    yield text.decode().encode("utf-16"), "application/json", {}
    yield f"<pin>{MARK}xml</pin>".encode(), "application/xml", {}
    yield gzip.compress(text), "application/gzip", {}
    yield zlib.compress(text), "application/json", {"headers": {"compression": "application/x-gzip"}}
    yield b64encode(gzip.compress(text)), "", {}
    yield bz2.compress(text), "application/x-bzip2", {}
    yield lzma.compress(text), "application/x-xz", {}
    yield text[::-1], "text/x-reversed", {}
    yield b64encode(packed), "application/msgpack", {}
    yield json.dumps({"__type__": "base64", "__value__": b64encode(text).decode()}).encode(), "application/json", {}
    yield packed, "application/x-msgpack", {}
    yield packed[:-5], "application/x-msgpack", {}
    yield gzip.compress(packed), "application/msgpack", {}
    yield pickle.dumps(document), "application/x-python-serialize", {}
    yield pickle.dumps(document, protocol=0), "application/x-python-serialize", {"decoded": [[], document, {}]}


def plant_in_queues() -> None:
    """Plant secrets in the inbox, outbox and perspectives. Each gets a dead letter and a message awaiting a retry."""

    def fail(message: Any) -> None:
        quoted, api_key = message.payload["pin"], f"{MARK}local"
        url, document = build_url("local"), build_document("local")
        _LOGGER.warning("%s and api_key=%s were rejected by %s for order %s", quoted, api_key, url, document["order"])
        raise build_error("handler")

    payload = build_document("payload")
    headers = {"pin": f"{MARK}header", build_url("name"): build_url("header")}
    for attempts in (1, 5):  # With one attempt, a message becomes a letter. With five, it waits for a retry.
        message_type = build_url(f"type{attempts}")
        stream = build_url(f"stream{attempts}")
        handles(message_type, max_attempts=attempts, after_death="hold")(fail)
        projects(f"totals{attempts}", message_type, independent_streams=True, max_attempts=attempts)(fail)
        subscribe()
        send(message_type, payload, headers=headers, stream=stream)
        append_event(stream, message_type, payload, headers=headers)
        publish(message_type, payload, destination=build_url("route"), headers=headers, max_attempts=attempts)
    send(build_url("nohandler"), {**payload, "padding": "x" * PayloadLimits().offload_bytes})
    # A broker's message that cannot be received becomes a letter at once.
    headers = {**build_document("received"), "ce-partitionkey": build_url("partition")}
    store_batch([IncomingMessage(body=MARK.encode(), headers=headers, content_type=build_url("content"))], "orders")
    # The outbox messages have no route. Make them fail at once instead of waiting for one.
    with override_settings(QUEUES=settings.QUEUES | {"TRANSPORT_MAX_WAIT_SECONDS": 1e-6, "DIAGNOSTICS": "full"}):
        for source in SOURCES:
            drain(source)


def plant_in_imports(connector: MemoryConnector) -> None:
    """Plant secrets in letters that are imported through `connector`.

    The imports include a message with a secret in every field, a message for each body from `iter_bodies`, and a line
    of an import file.
    """
    texts = {field.name: build_url(field.name) for field in fields(ImportedMessage) if field.type in (str, str | None)}
    error = Failure(message=build_url("message"), trace=build_trace(), detail=build_document("detail"))
    message = build_message(
        **texts,
        body=json.dumps(build_document("body")).encode(),
        headers={**build_document("headers"), "bytes": f"\xff{MARK}bytes".encode("latin-1"), "argsrepr": MARK},
        properties=build_document("properties"),
        warnings=[build_url("warning")],
        failure=error,
    )
    body_messages = [
        build_message(body=body, properties={"content_type": content_type}, **extra_fields)
        for body, content_type, extra_fields in iter_bodies()
    ]
    store_messages(connector, [message, replace(message, identity="unrecoverable", destination=None), *body_messages])
    line = json.dumps({**build_record("file"), "stream": build_url("filestream")}).encode()
    for batch in read_batches(BytesIO(line), file_name=build_url("filename"), connector=connector):
        store_messages(connector, batch.messages)


def build_record(place: str) -> dict[str, Any]:
    """Return a failure record full of secrets, valid both as a line of an import file and in a worker's report."""
    return {
        **{name: build_url(place + name) for name in ("type", "id", "destination", "error", "build", "token")},
        **{name: build_document(place + name) for name in ("headers", "properties", "detail", "decoded")},
        "body": f"{MARK}{place}body",
        "subjects": [{"type": "order", "id": build_url(f"{place}subject")}],
    }


def plant_in_remote_source() -> None:
    """Plant secrets in a remote worker's heartbeat, in its failure reports, and in its receipt for a recovery."""
    worker = RemoteWorker()
    worker.beat(
        name=build_url("worker"),
        build=build_url("workerbuild"),
        destinations=[build_url("consumed")],
        brokers=[build_url("broker")],
        warnings=[build_url("workerwarning")],
    )
    record = failure(**build_record("remote"), worker=build_url("reporter"), warnings=[build_url("remotewarning")])
    line = {name: build_url(f"log{name}") for name in ("level", "logger", "message")}
    frame = {name: build_url(f"frame{name}") for name in ("file", "function")} | {"line": 1}
    frame |= {"variables": build_document("variables"), "types": {"link": build_url("variabletype")}}
    record["diagnostics"] = {"log": [{**line, "time": "2026-01-01T00:00:00Z"}], "frames": [frame]}
    assert worker.send(record) == ["stored"]
    recover(worker.fail(body=json.dumps(build_document("recovered"))).pk, "ann")
    [recovery] = worker.claim()
    logged = f"{build_url('logged')} rejected {MARK}recoveredpin"
    worker.send(acknowledgement(recovery), receipt(recovery["token"], logged_warning=logged))


def plant_with_sql() -> None:
    """Plant secrets in two letters that are written directly to the database, bypassing the product's code.

    The second letter has a binary payload with a text preview, in the format that earlier versions stored.
    """
    document = json.dumps(build_document("sql"))
    create_letter(
        payload=document,
        metadata=document,
        source_table=build_url("source"),
        perspective_name=build_url("perspective"),
        generation=build_url("generation"),
        error="x" * 270 + build_url("line"),  # `create_letter` cuts the error line at 300 characters, inside the URL.
        last_reported=build_url("reported"),
        occurrence_count=2,
    )
    old = create_letter(payload=json.dumps({"$deadletters": "stored as 20 raw bytes", "preview": f"\x01{MARK}old"}))
    DeadLetter.objects.filter(pk=old.pk).update(envelope_raw=f"\x01{MARK}old".encode())
