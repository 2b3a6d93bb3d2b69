"""Read failed messages from a JSON Lines file. The format is described in `docs/how-to/import-file.md`."""

import hashlib
from base64 import b64decode
from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from typing import IO, Any

from deadletters.common.failures.failure import Failure
from deadletters.common.text import excerpt
from deadletters.connectors.base import Batch, Connector, ConnectorError, ImportedMessage
from deadletters.models.alerts import ALERT_MESSAGE_TYPE
from queues.conf import conf
from queues.core.exceptions import PayloadUnreadable
from queues.core.outcomes import FailureReason
from queues.core.payloads import parse_members, read_metadata

BATCH_SIZE = 500
BATCH_BYTES = 8 * 1024 * 1024
MAX_REPORTED_ERRORS = 20

_BODY_KEYS = ("payload", "body", "body_base64")
_KEY_TYPES: Mapping[str, tuple[type, str]] = {
    **dict.fromkeys(["type", "body", "body_base64", "id", "destination", "error", "failed_at"], (str, "a string")),
    **dict.fromkeys(["build", "stream", "token"], (str, "a string")),
    **dict.fromkeys(["headers", "properties", "detail"], (dict, "an object")),
    "subjects": (list, "an array"),
    "attempts": (int, "an integer"),
    "payload": (object, "JSON"),
}


class FileSource(Connector):
    """The source of letters that are imported from a file without naming a connector. It cannot redeliver them."""

    label = "File"
    polls = False


def validate_file(file: IO[bytes]) -> int:
    """Return the number of messages in a seekable file. Raises ConnectorError, listing any invalid lines."""
    count, errors = 0, []
    for number, line in _read_lines(file):
        try:
            parse_line(line)
        except (ValueError, PayloadUnreadable) as error:
            errors.append(f"Line {number}: {error}")
            if len(errors) == MAX_REPORTED_ERRORS:
                break
        count += 1
    if errors:
        raise ConnectorError("\n".join(["Nothing was imported, because the file has invalid lines.", *errors]))
    return count


def read_batches(file: IO[bytes], *, file_name: str, connector: Connector) -> Iterator[Batch]:
    """Yield the messages of a validated file. Importing the same file again creates no further letters."""
    file.seek(0)
    file_digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type]
    messages, size = [], 0
    for number, line in _read_lines(file):
        message = parse_line(line)
        message = replace(message, identity=message.identity or f"{file_digest}:{number}", imported_from=file_name)
        if isinstance(connector, FileSource):
            reason = "It was imported from a file without naming a connector to recover it through."
            message = replace(message, destination=None, unrecoverable_reason=reason)
        messages.append(message)
        size += len(line)
        if len(messages) == BATCH_SIZE or size >= BATCH_BYTES:
            yield Batch(messages=messages)
            messages, size = [], 0
    yield Batch(messages=messages)


def _read_lines(file: IO[bytes]) -> Iterator[tuple[int, bytes]]:
    file.seek(0)
    limit = 2 * conf().max_payload_bytes  # Leaves room for Base64 and the other keys.
    for number, line in enumerate(iter(lambda: file.readline(limit), b""), start=1):
        if len(line) == limit:
            raise ConnectorError(f"Line {number} has more than {limit:,} bytes.")
        if line.strip():
            yield number, line.removeprefix(b"\xef\xbb\xbf")


def parse_line(line: bytes) -> ImportedMessage:
    """Parse the JSON object for one message. Raises `ValueError` or `PayloadUnreadable`."""
    limits = conf().payload_limits()
    members = parse_members(line, limits=limits)
    values: dict[str, Any] = {
        key: value for key, (value, _) in members.items() if value is not None or key == "payload"
    }
    for key, value in values.items():
        if key not in _KEY_TYPES:
            raise ValueError(f'unknown key "{excerpt(key, 50)}"')
        if key != "payload" and type(value) is not _KEY_TYPES[key][0]:  # isinstance() takes True for an integer.
            raise ValueError(f'"{key}" must be {_KEY_TYPES[key][1]}')
    if not values.get("type") or len(values.keys() & _BODY_KEYS) != 1:
        raise ValueError('"type" and exactly one of "payload", "body" and "body_base64" are required')
    if values["type"] == ALERT_MESSAGE_TYPE:  # Alert rules ignore this type.
        raise ValueError(f'the type "{ALERT_MESSAGE_TYPE}" is reserved')
    if not all(isinstance(item, dict) and item.keys() == {"type", "id"} for item in values.get("subjects", [])):
        raise ValueError('each subject must be an object with "type" and "id"')
    failed_at = datetime.fromisoformat(values["failed_at"]) if "failed_at" in values else None
    if failed_at and failed_at.tzinfo is None:
        raise ValueError('"failed_at" must include a time zone')

    for key in values.keys() & {"headers", "properties"}:  # They are redelivered, so their numbers must not be rounded.
        values[key] = read_metadata(members[key][1].decode(), limits.max_depth)
    if "payload" in values:
        body = members["payload"][1]
    else:
        body = values["body"].encode() if "body" in values else b64decode(values["body_base64"], validate=True)
    has_failure = values.keys() & {"error", "subjects", "detail"}
    return ImportedMessage(
        body=body,
        type=values["type"],
        destination=values.get("destination"),
        identity=values.get("id"),
        token=values.get("token"),
        failure_id=values.get("failed_at", ""),
        headers=values.get("headers", {}),
        properties=values.get("properties", {}),
        failure=Failure.from_stored(values.get("error"), values) if has_failure else None,
        reason=FailureReason.UNKNOWN,
        failed_at=failed_at,
        attempts=values.get("attempts", 0),
        build=values.get("build", ""),
        stream=values.get("stream"),
    )
