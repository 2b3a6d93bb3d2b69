"""Read the error and the original queue from the headers that RabbitMQ and messaging frameworks write."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any
from urllib.parse import unquote, urlsplit

from deadletters.parsing.fingerprints import CUSTOM_KEY
from queues.core.failures.failure import Failure
from queues.core.outcomes import FailureReason

_TYPE_HEADERS = ("MT-Fault-MessageType", "NServiceBus.EnclosedMessageTypes", "__TypeId__", "ce-type", "task", "type")
_REASONS = {
    "rejected": "A consumer rejected the message",
    "delivery_limit": "The message reached the delivery limit",
    "expired": "The message expired",
    "maxlen": "The message was dropped to keep to the length limit",
}
_FAILURE_PREFIXES = (
    *("x-first-death-", "x-last-death-", "x-exception-", "x-original-", "MT-Fault-"),
    *("NServiceBus.ExceptionInfo.", "NServiceBus.Retries"),
)
_FAILURE_HEADERS = {
    *("x-death", "x-delivery-count", "x-acquired-count", "MT-Reason", "MT-Redelivery-Count"),
    *("NServiceBus.FailedQ", "NServiceBus.TimeOfFailure"),
}


@dataclass(frozen=True, kw_only=True)
class Diagnosis:
    """The failure that a message's headers describe. `queue` is where it failed, or "" if they do not say."""

    failure: Failure | None = None
    queue: str = ""
    failed_at: datetime | None = None
    attempts: int = 0
    reason: FailureReason = FailureReason.BROKER_DEAD_LETTER


def diagnose(headers: Mapping[str, Any], dead_letter_queue: str) -> Diagnosis:
    """Describe a failure. Never raises.

    A framework's headers take precedence, because its retry queues can leave an unrelated `x-death` behind.
    """
    if "MT-Reason" in headers or "MT-Fault-ExceptionType" in headers:
        return _read_masstransit(headers, dead_letter_queue)
    if "NServiceBus.FailedQ" in headers:
        return _read_nservicebus(headers)
    if "x-exception-stacktrace" in headers or "x-exception-message" in headers:
        return _read_spring(headers)
    return _read_x_death(headers)


def get_message_type(headers: Mapping[str, Any]) -> str:
    """Return the type that a framework recorded, without any .NET assembly name, or an empty string."""
    names = (_get_text(headers, name) for name in _TYPE_HEADERS)
    return next(filter(None, names), "").partition(";")[0].partition(", ")[0]


def remove_failure_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers without the record of earlier failures, so that consumers start counting retries afresh."""
    return {
        name: value
        for name, value in headers.items()
        if name not in _FAILURE_HEADERS and not str(name).startswith(_FAILURE_PREFIXES)
    }


def _read_x_death(headers: Mapping[str, Any]) -> Diagnosis:
    entries = headers.get("x-death")
    entries = [entry for entry in entries if isinstance(entry, Mapping)] if isinstance(entries, list) else []
    if not entries:
        return Diagnosis()
    # The newest entry is first. In a retry loop, the entries for expiry belong to the queues that delay the retries.
    entry = next((entry for entry in entries if entry.get("reason") != "expired"), entries[0])
    queue, reason, count = _get_text(entry, "queue"), _get_text(entry, "reason"), entry.get("count")
    summary = _REASONS.get(reason, f"The message was dead-lettered ({reason})")
    return Diagnosis(
        failure=Failure(message=f"{summary} in the queue {queue}.", detail={CUSTOM_KEY: f"rabbitmq {reason} {queue}"}),
        queue=queue,
        failed_at=_parse_time(entry.get("time")),
        attempts=count if isinstance(count, int) else 0,
        reason=FailureReason.POISON_REDELIVERY_LOOP if reason == "delivery_limit" else FailureReason.BROKER_DEAD_LETTER,
    )


def _read_masstransit(headers: Mapping[str, Any], dead_letter_queue: str) -> Diagnosis:
    queue = ""
    with suppress(ValueError):
        queue = unquote(urlsplit(_get_text(headers, "MT-Fault-InputAddress")).path.rpartition("/")[2])
    if not queue and dead_letter_queue.endswith(("_error", "_skipped")):
        queue = dead_letter_queue.rpartition("_")[0]
    failure = _build_failure(headers, "MT-Fault-ExceptionType", "MT-Fault-Message", "MT-Fault-StackTrace")
    retries = headers.get("MT-Fault-RetryCount")
    return Diagnosis(
        failure=failure or Failure(message=f"MassTransit moved the message: {_get_text(headers, 'MT-Reason')}."),
        queue=queue,
        failed_at=_parse_time(headers.get("MT-Fault-Timestamp")),
        attempts=retries + 1 if isinstance(retries, int) else 0,
    )


def _read_nservicebus(headers: Mapping[str, Any]) -> Diagnosis:
    failed_at = None
    with suppress(ValueError):
        text = _get_text(headers, "NServiceBus.TimeOfFailure")
        failed_at = datetime.strptime(text, "%Y-%m-%d %H:%M:%S:%f Z").replace(tzinfo=UTC)
    prefix = "NServiceBus.ExceptionInfo."
    return Diagnosis(
        failure=_build_failure(headers, f"{prefix}ExceptionType", f"{prefix}Message", f"{prefix}StackTrace"),
        queue=_get_text(headers, "NServiceBus.FailedQ"),
        failed_at=failed_at,
    )


def _read_spring(headers: Mapping[str, Any]) -> Diagnosis:
    # Spring records the exchange and routing key. They identify the queue only if the exchange is the default one.
    is_direct = headers.get("x-original-exchange") == ""
    text = _get_text(headers, "x-exception-stacktrace") or _get_text(headers, "x-exception-message")
    return Diagnosis(
        failure=Failure.from_stored(text, None),
        queue=_get_text(headers, "x-original-routingKey") if is_direct else _read_x_death(headers).queue,
    )


def _build_failure(headers: Mapping[str, Any], type_name: str, message_name: str, trace_name: str) -> Failure | None:
    exception_type, trace = _get_text(headers, type_name), _get_text(headers, trace_name)
    if exception_type and trace.startswith(exception_type):  # The trace is the complete Exception.ToString().
        return Failure.from_stored(trace, None)
    message = ": ".join(filter(None, [exception_type, _get_text(headers, message_name)]))
    if trace.startswith("at "):  # MassTransit trims the indentation by which frames are recognised.
        trace = f"   {trace}"
    return Failure(message=message, trace=trace) if message or trace else None


def _get_text(values: Mapping[str, Any], name: str) -> str:
    value = values.get(name)
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    return value if isinstance(value, str) else ""


def _parse_time(value: object) -> datetime | None:
    if isinstance(value, str):
        with suppress(ValueError):
            value = datetime.fromisoformat(value)
    if not isinstance(value, datetime):
        return None
    return value if value.tzinfo else value.replace(tzinfo=UTC)
