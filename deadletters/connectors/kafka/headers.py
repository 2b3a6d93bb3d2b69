"""Store a record's headers readably, and read the failures that Kafka's frameworks record in them.

The names are those of Spring's `KafkaHeaders`, Connect's `DeadLetterQueueReporter`, KIP-1034 for Streams and KIP-1191
for share groups. A name can repeat, and its last value is the latest.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.redelivery import remove_failure_headers
from deadletters.connectors.frameworks import read_report
from deadletters.connectors.frameworks.custom import Reading
from deadletters.connectors.frameworks.reports import get_number, get_text, parse_number

Pairs = Sequence[tuple[str, bytes | None]]

_CONTROL_BYTES = bytes(set(range(32)) - set(b"\t\n\r"))
_SPRING_GROUP = "kafka_dlt-original-consumer-group"
_GUIDE_GROUP = "x-original-consumer-group"
_SPRING_ORIGINS = ("kafka_dlt-original-", "kafka_original-", "x-original-")
"""Of the dead-letter recoverer, of @RetryableTopic and of Spring Cloud Stream."""
_SPRING_ERRORS = ("kafka_dlt-exception-", "kafka_dlt-key-exception-", "kafka_exception-", "kafka_key-exception-")
_CONNECT, _STREAMS, _SHARE_GROUP = "__connect.errors.", "__streams.errors.", "__dlq.errors."

_ORIGIN_FIELDS = ("topic", "partition", "offset", "timestamp", "timestamp-type")
_PREFIXES_BY_TOPIC_HEADER = {
    f"{prefix}topic": prefix for prefix in (*_SPRING_ORIGINS, _CONNECT, _STREAMS, _SHARE_GROUP)
}
_NUMBERS = {
    *(prefix + field for prefix in _SPRING_ORIGINS for field in ("partition", "offset", "timestamp")),
    *("retry_topic-attempts", "retry_topic-backoff-timestamp", "retry_topic-original-timestamp"),
    "kafka_deliveryAttempt",
}
_FAILURE_HEADERS = {
    *(prefix + field for prefix in _SPRING_ORIGINS for field in _ORIGIN_FIELDS),
    *_NUMBERS,
    *(
        _SPRING_GROUP,
        _GUIDE_GROUP,
        "x-exception-fqcn",
        "springDeserializerExceptionKey",
        "springDeserializerExceptionValue",
    ),
}
_FAILURE_PREFIXES = (*_SPRING_ERRORS, _CONNECT, _STREAMS, _SHARE_GROUP)


@dataclass(frozen=True, kw_only=True)
class Diagnosis:
    """The latest failure that a record describes. An empty string or None means unknown.

    Attributes:
        topic, partition, offset: Where the record was when it failed.
        timestamp: Its timestamp there, in milliseconds.
        group: The consumer group in which it failed.
        type: The message type, if the framework records one with its failure.
        has_failure_time: The record's timestamp is the time of the failure, and not that of the original record.
        is_reference: The writer has left out the key and the value, and only says where they were.
    """

    failure: Failure | None = None
    topic: str = ""
    partition: int | None = None
    offset: int | None = None
    timestamp: int | None = None
    group: str = ""
    type: str = ""
    attempts: int = 0
    has_failure_time: bool = False
    is_reference: bool = False

    def add(self, reading: Reading) -> "Diagnosis":
        """Return the diagnosis with the error and the origin of a team's own format, which come first."""
        if not reading.is_custom:
            return self
        return replace(
            self,
            failure=reading.failure or self.failure,
            topic=reading.origin or self.topic,
            partition=self.partition if reading.partition is None else reading.partition,
            offset=self.offset if reading.offset is None else reading.offset,
            group=reading.consumer_group or self.group,
            has_failure_time=True,
        )


def to_readable(value: bytes | None) -> str | bytes | None:
    """Return text as a string, and any other value unchanged. `to_bytes` reverses this exactly."""
    if value is not None and len(value.translate(None, _CONTROL_BYTES)) == len(value):
        with suppress(UnicodeDecodeError):
            return value.decode()
    return value


def to_bytes(value: object) -> bytes | None:
    """Return a key or a header's value for the wire. That of a letter from a file can have any type."""
    if isinstance(value, dict | list | bool):
        value = json.dumps(value, default=str)
    return value if value is None or isinstance(value, bytes) else str(value).encode(errors="surrogatepass")


def to_mapping(pairs: Pairs) -> dict[str, Any]:
    """Return readable headers by name. A repeated name has the list of its values."""
    values: dict[str, list[Any]] = {}
    for name, value in pairs:
        number = parse_number(value) if name in _NUMBERS else None  # These are never sent again.
        values.setdefault(name, []).append(to_readable(value) if number is None else number)
    return {name: items[0] if len(items) == 1 else items for name, items in values.items()}


def to_pairs(headers: Mapping[str, Any], order: Iterable[str]) -> list[tuple[str, bytes | None]]:
    """Reverse `to_mapping`, given the names in their original order. Any others follow."""
    values = {name: list(value) if isinstance(value, list) else [value] for name, value in headers.items()}
    pairs = [(name, values[name].pop(0)) for name in order if values.get(name)]
    pairs += [(name, value) for name, remaining in values.items() for value in remaining]
    return [(name, to_bytes(value)) for name, value in pairs]


def get_latest(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the last value of each header of `to_mapping`."""
    return {name: value[-1] if isinstance(value, list) else value for name, value in headers.items()}


def get_application_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers without the record of earlier failures, so that consumers start counting retries afresh."""
    return {
        name: value
        for name, value in remove_failure_headers(headers).items()
        if name not in _FAILURE_HEADERS and not name.startswith(_FAILURE_PREFIXES)
    }


def diagnose(names: Sequence[str], latest: Mapping[str, Any], value: bytes | None) -> Diagnosis:
    """Describe a failure, whatever the headers contain.

    Args:
        names: The names of the headers, in order. If several frameworks have written some, the last one counts.
        latest: The result of `get_latest`.
        value: The record's value.
    """
    prefixes = (_PREFIXES_BY_TOPIC_HEADER.get(name) for name in reversed(names))
    prefix = next(filter(None, prefixes), "")
    origin: dict[str, Any] = {}
    if prefix:
        origin = {
            "topic": get_text(latest, f"{prefix}topic"),
            "partition": get_number(latest, f"{prefix}partition"),
            "offset": get_number(latest, f"{prefix}offset"),
            "timestamp": get_number(latest, f"{prefix}timestamp"),
        }
    if prefix == _CONNECT:
        connector = get_text(latest, f"{prefix}connector.name")
        failure = _read_exception(latest, f"{prefix}exception.", "class.name")
        group = f"connect-{connector}" if connector else ""
        return Diagnosis(failure=failure, group=group, **origin)
    if prefix == _STREAMS:
        return Diagnosis(failure=_read_exception(latest, prefix, "exception"), **origin)
    if prefix == _SHARE_GROUP:
        return Diagnosis(
            failure=_read_exception(latest, prefix, "exception"),
            group=get_text(latest, f"{prefix}group"),
            attempts=get_number(latest, f"{prefix}delivery.count") or 0,
            is_reference=value is None,
            **origin,
        )

    error_headers = (name for name in reversed(names) if name.startswith(_SPRING_ERRORS))
    if error_prefix := next((name.partition("exception-")[0] for name in error_headers), ""):
        return Diagnosis(
            failure=_read_exception(latest, f"{error_prefix}exception-", "cause-fqcn", "fqcn"),
            group=get_text(latest, _SPRING_GROUP),
            # Spring numbers the attempt that would come next.
            attempts=(get_number(latest, "retry_topic-attempts") or 1) - 1,
            has_failure_time=True,
            **origin,
        )
    group = get_text(latest, _GUIDE_GROUP) or get_text(latest, _SPRING_GROUP)
    if report := read_report(latest, value or b""):
        return Diagnosis(
            failure=report.failure,
            group=group,
            type=report.type,
            attempts=report.attempts,
            has_failure_time=True,
            **origin,
        )
    return Diagnosis(group=group, **origin)


def _read_exception(headers: Mapping[str, Any], prefix: str, *class_fields: str) -> Failure | None:
    if trace := get_text(headers, f"{prefix}stacktrace").strip():  # It starts with the class and the message.
        return Failure.from_stored(trace, None)
    class_name = next(filter(None, (get_text(headers, prefix + field) for field in class_fields)), "")
    message = ": ".join(filter(None, [class_name, get_text(headers, f"{prefix}message")]))
    return Failure(message=message) if message else None
