"""Read the failure headers of NServiceBus, a .NET messaging framework.

NServiceBus moves the failed messages of all its consumers to one error queue, and names the original queue in a header.
On SQS, the headers are packed into JSON, which `sqs.envelopes` unpacks first.
"""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from deadletters.contents.payloads.json_objects import get_text
from deadletters.contrib.frameworks.reports import Report, build_dotnet_failure, get_message_type

ID_HEADER = "NServiceBus.MessageId"


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    """Return the failure in NServiceBus's headers, or None if the message has no such headers."""
    if "NServiceBus.FailedQ" not in headers:
        return None
    failed_at = None
    with suppress(ValueError):
        text = get_text(headers, "NServiceBus.TimeOfFailure")
        failed_at = datetime.strptime(text, "%Y-%m-%d %H:%M:%S:%f Z").replace(tzinfo=UTC)
    failure = build_dotnet_failure(
        exception_type=get_text(headers, "NServiceBus.ExceptionInfo.ExceptionType"),
        message=get_text(headers, "NServiceBus.ExceptionInfo.Message"),
        trace=get_text(headers, "NServiceBus.ExceptionInfo.StackTrace"),
    )
    return Report(
        failure=failure,
        type=get_message_type(headers),
        failed_at=failed_at,
        queue=get_text(headers, "NServiceBus.FailedQ"),
        is_moved_by_framework=True,
    )
