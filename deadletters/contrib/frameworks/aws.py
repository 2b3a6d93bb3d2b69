"""Read the errors that AWS Lambda, EventBridge and SNS record when they cannot deliver an event.

AWS uses two formats:

- An event in a dead-letter queue has its error in the message attributes. See `read_attributes`.
- Lambda sends an *on-failure record* to a function's on-failure destination. This JSON object wraps the event
  (`requestPayload`), the function's error (`responsePayload`) and facts about the call (`requestContext`).
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.tracebacks import HEADER
from deadletters.contents.payloads.json_objects import get_text, load_object
from deadletters.contents.payloads.lambda_records import split_record
from deadletters.contrib.frameworks.reports import Report, get_count, parse_time

# From the pages on dead-letter queues in the guides of Lambda and EventBridge.
_LAMBDA_ATTRIBUTES = ("ErrorCode", "ErrorMessage", "RequestID")
_EVENTBRIDGE_ATTRIBUTES = (
    *("ERROR_CODE", "ERROR_MESSAGE"),
    *("EXHAUSTED_RETRY_CONDITION", "RETRY_ATTEMPTS", "RULE_ARN", "TARGET_ARN"),
)


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    """Return the failure in a Lambda on-failure record, or None if the body is not such a record."""
    if not (record := find_record(body)):
        return None
    context = load_object(record.get("requestContext", ""))
    response = load_object(record.get("responsePayload", ""))
    error = _read_function_error(response)
    failure = error or Failure(message=f"{get_text(context, 'condition')}: Lambda gave up.")
    # The letter stores only the event, not the whole record. Any field of the function's response that `failure` does
    # not already contain goes into the failure's detail, so that it is not lost. If the response is not a JSON object,
    # all of it goes there.
    extra_fields = {
        name: value for name, value in response.items() if not (error and _is_copied_to_failure(name, value))
    }
    extra_response = extra_fields if response else record.get("responsePayload")
    return Report(
        failure=replace(failure, detail={"responsePayload": extra_response} if extra_response else {}),
        failed_at=parse_time(record.get("timestamp", "").strip('"')),
        attempts=get_count(context, "approximateInvokeCount") or 0,
    )


def _is_copied_to_failure(name: str, value: object) -> bool:
    """Return True if this field of a Lambda function's response is part of the error's message or stack trace."""
    if name in ("stackTrace", "trace"):
        return isinstance(value, list) and all(isinstance(line, str) for line in value)
    return name in ("errorType", "errorMessage") and isinstance(value, str)


def find_record(body: bytes) -> dict[str, str]:
    """Return the fields of a Lambda on-failure record, each as JSON text, or {} if the body is not such a record.

    The field `requestPayload` is the original event. It is missing if the function failed on a batch from a stream,
    because Lambda then records only the position of the batch.
    """
    return split_record(body.decode(errors="replace")) if b"requestContext" in body else {}


def read_attributes(attributes: Mapping[str, Any]) -> Failure | None:
    """Return the error that AWS has recorded in the attributes of a dead-lettered event, or None if there is none."""
    # Lambda and SNS use the CamelCase names. EventBridge rules and EventBridge Scheduler use the upper-case names.
    message = get_text(attributes, "ErrorMessage") or get_text(attributes, "ERROR_MESSAGE")
    code = get_text(attributes, "ErrorCode") or get_text(attributes, "ERROR_CODE")
    if not message:
        return None
    # Omit a numeric code. It is the HTTP status of the invocation, which is 200 even if the function raised an error.
    text = f"{code}: {message}" if code and not code.isdigit() else message
    return _read_function_error(load_object(message)) or Failure.from_stored(text, None)


def remove_attributes[Value](attributes: Mapping[str, Value]) -> dict[str, Value]:
    """Return a message's attributes without those that AWS added when it dead-lettered the event.

    An application may use a name such as "RequestID" itself, so a name counts only beside AWS's error code and message.
    """
    added: list[str] = []
    for code, message, *others in (_LAMBDA_ATTRIBUTES, _EVENTBRIDGE_ATTRIBUTES):
        if code in attributes and message in attributes:
            added += [code, message, *others]
    return {name: value for name, value in attributes.items() if name not in added}


def _read_function_error(error: Mapping[str, Any]) -> Failure | None:
    """Convert the JSON error response of a Lambda function to a `Failure`. Return None if it has no type or message."""
    summary = ": ".join(filter(None, [get_text(error, "errorType"), get_text(error, "errorMessage")]))
    if not summary:
        return None
    stack = error.get("stackTrace") or error.get("trace")
    lines = [line.rstrip() for line in stack if isinstance(line, str)] if isinstance(stack, list) else []
    if lines and lines[0].startswith('  File "'):  # Python sends only the frames, so complete the traceback.
        lines = [HEADER, *lines, summary]
    elif lines and lines[0] == summary:  # Node.js repeats the summary in the first line of the stack.
        del lines[0]
    return Failure(message=summary, trace="\n".join(lines))
