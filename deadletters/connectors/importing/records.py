"""Validate and parse the JSON records in which workers report failures, successes and other events.

`docs/reference/protocol.md` describes each kind of record. `parse_record` turns one into an object from
`connectors.base`, and `build_batch` collects those objects for the import. Unknown fields are ignored, because the
worker may be newer than this code.

A failure record has most of its fields in common with a line of an import file, so `jsonlines.py` also uses
`read_fields` and `read_message`.
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import zip_longest
from typing import Any, NamedTuple
from uuid import UUID

from deadletters.client.messaging.messages import CELERY_FORMAT
from deadletters.common import typed_json
from deadletters.common.calls import get_parameters
from deadletters.common.diagnostics.stored import Diagnostics
from deadletters.common.failures.chain import SOFT_TIME_LIMIT
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import CRASH_REASONS, SOURCE_REASONS, TIME_LIMIT_REASONS, SourceReason
from deadletters.common.failures.warnings import (
    REDELIVERED_WARNING,
    TIME_LIMIT_WARNING,
    WORKER_DIED_WARNING,
    LetterWarning,
    WarningCode,
)
from deadletters.common.json_text import dump_json
from deadletters.common.text import excerpt
from deadletters.connectors.base import Batch, Ending, ImportedMessage, Receipt, Refusal, Retry, Success
from queues.core.outcomes import FailureReason

MAX_WARNINGS = 20
ENDED_STATES = ("SUCCESS", "FAILURE", "RETRY", "REVOKED", "IGNORED")

MESSAGE_FIELDS: Mapping[str, type] = {
    **dict.fromkeys(["type", "body", "body_base64", "id", "destination", "error", "failed_at", "build", "token"], str),
    **dict.fromkeys(["headers", "properties", "detail"], dict),
    "subjects": list,
    "attempts": int,
    "decoded": object,
}
"""The types of the fields that a failure record and a line of an import file have in common.

`payload` is not listed, because it can be any JSON value.
"""

_FAILURE_FIELDS = {
    **MESSAGE_FIELDS,
    "reason": int,
    "source_reason": str,
    "message_format": str,
    "warnings": list,
    "warning_codes": list,
    "worker": str,
    "is_rejected": bool,
}
_TYPE_NAMES = {str: "a string", dict: "an object", list: "an array", int: "an integer", bool: "true or false"}
_REASONS = frozenset(FailureReason)


ParsedRecord = ImportedMessage | Receipt | Refusal | Retry | Success | Ending


class RunningTask(NamedTuple):
    """A worker's report that it is running a task.

    `record` is the JSON of the failure record to import if the worker crashes before the task ends.
    """

    record_id: str
    worker_id: UUID
    record: bytes
    name: str


def parse_running(record: Mapping[str, Any]) -> RunningTask:
    """Parse a worker's report that a task is running, and prepare the failure record to import if the worker crashes.

    Raises:
        ValueError: The report is invalid, or would not make a valid failure record.
    """
    read_fields(record, {"record_id": str}, required=("record_id",))
    failure = {**record, "kind": "failure", "source_reason": str(SourceReason.WORKER_DIED)}
    # Parsing validates the record. The body can be in one of three fields, so store it in one form.
    message = _parse_failure(failure)
    failure |= {"body_base64": b64encode(message.body).decode(), "body": None, "payload": None}
    return RunningTask(record["record_id"], read_uuid(record, "worker_id"), json.dumps(failure).encode(), message.type)


def build_batch(records: Sequence[ParsedRecord], **options: Any) -> Batch:
    """Return a `Batch` with each record in the list for its kind. `options` are further arguments of `Batch`."""
    return Batch(
        messages=[record for record in records if isinstance(record, ImportedMessage)],
        receipts=[record for record in records if isinstance(record, Receipt)],
        retries=[record for record in records if isinstance(record, Retry)],
        refusals=[record for record in records if isinstance(record, Refusal)],
        successes=[record for record in records if isinstance(record, Success)],
        endings=[record for record in records if isinstance(record, Ending)],
        **options,
    )


def parse_record(record: Mapping[str, Any]) -> ParsedRecord:
    """Convert a worker's JSON record to the object for its `kind`, such as an `ImportedMessage` or a `Receipt`.

    Raises:
        ValueError: The record is invalid. The message says why.
    """
    envelope = read_fields(record, {"record_id": str, "kind": str}, required=("record_id", "kind"))
    match envelope["kind"]:
        case "failure":
            return _parse_failure(record)
        case "receipt":
            types: dict[str, type] = {"token": str, "type": str, "succeeded_at": str, "logged_warning": str}
            values = read_fields(record, types, required=("token",))
            return Receipt(
                token=values["token"],
                type=values.get("type", ""),
                logged_warning=values.get("logged_warning", ""),
                succeeded_at=_read_utc_time(values, "succeeded_at"),
            )
        case "retry":
            values = read_fields(record, dict.fromkeys(Retry._fields, str), required=("token", "due_at"))
            values["due_at"] = _read_utc_time(values, "due_at")
            return Retry(**values)
        case "refusal":
            types = {**dict.fromkeys(Refusal._fields, str), "fits_by_name": bool}
            return Refusal(**read_fields(record, types, required=("token", "code", "text")))
        case "success":
            return _parse_success(record)
        case "ended":
            values = read_fields(
                record, {"running_id": str, "state": str, "has_logged_problem": bool}, required=("running_id", "state")
            )
            if values["state"] not in ENDED_STATES:
                raise ValueError(f'"state" must be one of {", ".join(ENDED_STATES)}')
            return Ending(**values)
    raise ValueError(f'unknown kind "{excerpt(envelope["kind"], 50)}"')


def read_fields(values: Mapping[str, Any], types: Mapping[str, type], required: tuple[str, ...] = ()) -> dict[str, Any]:
    """Check the fields of a JSON object against `types`, and return them. Null and unknown fields are left out.

    Raises:
        ValueError: A field has the wrong type, or a `required` field is missing or "".
    """
    fields = {name: values[name] for name in types if values.get(name) is not None}
    for name, value in fields.items():
        if types[name] not in (type(value), object):  # isinstance() would accept True as an integer.
            raise ValueError(f'"{name}" must be {_TYPE_NAMES[types[name]]}')
    for name in required:
        if fields.get(name, "") == "":
            raise ValueError(f'"{name}" is required')
    return fields


def read_uuid(values: Mapping[str, Any], name: str) -> UUID:
    """Return the field `name` as a UUID. Raises ValueError if it is missing or invalid."""
    with suppress(ValueError):
        if isinstance(values.get(name), str):
            return UUID(values[name])
    raise ValueError(f'"{name}" must be a UUID')


def read_message(values: Mapping[str, Any], payload: bytes | None) -> dict[str, Any]:
    """Convert the fields that import files and failure records have in common to arguments of `ImportedMessage`.

    Args:
        values: The result of `read_fields` for `MESSAGE_FIELDS`.
        payload: The JSON text of the `payload` field, or None if there is no such field.

    Raises:
        ValueError: A field is missing or invalid.
    """
    body_count = ["body" in values, "body_base64" in values, payload is not None].count(True)
    if "type" not in values or body_count != 1:
        raise ValueError('"type" and exactly one of "payload", "body" and "body_base64" are required')
    if not all(isinstance(item, dict) and item.keys() >= {"type", "id"} for item in values.get("subjects", [])):
        raise ValueError('each subject must be an object with "type" and "id"')
    if payload is None:
        payload = values["body"].encode() if "body" in values else b64decode(values["body_base64"], validate=True)
    has_failure = values.keys() & {"error", "subjects", "detail"}
    return {
        "body": payload,
        "decoded": values.get("decoded"),
        "type": values["type"],
        "destination": values.get("destination"),
        "token": values.get("token"),
        "failure": Failure.from_stored(values.get("error"), values) if has_failure else None,
        "failed_at": _read_time(values, "failed_at"),
        "attempts": values.get("attempts", 0),
        "build": values.get("build", ""),
    }


def _parse_failure(record: Mapping[str, Any]) -> ImportedMessage:
    values = read_fields(record, _FAILURE_FIELDS)
    warnings = _read_warnings(values)
    # Clients in some languages send unused fields as null. A null `payload` therefore means the JSON value null if the
    # record has no body, and is ignored otherwise.
    has_body = "body" in values or "body_base64" in values
    has_payload = record.get("payload") is not None or ("payload" in record and not has_body)
    payload = dump_json(record["payload"]).encode() if has_payload else None
    message = read_message(values, payload)
    if message["failure"] and record.get("diagnostics"):
        message["failure"] = replace(message["failure"], diagnostics=Diagnostics.from_json(record["diagnostics"]))
    if values.get("source_reason") in CRASH_REASONS:
        # For a crash, this is when the delivery started. Read it again, because `read_message` checks no range.
        message["failed_at"] = _read_utc_time(values, "failed_at")
    # An interrupted task may have done part of its work, so it needs a `MAY_HAVE_RUN` warning, which stops automatic
    # recovery. Add one if the worker has sent none. `REDELIVERED_WARNING` has that code too, but does not count,
    # because later reports can remove it.
    is_warned = any(warning.code == WarningCode.MAY_HAVE_RUN and warning != REDELIVERED_WARNING for warning in warnings)
    if not is_warned and (interruption := _find_interruption(values)):
        warnings.insert(0, interruption)
    is_task = values.get("message_format") == CELERY_FORMAT
    reason = values["reason"] if values.get("reason") in _REASONS else FailureReason.UNKNOWN
    return ImportedMessage(
        **message,
        label="Celery" if is_task else "",
        message_format=CELERY_FORMAT if is_task else "",
        identity=values.get("id") or record["record_id"],
        failure_id=record["record_id"],
        parameters=get_parameters(record),  # The task's parameter names. Invalid names are ignored.
        headers=_decode_typed(values, "headers"),
        properties=_decode_typed(values, "properties"),
        reason=SOURCE_REASONS.get(values.get("source_reason", ""), reason),
        is_rejected=values.get("is_rejected", False),
        imported_from=values.get("worker", ""),
        warnings=warnings,
    )


def _find_interruption(values: Mapping[str, Any]) -> LetterWarning | None:
    """Return the warning for a task that a crash or a time limit has interrupted, or None for any other failure."""
    if values.get("source_reason") in CRASH_REASONS:
        return WORKER_DIED_WARNING
    # A time limit can cause another exception. A record may then mention the limit only in its traceback.
    if values.get("source_reason") in TIME_LIMIT_REASONS or SOFT_TIME_LIMIT in values.get("error", ""):
        return TIME_LIMIT_WARNING
    return None


def _read_warnings(values: Mapping[str, Any]) -> list[LetterWarning]:
    """Combine the parallel lists `warnings` (the texts) and `warning_codes`. The codes are optional."""
    texts, codes = values.get("warnings", []), values.get("warning_codes", [])
    if not all(isinstance(text, str) for text in texts):
        raise ValueError("each warning must be a string")
    if not codes:
        return [LetterWarning(WarningCode.OTHER, text) for text in dict.fromkeys(texts)]
    # Faulty codes are no reason to refuse a failure.
    return [LetterWarning(str(code), text or str(code)) for code, text in zip_longest(codes, texts)]


def _parse_success(record: Mapping[str, Any]) -> Success:
    types = {"id": str, "succeeded_at": str, "digest": str, "has_logged_problem": bool}
    values = read_fields(record, types, required=("id",))
    digest = values.get("digest", "")
    if digest and not re.fullmatch("[0-9a-f]{64}", digest):
        raise ValueError('"digest" must be a SHA-256 hash in lower-case hexadecimal')
    return Success(
        values["id"], _read_utc_time(values, "succeeded_at"), digest, values.get("has_logged_problem", False)
    )


def _read_time(values: Mapping[str, Any], name: str) -> datetime | None:
    time = datetime.fromisoformat(values[name]) if name in values else None
    if time and time.tzinfo is None:
        raise ValueError(f'"{name}" must include a time zone')
    return time


def _read_utc_time(values: Mapping[str, Any], name: str) -> datetime | None:
    time = _read_time(values, name)
    if time and not 1970 <= time.year < 9000:
        raise ValueError(f'"{name}" is out of range')
    return time.astimezone(UTC) if time else None


def _decode_typed(values: Mapping[str, Any], name: str) -> dict[Any, Any]:
    """Decode the field `name`, whose values can be tagged as in `{"$decimal": "1.50"}`. Raises ValueError."""
    with suppress(ValueError, TypeError, AttributeError, ArithmeticError, RecursionError):
        if isinstance(decoded := typed_json.decode(values.get(name, {})), dict):
            return decoded
    raise ValueError(f'"{name}" has an invalid typed value')
