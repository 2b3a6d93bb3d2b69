"""Read the failure headers of MassTransit, a .NET messaging framework.

MassTransit moves a failed message from the queue NAME to NAME_error, or to NAME_skipped if no consumer handles it. SQS
allows few attributes per message, so on SQS MassTransit records only the reason and the exception's message.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from urllib.parse import unquote, urlsplit

from deadletters.common.failures.failure import Failure
from deadletters.contents.payloads.json_objects import get_text, load_object
from deadletters.contrib.frameworks.reports import Report, build_dotnet_failure, get_count, get_message_type, parse_time

_TYPE_PREFIX = "urn:message:"


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:
    """Return the failure in MassTransit's headers, or None if the message has no such headers."""
    if "MT-Reason" not in headers and "MT-Fault-ExceptionType" not in headers:
        return None
    queue = ""
    with suppress(ValueError):  # The queue is the last part of a URL such as "rabbitmq://host/vhost/orders".
        queue = unquote(urlsplit(get_text(headers, "MT-Fault-InputAddress")).path.rpartition("/")[2])
    failure = build_dotnet_failure(
        exception_type=get_text(headers, "MT-Fault-ExceptionType"),
        message=get_text(headers, "MT-Fault-Message"),
        trace=get_text(headers, "MT-Fault-StackTrace"),
    )
    retries = get_count(headers, "MT-Fault-RetryCount")
    return Report(
        failure=failure or Failure(message=f"MassTransit moved the message: {get_text(headers, 'MT-Reason')}."),
        type=get_message_type(headers) or _read_type(body),
        failed_at=parse_time(headers.get("MT-Fault-Timestamp")),
        attempts=0 if retries is None else retries + 1,
        queue=queue,
        queue_suffixes=("_error", "_skipped"),
        is_moved_by_framework=True,
    )


def _read_type(body: bytes) -> str:
    """Return the first message type that MassTransit lists in a JSON body, or "" if there is none.

    For example, "urn:message:Shop:Charge" becomes "Shop.Charge".
    """
    match load_object(body).get("messageType"):
        case [str(urn), *_] if urn.startswith(_TYPE_PREFIX):
            return urn.removeprefix(_TYPE_PREFIX).replace(":", ".")
    return ""
