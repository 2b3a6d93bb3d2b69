"""Read the errors that Lambda, EventBridge and SNS record when they send a message to an SQS queue."""

import json
from collections.abc import Mapping
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.tracebacks import HEADER


def read_failure(attributes: Mapping[str, Any], body: str) -> Failure | None:
    """Return the error in a message's attributes or in the record of a Lambda destination, if there is one."""
    # Lambda and SNS use the first names. EventBridge rules and EventBridge Scheduler use the second.
    message = _get_text(attributes, "ErrorMessage") or _get_text(attributes, "ERROR_MESSAGE")
    code = _get_text(attributes, "ErrorCode") or _get_text(attributes, "ERROR_CODE")
    if message:
        # A number is the HTTP status of an invocation, which is 200 if the function raised an error.
        text = f"{code}: {message}" if code and not code.isdigit() else message
        return _read_function_error(_load_object(message)) or Failure.from_stored(text, None)

    record = _load_object(body) if "requestContext" in body else {}
    if record.get("Type") == "Notification":  # The destination is a topic.
        record = _load_object(_get_text(record, "Message"))
    elif record.get("source") == "lambda" and isinstance(record.get("detail"), dict):  # It is an event bus.
        record = record["detail"]
    condition = _get_text(record.get("requestContext"), "condition")
    if condition in ("", "Success"):
        return None
    return _read_function_error(record.get("responsePayload")) or Failure(message=f"{condition}: Lambda gave up.")


def _read_function_error(error: Any) -> Failure | None:
    summary = ": ".join(filter(None, [_get_text(error, "errorType"), _get_text(error, "errorMessage")]))
    if not summary:
        return None
    stack = error.get("stackTrace") or error.get("trace")
    lines = [line.rstrip() for line in stack if isinstance(line, str)] if isinstance(stack, list) else []
    if lines and lines[0].startswith('  File "'):
        lines = [HEADER, *lines, summary]
    elif lines and lines[0] == summary:  # Node.js
        del lines[0]
    return Failure(message=summary, trace="\n".join(lines))


def _load_object(text: str) -> dict[str, Any]:
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return {}
    return value if isinstance(value, dict) else {}


def _get_text(fields: object, name: str) -> str:
    value = fields.get(name) if isinstance(fields, Mapping) else None
    return value if isinstance(value, str) else ""
