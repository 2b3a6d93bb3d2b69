"""Read the error and the original queue from the headers that RabbitMQ and messaging frameworks write."""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any
from urllib.parse import unquote, urlsplit

from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import SourceReason
from deadletters.errors.fingerprints import CUSTOM_KEY

_TYPE_HEADERS = ("MT-Fault-MessageType", "NServiceBus.EnclosedMessageTypes", "__TypeId__", "ce-type", "task", "type")
_REASONS = {
    "rejected": "A consumer rejected the message",
    "delivery_limit": "The message reached the delivery limit",
    "expired": "The message expired",
    "maxlen": "The message was dropped to keep to the length limit",
}
_CONSUMER_REASONS = ("rejected", "delivery_limit")
_DELAY_QUEUE_NAME = re.compile("retry|retries|delay|wait|backoff", re.IGNORECASE)

CountConsumers = Callable[[str], int | None]
"""Returns the number of consumers of a queue, or None if there is no such queue."""


@dataclass(frozen=True, kw_only=True)
class Diagnosis:
    """The failure that a message's headers describe.

    Attributes:
        queue: Where the message failed, or "" if the headers do not say.
        doubt: A warning for the operator, if `queue` may be wrong.
        is_guess: The message expired in `queue`, which may only delay retries.
        exchange: The exchange through which the message reached that queue, if known.
        routing_keys: The key with which the message reached that queue, then its CC keys. Empty if they are unknown.
        expiration: The `expiration` property that RabbitMQ removed when it dead-lettered the message.
        is_moved_by_name: The consumer's framework moves a failed message to a fixed queue, whatever its routing key.
    """

    failure: Failure | None = None
    queue: str = ""
    doubt: str = ""
    is_guess: bool = False
    exchange: str = ""
    routing_keys: Sequence[str] = ()
    expiration: str | None = None
    is_moved_by_name: bool = False
    failed_at: datetime | None = None
    attempts: int = 0
    reason: SourceReason = SourceReason.DEAD_LETTER_QUEUE


def diagnose(
    headers: Mapping[str, Any], dead_letter_queue: str, count_consumers: CountConsumers, others: Collection[str] = ()
) -> Diagnosis:
    """Describe a failure, whatever the headers contain.

    A framework's headers take precedence, because its retry queues can leave an unrelated `x-death` behind.

    Args:
        headers: The headers of the message.
        dead_letter_queue: Where the message was found.
        count_consumers: Tells a queue that is worked on from one that only delays messages.
        others: Other dead-letter queues. A message can pass through them, but does not fail there.
    """
    if "MT-Reason" in headers or "MT-Fault-ExceptionType" in headers:
        return _read_masstransit(headers, dead_letter_queue)
    if "NServiceBus.FailedQ" in headers:
        return _read_nservicebus(headers)
    entries = headers.get("x-death")
    deaths = [
        entry
        for entry in (entries if isinstance(entries, list) else [])
        if isinstance(entry, Mapping) and _get_text(entry, "queue") not in (dead_letter_queue, *others)
    ]
    if "x-exception-stacktrace" in headers or "x-exception-message" in headers:
        return _read_spring(headers, deaths, count_consumers)
    return _read_deaths(deaths, count_consumers)


def get_message_type(headers: Mapping[str, Any]) -> str:
    """Return the type that a framework recorded, without any .NET assembly name, or an empty string."""
    names = (_get_text(headers, name) for name in _TYPE_HEADERS)
    return next(filter(None, names), "").partition(";")[0].partition(", ")[0]


def has_retry_loop(headers: Mapping[str, Any], queue: str) -> bool:
    """Return True if RabbitMQ has dead-lettered the message from this queue, and from another one after a delay."""
    entries = headers.get("x-death")
    deaths = [entry for entry in (entries if isinstance(entries, list) else []) if isinstance(entry, Mapping)]
    delays = {_get_text(entry, "queue") for entry in deaths if entry.get("reason") == "expired"} - {queue}
    has_delay = any(not name.startswith("celery_delayed_") for name in delays)
    return has_delay and any(entry.get("queue") == queue for entry in deaths)


def _read_deaths(deaths: Sequence[Mapping[str, Any]], count_consumers: CountConsumers) -> Diagnosis:
    """Read `x-death`, whose newest entry is first.

    Messages expire in the queues that delay retries, too. A consumer that gives up and publishes such a message to the
    dead-letter queue itself copies that entry, and nothing records the queue that it consumed from.
    """
    if not deaths:
        return Diagnosis()
    latest = _read_death(deaths[0])
    if deaths[0].get("reason") in _CONSUMER_REASONS or count_consumers(latest.queue):
        return latest
    if earlier := _read_earlier_failure(deaths):
        return earlier
    if deaths[0].get("reason") != "expired":
        return latest
    # Only a consumer can send a message through the same queue twice: RabbitMQ would drop it as a cycle.
    if latest.attempts > 1 or _DELAY_QUEUE_NAME.search(latest.queue):
        return Diagnosis(failure=Failure(message=f"The message was dead-lettered after a delay in {latest.queue}."))
    doubt = (
        f'It expired in "{latest.queue}", which had no consumers at the time of the import. If that queue only delays '
        "retries, the message failed in another queue, and recovery may not reach it."
    )
    return replace(latest, doubt=doubt, is_guess=True)


def _read_earlier_failure(deaths: Sequence[Mapping[str, Any]]) -> Diagnosis | None:
    for entry in deaths:
        if entry.get("reason") in _CONSUMER_REASONS:
            diagnosis = _read_death(entry)
            doubt = f'It failed in "{diagnosis.queue}", but has moved since. It may have failed last in another queue.'
            return replace(diagnosis, doubt=doubt)
    return None


def _read_death(entry: Mapping[str, Any]) -> Diagnosis:
    queue, reason = _get_text(entry, "queue"), _get_text(entry, "reason")
    count, keys = entry.get("count"), entry.get("routing-keys")
    summary = _REASONS.get(reason, f"The message was dead-lettered ({reason})")
    return Diagnosis(
        failure=Failure(message=f"{summary} in the queue {queue}.", detail={CUSTOM_KEY: f"rabbitmq {reason} {queue}"}),
        queue=queue,
        exchange=_get_text(entry, "exchange"),
        routing_keys=keys if isinstance(keys, list) and all(isinstance(key, str) for key in keys) else (),
        expiration=_get_text(entry, "original-expiration") or None,
        failed_at=_parse_time(entry.get("time")),
        attempts=count if isinstance(count, int) else 0,
        reason=SourceReason(reason) if reason in _REASONS else SourceReason.DEAD_LETTER_QUEUE,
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
        is_moved_by_name=True,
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
        is_moved_by_name=True,
        failed_at=failed_at,
    )


def _read_spring(
    headers: Mapping[str, Any], deaths: Sequence[Mapping[str, Any]], count_consumers: CountConsumers
) -> Diagnosis:
    text = _get_text(headers, "x-exception-stacktrace") or _get_text(headers, "x-exception-message")
    key = headers.get("x-original-routingKey")
    diagnosis = Diagnosis(failure=Failure.from_stored(text, None), routing_keys=[key] if isinstance(key, str) else ())
    # Spring records the exchange and routing key. They identify the queue only if the exchange is the default one.
    if headers.get("x-original-exchange") == "" and isinstance(key, str) and count_consumers(key) is not None:
        return replace(diagnosis, queue=key)
    earlier = _read_earlier_failure(deaths) or Diagnosis()
    return replace(diagnosis, queue=earlier.queue, doubt=earlier.doubt)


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
