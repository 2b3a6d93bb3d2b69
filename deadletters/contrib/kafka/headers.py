"""Convert Kafka record headers to and from their stored form, and read the failure that they describe.

Kafka headers are an ordered list of (name, bytes) pairs. A name can repeat, and its last value is the latest.
`to_mapping` converts the pairs to a readable dictionary for storage, and `to_pairs` converts them back.

`diagnose` reads the error and the original position from the headers of these frameworks:

- Spring for Kafka (names from `KafkaHeaders`)
- Kafka Connect (`DeadLetterQueueReporter`)
- Kafka Streams (KIP-1034)
- Kafka's share groups (KIP-1191)
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from deadletters.common.failures.failure import Failure
from deadletters.common.redelivery import remove_failure_headers
from deadletters.contents.payloads.json_objects import get_text
from deadletters.contrib.frameworks import read_report
from deadletters.contrib.frameworks.custom import Reading
from deadletters.contrib.frameworks.reports import get_number, parse_number

Pairs = Sequence[tuple[str, bytes | None]]

_CONTROL_BYTES = bytes(set(range(32)) - set(b"\t\n\r"))
_SPRING_GROUP = "kafka_dlt-original-consumer-group"
_GUIDE_GROUP = "x-original-consumer-group"
"""The header that names the consumer group in the example consumer of `docs/how-to/kafka.md`."""
_SPRING_ORIGINS = ("kafka_dlt-original-", "kafka_original-", "x-original-")
"""Prefixes of the original position, from Spring's dead-letter recoverer, @RetryableTopic and Cloud Stream."""
_SPRING_ERRORS = ("kafka_dlt-exception-", "kafka_dlt-key-exception-", "kafka_exception-", "kafka_key-exception-")
_CONNECT, _STREAMS, _SHARE_GROUP = "__connect.errors.", "__streams.errors.", "__dlq.errors."

_ORIGIN_FIELDS = ("topic", "partition", "offset", "timestamp", "timestamp-type")
_PREFIXES_BY_TOPIC_HEADER = {
    f"{prefix}topic": prefix for prefix in (*_SPRING_ORIGINS, _CONNECT, _STREAMS, _SHARE_GROUP)
}
# Headers whose value is a number, which Spring writes in binary.
_NUMBERS = {
    *(prefix + field for prefix in _SPRING_ORIGINS for field in ("partition", "offset", "timestamp")),
    *("retry_topic-attempts", "retry_topic-backoff-timestamp", "retry_topic-original-timestamp"),
    "kafka_deliveryAttempt",
}
# Headers with these names or prefixes describe an earlier failure, and are removed from a recovery.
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
    """The latest failure that a record's headers describe. An empty string or None means unknown.

    Attributes:
        topic, partition, offset: The position of the original record that failed.
        timestamp: The original record's timestamp, in milliseconds.
        group: The consumer group in which the record failed.
        type: The message type, if the framework records one with its failure.
        has_failure_time: True if the dead-letter record's timestamp is the time of the failure. If False, it may be a
            copy of the original record's timestamp.
        is_reference: True if the dead-letter record has only the original's position, without its key and value.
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

    def add(self, reading: Reading) -> Diagnosis:
        """Return a copy with the error and origin from a custom format, which override those from framework headers.

        `reading` is the result of the connector's `header_names` and `envelope_reader` options. With a custom format,
        the dead-letter record's timestamp is taken to be the time of the failure.
        """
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
    """Return a key or header value as a string if it is readable text. Return any other value unchanged.

    Readable text is valid UTF-8 whose only control characters are tabs and line breaks. `to_bytes` reverses the
    conversion exactly.
    """
    if value is not None and len(value.translate(None, _CONTROL_BYTES)) == len(value):
        with suppress(UnicodeDecodeError):
            return value.decode()
    return value


def to_bytes(value: object) -> bytes | None:
    """Encode a stored key or header value for sending to Kafka. None stays None.

    Any type is accepted, because a letter that was imported from a file can have any JSON value there.
    """
    if isinstance(value, dict | list | bool):
        value = json.dumps(value, default=str)
    return value if value is None or isinstance(value, bytes) else str(value).encode(errors="surrogatepass")


def to_mapping(pairs: Pairs) -> dict[str, Any]:
    """Convert (name, bytes) header pairs to a dictionary of readable values. A repeated name maps to a list."""
    values: dict[str, list[Any]] = {}
    for name, value in pairs:
        # Decode Spring's binary numbers. `to_pairs` cannot restore their bytes, but a recovery omits these headers.
        number = parse_number(value) if name in _NUMBERS else None
        values.setdefault(name, []).append(to_readable(value) if number is None else number)
    return {name: items[0] if len(items) == 1 else items for name, items in values.items()}


def to_pairs(headers: Mapping[str, Any], order: Iterable[str]) -> list[tuple[str, bytes | None]]:
    """Convert a dictionary from `to_mapping` back to (name, bytes) header pairs.

    `order` lists the header names in their original order, including repeats. Headers that it omits come last.
    """
    values = {name: list(value) if isinstance(value, list) else [value] for name, value in headers.items()}
    pairs = [(name, values[name].pop(0)) for name in order if values.get(name)]
    pairs += [(name, value) for name, remaining in values.items() for value in remaining]
    return [(name, to_bytes(value)) for name, value in pairs]


def get_latest(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers from `to_mapping` with only the last value of each repeated name."""
    return {name: value[-1] if isinstance(value, list) else value for name, value in headers.items()}


def get_application_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """Return the headers without those that describe earlier failures, so that a consumer's retry count restarts."""
    return {
        name: value
        for name, value in remove_failure_headers(headers).items()
        if name not in _FAILURE_HEADERS and not name.startswith(_FAILURE_PREFIXES)
    }


def diagnose(names: Sequence[str], latest: Mapping[str, Any], value: bytes | None) -> Diagnosis:
    """Read the error, original position and consumer group from a record's headers. Malformed headers are ignored.

    Args:
        names: The header names, in order. If several frameworks have added headers, the last framework is used.
        latest: The last value of each header, from `get_latest`.
        value: The record's value, or None for a tombstone.
    """
    # The prefix of the last "original topic" header identifies the framework that handled the latest failure.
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
        group = f"connect-{connector}" if connector else ""  # Kafka Connect's default name for the group.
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

    # Spring's error headers have their own prefix, such as "kafka_dlt-" or "kafka_dlt-key-".
    error_headers = (name for name in reversed(names) if name.startswith(_SPRING_ERRORS))
    if error_prefix := next((name.partition("exception-")[0] for name in error_headers), ""):
        return Diagnosis(
            failure=_read_exception(latest, f"{error_prefix}exception-", "cause-fqcn", "fqcn"),
            group=get_text(latest, _SPRING_GROUP),
            # Spring's header has the number of the next attempt, so subtract one.
            attempts=(get_number(latest, "retry_topic-attempts") or 1) - 1,
            has_failure_time=True,
            **origin,
        )
    # There are no error headers of a Kafka framework, so try the frameworks that work with any broker.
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
    """Return the exception in the headers that start with `prefix`, or None if they describe none.

    `class_fields` are the suffixes of the headers that may name the exception's class, in order of preference.
    """
    if trace := get_text(headers, f"{prefix}stacktrace").strip():  # It starts with the class and the message.
        return Failure.from_stored(trace, None)
    class_name = next(filter(None, (get_text(headers, prefix + field) for field in class_fields)), "")
    message = ": ".join(filter(None, [class_name, get_text(headers, f"{prefix}message")]))
    return Failure(message=message) if message else None
