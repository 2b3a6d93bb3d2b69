"""Recognise and unpack Celery tasks among the messages in a broker's dead-letter queue.

Celery's message protocol 2 has the task's name and ID in the headers, and protocol 1 has them in the body. The messages
are untrusted, so only JSON bodies are parsed.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from contextlib import suppress
from importlib import import_module
from typing import Any

from deadletters.client.messaging.messages import is_task
from deadletters.contents.payloads import compression

MAX_DECOMPRESSED_BYTES = 64 * 1024 * 1024
OPAQUE_TYPES = ("application/x-python-serialize", "application/x-msgpack", "application/x-yaml")
"""The content types of Celery's other serializers, whose bodies this module does not parse."""


def identify_task(headers: Mapping[str, Any], body: bytes, content_type: object) -> tuple[str, str] | None:
    """Return the name and ID of a Celery task in message protocol 1 or 2, or None for any other message."""
    if is_task(headers):
        return headers["task"], headers["id"]
    if content_type != "application/json":
        return None
    body = decompress(headers, body)
    if b'"kwargs"' in body:  # Avoids parsing a body that cannot be a task.
        with suppress(ValueError, RecursionError):
            match json.loads(body):
                case {"task": str(name), "id": str(task_id), "args": _, "kwargs": _}:
                    return name, task_id
    return None


def get_task_id(headers: Mapping[str, Any], body: bytes, properties: Mapping[str, Any]) -> str | None:
    """Return the ID of the Celery task in a message, or None if the message is not a task.

    In Celery's message protocol 1, the ID is in the body. A body such as a pickle is not parsed here, so the
    `correlation_id` property is used instead. It counts as the task's ID only if the raw body contains that value and
    Celery's field names.
    """
    content_type, correlation_id = properties.get("content_type"), properties.get("correlation_id")
    # Other applications also use headers named `task` and `id`, so require another sign of Celery: one of its other
    # headers, or a body that starts like its `[[args], kwargs, ...]`.
    if is_task(headers) and not ("lang" in headers or "root_id" in headers or body.startswith(b"[[")):
        return None
    if task := identify_task(headers, body, content_type):
        _name, task_id = task
        return task_id
    if content_type in OPAQUE_TYPES and correlation_id and isinstance(correlation_id, str):
        content = decompress(headers, body)
        if all(word.encode() in content for word in (correlation_id, "task", "kwargs", "retries")):
            return correlation_id
    return None


def decompress(headers: Mapping[str, Any], body: bytes, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> bytes:
    """Decompress a task's body if its headers say that it is compressed.

    The body is returned unchanged if it is damaged, would exceed `max_bytes`, or has an unsupported compression.
    kombu's own decoders are not used, because they have no size limit.
    """
    if method := headers.get("compression"):
        with suppress(Exception):  # Each library has its own errors.
            # Brotli has no magic number for `is_compressed` to detect. `output_buffer_limit` needs Brotli 1.2.
            if method == "application/x-brotli":
                decompressor = import_module("brotli").Decompressor()
                content = decompressor.process(body, output_buffer_limit=max_bytes)
                return bytes(content) if decompressor.is_finished() else body
            if compression.is_compressed(body):
                return compression.decompress(body, max_bytes)
    return body


def open_envelope(text: str) -> tuple[bytes, dict[str, Any], dict[str, Any]] | None:
    """Unpack a task that kombu has wrapped for a broker without headers. Return None for any other text.

    Returns:
        (body, headers, properties) of the task. Pass these to `close_envelope` to wrap the task again.
    """
    is_base64 = not text.startswith("{")
    with suppress(ValueError, RecursionError):
        match json.loads(b64decode(text, validate=True) if is_base64 else text):
            case {"body": str(encoded), "headers": dict(headers), "properties": {"body_encoding": "base64"}} as fields:
                body, content_type = b64decode(encoded, validate=True), fields.get("content-type")
                if identify_task(headers, body, content_type):
                    envelope = {name: value for name, value in fields.items() if name not in ("body", "headers")}
                    return body, headers, {"content_type": content_type, "envelope": envelope, "is_base64": is_base64}
    return None


def close_envelope(body: bytes, headers: Mapping[str, Any], properties: Mapping[str, Any]) -> str:
    """Wrap a task in kombu's JSON envelope again, from the values that `open_envelope` has returned."""
    text = json.dumps({"body": b64encode(body).decode(), "headers": headers, **properties["envelope"]})
    return b64encode(text.encode()).decode() if properties["is_base64"] else text
