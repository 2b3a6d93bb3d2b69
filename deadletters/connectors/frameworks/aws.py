"""The errors that Lambda, EventBridge and SNS record, and the records of Lambda's on-failure destinations."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.tracebacks import HEADER
from deadletters.connectors.frameworks.json_objects import load_object, split_object
from deadletters.connectors.frameworks.reports import Report, get_count, get_text, parse_time


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    if not (record := find_record(body)):
        return None
    context = load_object(record.get("requestContext", ""))
    response = load_object(record.get("responsePayload", ""))
    error = _read_function_error(response)
    failure = error or Failure(message=f"{get_text(context, 'condition')}: Lambda gave up.")
    # The record is not stored, so whatever the error does not show must be in its detail.
    extra_fields = {name: value for name, value in response.items() if not (error and _is_in_error(name, value))}
    extra_response = extra_fields if response else record.get("responsePayload")
    return Report(
        failure=replace(failure, detail={"responsePayload": extra_response} if extra_response else {}),
        failed_at=parse_time(record.get("timestamp", "").strip('"')),
        attempts=get_count(context, "approximateInvokeCount") or 0,
    )


def _is_in_error(name: str, value: object) -> bool:
    if name in ("stackTrace", "trace"):
        return isinstance(value, list) and all(isinstance(line, str) for line in value)
    return name in ("errorType", "errorMessage") and isinstance(value, str)


def find_record(body: bytes) -> dict[str, str]:
    """Return the JSON text of each member of an on-failure record. Any other body has none.

    The member `requestPayload` is the event. The record of a batch from a stream has only its position instead.
    """
    return _split_record(body.decode(errors="replace")) if b"requestContext" in body else {}


def get_event(text: str) -> str:
    """Return the event of an on-failure record, however its keys are escaped, or any other text unchanged."""
    return _split_record(text).get("requestPayload", text)


def _split_record(text: str) -> dict[str, str]:
    fields = load_object(text)
    if fields.get("Type") == "Notification":  # The destination is a topic.
        text = get_text(fields, "Message")
    elif fields.get("source") == "lambda" and "detail" in fields:  # It is an event bus.
        text = split_object(text).get("detail", "")
    context = load_object(text).get("requestContext")
    is_lambda = ":lambda:" in get_text(context, "functionArn")
    return split_object(text) if is_lambda and get_text(context, "condition") not in ("", "Success") else {}


def read_attributes(attributes: Mapping[str, Any]) -> Failure | None:
    """Return the error that a service adds to the attributes of an event that it sends to its dead-letter queue."""
    # Lambda and SNS use the first names. EventBridge rules and EventBridge Scheduler use the second.
    message = get_text(attributes, "ErrorMessage") or get_text(attributes, "ERROR_MESSAGE")
    code = get_text(attributes, "ErrorCode") or get_text(attributes, "ERROR_CODE")
    if not message:
        return None
    # A number is the HTTP status of an invocation, which is 200 if the function raised an error.
    text = f"{code}: {message}" if code and not code.isdigit() else message
    return _read_function_error(load_object(message)) or Failure.from_stored(text, None)


def _read_function_error(error: Mapping[str, Any]) -> Failure | None:
    summary = ": ".join(filter(None, [get_text(error, "errorType"), get_text(error, "errorMessage")]))
    if not summary:
        return None
    stack = error.get("stackTrace") or error.get("trace")
    lines = [line.rstrip() for line in stack if isinstance(line, str)] if isinstance(stack, list) else []
    if lines and lines[0].startswith('  File "'):
        lines = [HEADER, *lines, summary]
    elif lines and lines[0] == summary:  # Node.js
        del lines[0]
    return Failure(message=summary, trace="\n".join(lines))
