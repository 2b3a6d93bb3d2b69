"""Recognise the message headers that hold a request, correlation or trace ID."""

import re

TRACE_FORMATS = {
    "traceparent": r"[\da-f]{2}-([\da-f]{32})-",
    "b3": r"([\da-f]{16,32})-",
    "x-b3-traceid": r"([\da-f]{16,32})\Z",
    "uber-trace-id": r"([\da-f]{1,32})(?::|%3A)",
    "sentry-trace": r"([\da-f]{32})",
    "x-datadog-trace-id": r"(\d{1,20})\Z",
    "x-amzn-trace-id": r".*?\bRoot=([\da-f-]{35})",
    "awstraceheader": r".*?\bRoot=([\da-f-]{35})",
    "trace_id": r"([\w-]+)\Z",
}
"""Regular expressions that capture the trace ID in a tracing header, by header name and in order of preference.

For example, a "traceparent" header is "00-TRACE_ID-SPAN_ID-01".
"""

_ID_HEADERS = r"(?:x-amzn-|x[-_]|ce[-_])?(?:request|correlation|trace)[-_]?id|x-cloud-trace-context"
REQUEST_ID_HEADER = re.compile("|".join([_ID_HEADERS, *TRACE_FORMATS]))
"""Matches lower-case header names such as "x-request-id", "correlation_id" and "traceparent"."""


def is_request_id(name: str) -> bool:
    """Return True if `name` is a header that holds a request, correlation or trace ID. Case is ignored."""
    return bool(REQUEST_ID_HEADER.fullmatch(name.lower()))
