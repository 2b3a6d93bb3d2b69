"""Read the `x-exception-*` headers that Spring adds when it republishes a failed message to a dead-letter queue.

They are written by Spring AMQP's `RepublishMessageRecoverer`, and by Spring Cloud Stream on RabbitMQ and Kafka.
"""

from collections.abc import Mapping
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.contents.payloads.json_objects import get_text
from deadletters.contrib.frameworks.reports import Report, get_message_type


def has_failure(headers: Mapping[str, Any]) -> bool:
    return "x-exception-stacktrace" in headers or "x-exception-message" in headers


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    """Return the failure in Spring's headers, or None if the message has no such headers."""
    if not has_failure(headers):
        return None
    # "fqcn" is the exception's fully qualified class name. Spring Cloud Stream sets it only on Kafka.
    summary = ": ".join(filter(None, [get_text(headers, "x-exception-fqcn"), get_text(headers, "x-exception-message")]))
    text = get_text(headers, "x-exception-stacktrace") or summary
    return Report(failure=Failure.from_stored(text, None) if text else None, type=get_message_type(headers))
