"""The headers that identify the request for which a message was sent."""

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
"""Where each propagation format has the trace ID, by header name and in order of preference."""

_ID_HEADER = re.compile(r"(?:x-amzn-|x[-_]|ce[-_])?(?:request|correlation|trace)[-_]?id|x-cloud-trace-context")


def is_request_id(name: str) -> bool:
    """Return True if a header of this name, in any case, has a request, correlation or trace ID."""
    return name.lower() in TRACE_FORMATS or bool(_ID_HEADER.fullmatch(name.lower()))
