"""Spring AMQP's RepublishMessageRecoverer, and Spring Cloud Stream on RabbitMQ and Kafka."""

from collections.abc import Mapping
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.connectors.frameworks.reports import Report, get_message_type, get_text


def has_failure(headers: Mapping[str, Any]) -> bool:
    return "x-exception-stacktrace" in headers or "x-exception-message" in headers


def read_report(headers: Mapping[str, Any], body: bytes) -> Report | None:  # noqa: ARG001 - as in every reader
    if not has_failure(headers):
        return None
    # Only the Kafka binder names the exception's class.
    summary = ": ".join(filter(None, [get_text(headers, "x-exception-fqcn"), get_text(headers, "x-exception-message")]))
    text = get_text(headers, "x-exception-stacktrace") or summary
    return Report(failure=Failure.from_stored(text, None) if text else None, type=get_message_type(headers))
