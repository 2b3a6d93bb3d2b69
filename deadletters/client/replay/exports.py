"""Read the files that a replay needs: the export of a dead letter and, optionally, its unmasked payload.

The dashboard masks the secrets in an export, so replayed code may not receive the original values. `Export` finds these
differences, so that a replay can tell the user about them.
"""

import json
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

from deadletters.client.messaging.messages import ARGUMENT_HEADERS
from deadletters.common.calls import get_parameters, read_arguments
from deadletters.common.exceptions import CannotReplay
from deadletters.common.json_view import OMITTED
from deadletters.common.text import MASK, join_pointer

MAX_FILE_BYTES = 256 * 1024 * 1024
MAX_DEPTH = 300
JSON = "application/json"
PICKLE_WARNING = (
    "Decoding the payload can run any code. It needs --allow-pickle, which is safe only if you trust everyone who "
    "can publish to its queue or report to its source."
)
USE_PAYLOAD = "Download the unmasked payload from the letter's page, and pass it with --payload."
NO_VERDICT = "No verdict: the code returned, but it received masked values, so it may have skipped its work."

_REQUIRED_FIELDS = {"dead_letter_id": str, "message_id": str, "source": str, "type": str, "attempts": int}
_OPTIONAL_FIELDS = {
    **dict.fromkeys(("error", "perspective", "destination", "payload_hidden", "sent_at"), str),
    **dict.fromkeys(("delays", "times_dead_lettered", "event_version"), int),
}


@dataclass(frozen=True)
class Export:
    """An exported letter.

    Attributes:
        letter: The letter's fields, parsed from JSON. Three of them say why "payload" may be incomplete:

            - "payload_hidden": A sentence that says why the dashboard could not process all or part of the payload.
            - "payload_omitted": A sentence that says why an export of a letter list has left the payload out.
            - "payload_is_decoded": True if the payload is a JSON view of a body that is not JSON.
        text: The original JSON of those fields, in which numbers have not been rounded to floats.
        body: The unmasked payload, or None if the user has not provided that download.
    """

    letter: Mapping[str, Any]
    text: bytes
    body: bytes | None

    @property
    def error(self) -> str:
        return self.letter.get("error") or ""

    @property
    def metadata(self) -> dict[str, Any]:
        return get_object(self.letter, "metadata")

    @property
    def headers(self) -> dict[str, Any]:
        """The message's headers, without those in which Celery repeats the arguments for its logs."""
        headers = get_object(self.metadata, "headers")
        return {name: value for name, value in headers.items() if name not in ARGUMENT_HEADERS}

    @property
    def content_type(self) -> str:
        return str(get_object(self.metadata, "properties").get("content_type") or JSON)

    @property
    def has_task(self) -> bool:
        """Whether the letter holds a Celery task, rather than a message for a handler or a projection."""
        return self.letter["source"] not in ("inbox", "perspectives") and is_task(self.headers, self.letter["payload"])

    def find_masked(self) -> list[str]:
        """Return JSON Pointers, such as "/payload/0/1", to the values that the export has masked or omitted."""
        payload = self.letter["payload"] if self.body is None else None
        return [*_find_masked(payload, "/payload"), *_find_masked(self.headers, "/metadata/headers")]

    def has_masked_input(self) -> bool:
        """Return True if the replayed code receives a masked value in its payload or arguments.

        If such code returns without an error, that does not prove that the bug is fixed.
        """
        payload = self.letter["payload"]
        if self.has_task and (arguments := read_arguments(payload, "")) is not None:
            payload = {argument.pointer: argument.value for argument in arguments}  # The workflow is not replayed.
        return self.body is None and any(_find_masked(payload, "/payload"))

    def find_warnings(self) -> Iterator[str]:
        """Yield a sentence for each part of the original message that the export lacks or has converted."""
        if "metadata" not in self.letter:
            yield "A list export has no headers, parameter names, stream name or event version. Export a single letter."
        elif self.letter["metadata"] is None:
            yield "The headers and parameter names are missing, because the export could not mask them."
        if self.body is None and self.letter.get("payload_hidden"):
            yield self.letter["payload_hidden"]
        if self.body is None and self.letter.get("payload_is_decoded"):
            yield "The payload is a decoded view, in which types may differ from those of the unmasked payload."

    def describe_differences(self) -> list[str]:
        """Return sentences that say how the replayed message differs from the original."""
        arguments = read_arguments(self.letter["payload"], get_parameters(self.metadata)) or []
        names = {f"/payload{argument.pointer}": f" ({argument.name})" for argument in arguments if argument.name}
        labels = ", ".join(pointer + names.get(pointer, "") for pointer in self.find_masked())
        masked = [f"These values were masked, so the code receives {MASK} in their place: {labels}"] if labels else []
        return [*masked, *self.find_warnings()]


def read_export(path: str | Path, dead_letter_id: str | UUID | None, payload_path: str | Path | None) -> Export:
    """Read one letter from a JSON or JSON Lines export.

    Args:
        path: The path of the export.
        dead_letter_id: The ID of the letter, or None if the file has only one.
        payload_path: The path of the downloaded, unmasked payload, or None.

    Raises:
        CannotReplay: A file is unreadable or invalid, the letter has no payload, or it comes from the outbox, which
            runs no handler.
    """
    letter, text = _read_letter(Path(path), dead_letter_id)
    if letter["source"] == "outbox":
        raise CannotReplay("An outbox letter failed while it was being published, so it has no handler to replay.")
    export = Export(letter, text, _read_file(Path(payload_path)) if payload_path else None)
    reason = letter.get("payload_hidden") or letter.get("payload_omitted")
    if reason and letter["payload"] is None and export.body is None:
        warning = f" {PICKLE_WARNING}" if export.has_task and may_be_pickle(export.content_type) else ""
        raise CannotReplay(f"The export has no payload. {reason} {USE_PAYLOAD}{warning}")
    return export


def may_be_pickle(content_type: object) -> bool:
    """Return False for JSON, msgpack and YAML. Return True for any other content type, which may be built on pickle."""
    return (content_type or JSON) not in (JSON, "application/x-msgpack", "application/x-yaml")


def is_task(headers: Mapping[str, Any], payload: Any) -> bool:
    """Return True if a message's payload or headers have the shape of a Celery task, in message protocol 1 or 2."""
    match payload:
        case {"task": str(), "id": str()} | [list(), dict(), {"callbacks": _}]:
            return True
    return "task" in headers and "id" in headers


def _read_file(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise CannotReplay(f"{path} cannot be read: {error.strerror}.") from error
    if len(data) > MAX_FILE_BYTES:
        raise CannotReplay(f"{path} has more than {MAX_FILE_BYTES:,} bytes.")
    return data


class _Record(NamedTuple):
    """An object in an export, and its JSON text."""

    fields: dict[str, Any]
    text: bytes


def _read_letter(path: Path, dead_letter_id: str | UUID | None) -> _Record:
    """Return the letter with this ID from a JSON or JSON Lines export. Without an ID, the file must have one letter."""
    # Skip the objects {"export": ...} and {"end": ...}, which frame the letters in a JSON Lines export.
    records = [record for record in _read_records(path) if record.fields.keys() not in ({"export"}, {"end"})]
    if dead_letter_id:
        records = [record for record in records if record.fields.get("dead_letter_id") == str(dead_letter_id)]
        if not records:
            raise CannotReplay(f"{path} has no letter with the ID {dead_letter_id}.")
    if not records:
        raise CannotReplay(f"{path} has no letters.")
    if len(records) > 1:
        raise CannotReplay(f"{path} has {len(records):,} records. Choose a letter with --letter ID.")
    _clean_letter(records[0].fields, path)
    return records[0]


def _read_records(path: Path) -> list[_Record]:
    data = _read_file(path)
    try:
        data = data.decode(json.detect_encoding(data)).encode()  # A shell or an editor may have changed the encoding.
        lines = [line for line in data.splitlines() if line.strip()]
        # In JSON Lines, the first line is a complete object. In indented JSON, it is only "{".
        is_json_lines = bool(lines) and lines[0].rstrip().endswith(b"}")
        texts = lines if is_json_lines else [data]
        records = [_Record(json.loads(text, parse_int=_parse_int), text) for text in texts]
    except (ValueError, RecursionError) as error:
        raise _invalid_export(path, str(error)) from error
    if not all(isinstance(record.fields, dict) for record in records):
        raise _invalid_export(path, "the value is not a JSON object")
    return records


def _clean_letter(letter: dict[str, Any], path: Path) -> None:
    """Check the types of a letter's fields, and parse its ID and time in place."""
    for name, expected in (_REQUIRED_FIELDS | _OPTIONAL_FIELDS).items():
        value = letter.get(name)
        is_left_out = value is None and name not in _REQUIRED_FIELDS
        if not is_left_out and type(value) is not expected:
            raise _invalid_export(path, f'"{name}" is missing or has the wrong type')
    if "payload" not in letter:
        raise _invalid_export(path, '"payload" is missing')
    try:
        letter["message_id"] = UUID(letter["message_id"])
        letter["sent_at"] = datetime.fromisoformat(letter["sent_at"]) if letter.get("sent_at") else None
    except ValueError as error:
        raise _invalid_export(path, '"message_id" or "sent_at" is invalid') from error


def _invalid_export(path: Path, reason: str) -> CannotReplay:
    return CannotReplay(f"{path} is not a JSON export of a dead letter: {reason}.")


def _parse_int(digits: str) -> int | Decimal:
    """Parse a JSON integer. A number with more digits than `int()` accepts is returned as a Decimal."""
    return int(digits) if len(digits) <= sys.int_info.default_max_str_digits else Decimal(digits)


def get_object(parent: Any, name: str) -> dict[str, Any]:
    """Return `parent[name]` if both `parent` and that value are dicts, and otherwise {}."""
    value = parent.get(name) if isinstance(parent, dict) else None
    return value if isinstance(value, dict) else {}


def _find_masked(value: Any, pointer: str) -> Iterator[str]:
    """Yield the JSON Pointer of each masked or omitted part of `value`, whose own pointer is `pointer`."""
    if (isinstance(value, str) and MASK in value) or (isinstance(value, dict) and OMITTED in value):
        yield pointer
    elif isinstance(value, dict | list) and pointer.count("/") <= MAX_DEPTH:
        children = value.items() if isinstance(value, dict) else enumerate(value)
        for key, child in children:
            child_pointer = join_pointer(pointer, str(key))
            if MASK in str(key):
                yield child_pointer
            else:
                yield from _find_masked(child, child_pointer)
