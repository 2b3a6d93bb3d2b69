"""Import Kafka's dead-letter topics, and redeliver their records to the consumer groups in which they failed.

A recovery normally goes to a replay topic. The `topics` option lists each group with its original topic and its replay
topic (see `consumers`).

A recovered record that fails again arrives at a new offset, so it looks like a new failure. Each recovery therefore
carries the three `_OWN_HEADERS`, with which `_link_to_letter` matches the new failure to the existing letter.

`frameworks.custom` parses a custom format into a `Reading`.
"""

import json
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from hashlib import sha256
from typing import TYPE_CHECKING, Any, NamedTuple

from deadletters.base.digests import get_digest
from deadletters.common.failures.failure import Failure
from deadletters.common.failures.reasons import FailureReason, SourceReason
from deadletters.common.failures.warnings import LetterWarning, WarningCode
from deadletters.common.tokens import parse_token
from deadletters.connectors import TOKEN_HEADER, Batch, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.base import Route
from deadletters.connectors.brokers import BrokerConnector
from deadletters.connectors.receipts import find_tokens
from deadletters.contrib.frameworks import get_message_type
from deadletters.contrib.frameworks.custom import CustomFormat, Reading
from deadletters.contrib.frameworks.reports import parse_epoch
from deadletters.contrib.kafka import transport
from deadletters.contrib.kafka.consumers import ListedConsumer, is_topic_name, parse_topics
from deadletters.contrib.kafka.headers import (
    Diagnosis,
    Pairs,
    diagnose,
    get_application_headers,
    get_latest,
    to_bytes,
    to_mapping,
    to_pairs,
    to_readable,
)
from deadletters.contrib.kafka.reader import Reader
from queues.core.outcomes import Terminal

if TYPE_CHECKING:
    from confluent_kafka import Message

BATCH_SIZE = 500

GROUP_HEADER = "deadletters-consumer-group"
"""The consumer group for which a recovery is meant."""
LETTER_HEADER = "deadletters-letter"
"""Identifies the letter that a record recovers. The value is a `_Recovery`, encoded as a JSON array."""
_OWN_HEADERS = (TOKEN_HEADER, GROUP_HEADER, LETTER_HEADER)

MAY_NOT_RETURN_WARNING = LetterWarning(
    WarningCode.MAY_NOT_RETURN,
    "If this record fails again, it returns only if its consumer sends it to an imported dead-letter topic.",
)
UNKNOWN_RECOVERY_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "This record is a recovery of a letter that was deleted, or was restored from an earlier backup. If that letter "
    "still exists, recover only one of the two.",
)
UNKNOWN_GROUP_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "This record is a recovery of another letter, and does not say in which consumer group it has failed. If it is "
    "the group of that letter, recover only one of the two.",
)
READ_AGAIN_WARNING = LetterWarning(
    WarningCode.HAS_COPY,
    "This record was found when its partition was imported again. It may have had a letter that was recovered and "
    "then deleted.",
)
UNREADABLE_HEADERS_WARNING = LetterWarning(
    WarningCode.OTHER, "The name of a header is not valid UTF-8, so no header could be read. Recovery sends none."
)
DELETION_WARNING = LetterWarning(
    WarningCode.OTHER,
    "This tombstone has no error, so it may only remove a record from the dead-letter topic. If you choose a "
    "destination and recover it, its consumer gets a delete for this key.",
)


class _Recovery(NamedTuple):
    """The header value that links a redelivered record to its letter, in case the record fails again.

    The link is needed because the second dead-letter record has a new offset, and may have different bytes.

    Attributes:
        identity, type: The letter's identity and message type.
        topic: The topic to which the record was sent.
        key_digest: A short hash of the record's key, or "" if it has no key.
    """

    identity: str
    type: str
    topic: str
    key_digest: str


class KafkaConnector(BrokerConnector):
    """Reads dead-letter topics. It never creates a topic, joins a consumer group or commits an offset.

    Args:
        servers: The bootstrap servers, separated by commas.
        topics: For each dead-letter topic, the consumers that write to it. Each has a `group`, the `topic` that it
            reads, and either a `replay_topic` or `use_original_topic`.
        client: Further librdkafka properties, such as those for TLS and SASL.
        header_names, envelope_reader: See `CustomFormat`.
    """

    label = "Kafka"
    source_keeps_messages = True
    reason_labels = {
        FailureReason.BROKER_DEAD_LETTER: "Sent to a dead-letter topic",
        FailureReason.SERIALIZATION_ERROR: "Invalid message",
    }

    def __init__(
        self,
        name: str,
        *,
        servers: str,
        topics: Mapping[str, Sequence[Mapping[str, Any]]],
        client: Mapping[str, Any] | None = None,
        header_names: Mapping[str, Any] | None = None,
        envelope_reader: str | None = None,
    ) -> None:
        if not (servers and isinstance(servers, str)):
            raise ValueError('servers must be text such as "kafka1:9092,kafka2:9092".')
        if not isinstance(client, Mapping | None):
            raise ValueError("client must map the names of librdkafka properties to their values.")  # noqa: TRY004
        self.servers = servers
        self.client = client or {}
        self.consumers = parse_topics(topics)
        # Maps each replay topic to the one consumer group that reads it.
        self.replay_groups = {
            consumer.destination: consumer.group
            for consumers in self.consumers.values()
            for consumer in consumers
            if not consumer.uses_original_topic
        }
        self.custom_format = CustomFormat(header_names, envelope_reader, keep=get_application_headers)
        super().__init__(name, list(self.consumers), None, list(self.replay_groups))
        self.rules_digest = get_digest(self.consumers)  # Stored with each route, to detect a change of `topics`.

    def check_options(self) -> None:
        self.custom_format.load_reader()

    def count_pending(self, cursor: Any) -> int:
        return self._open_reader(cursor).count_pending()

    def fetch(self, cursor: Any) -> Generator[Batch]:
        reader = self._open_reader(cursor)
        with closing(reader.read(BATCH_SIZE)) as batches:
            for records in batches:
                messages = [self._convert(record, pairs, reader) for record, pairs in records]
                yield Batch(messages=_warn_of_copies(messages), cursor=reader.cursor, warnings=reader.warnings)
        # End with an empty batch, so that the cursor and the warnings are saved even if there were no records.
        yield Batch(cursor=reader.cursor, warnings=reader.warnings, is_incomplete=reader.has_open_transaction)
        if reader.errors:  # Raise only now, so that an unreadable topic does not block the others.
            raise ConnectorError(" ".join(reader.errors))

    def _open_reader(self, cursor: Any) -> Reader:
        reader = Reader(transport.build_config(self.servers, self.client), cursor)
        destinations = {consumer.destination for consumers in self.consumers.values() for consumer in consumers}
        reader.find_pending(self.queues, destinations)
        return reader

    def _convert(self, record: Message, pairs: Pairs | None, reader: Reader) -> ImportedMessage:
        """Convert a dead-letter record to an `ImportedMessage`. `pairs` has its headers, or is None if unreadable."""
        topic = str(record.topic())
        warnings = [MAY_NOT_RETURN_WARNING]
        if pairs is None:
            pairs = []
            warnings.append(UNREADABLE_HEADERS_WARNING)
        reading = self._unwrap(record, pairs)
        key, value = record.key(), record.value()
        pairs = _encode_headers(reading)
        if reader.may_have_imported(record):
            warnings.append(READ_AGAIN_WARNING)

        names = [name for name, _value in pairs]
        headers = to_mapping(pairs)
        latest_headers = get_latest(headers)
        diagnosis = diagnose(names, latest_headers, value).add(reading)
        recovery = _read_recovery(latest_headers)
        headers = {name: header for name, header in headers.items() if name not in _OWN_HEADERS}
        # A recovery is normally recognised by its `LETTER_HEADER`. A consumer with a custom format may drop that
        # header, so any failure that it reports in a replay topic counts as a recovery too.
        is_replayed = reading.is_custom and diagnosis.topic in self.replay_groups
        properties = _build_properties(record, diagnosis, is_recovery=is_replayed or recovery is not None)
        if properties.get("may_be_deletion"):
            warnings.append(DELETION_WARNING)
        application_headers = get_application_headers(headers)
        properties |= _build_order_property(names, application_headers)

        _timestamp_type, timestamp = record.timestamp()
        position = f"{topic}/{record.partition()}/{record.offset()}"
        # `occurrence` identifies this dead-letter record, so that importing it twice has no effect. It includes the
        # topic's ID and the timestamp, because a recreated topic reuses offsets.
        occurrence = f"{reader.topics[topic]['id']} {position} {timestamp}"
        consumer = self._find_consumer(properties)
        original = _identify_original(record, diagnosis, application_headers, consumer)
        # Failures with the same identity and variant share a letter. If the original record cannot be identified, use
        # the dead-letter record's own position, which no other failure has.
        identity, variant = original or (position, occurrence)
        # The topic that the consumer reads. For a replayed record, use the consumer's original topic.
        consumer_queue = diagnosis.topic or topic
        if consumer and is_replayed:
            consumer_queue = consumer.topic
        route = self.update_route(Route(), topic, headers, properties)
        message = ImportedMessage(
            body=value or b"",
            type=diagnosis.type or get_message_type(latest_headers) or consumer_queue,
            destination=route.destination,
            route=route,
            consumer_queue=consumer_queue,
            identity=identity,
            variant=variant,
            failure_id=occurrence,
            headers=headers,
            properties=properties,
            failure=diagnosis.failure or Failure(message=f"A record without an error was found in {topic}."),
            reason=SourceReason.DEAD_LETTER_QUEUE,
            failed_at=_choose_failure_time(record, diagnosis, reader),
            sent_at=parse_epoch(timestamp),
            attempts=diagnosis.attempts,
            # Letters of one stream are recovered in order, so this keeps the order of each key.
            stream=None if key is None else f"{consumer_queue} {key.hex()}",
            imported_from=topic,
            warnings=[*route.warnings, *warnings],
        )
        message = _ignore_original_topic(reading, consumer).complete(message, application_headers)
        if recovery:
            message = self._link_to_letter(message, recovery, diagnosis, latest_headers)
        # A reference has only the position of the original record, so there is no key or value to send again.
        if diagnosis.is_reference:
            reason = "Its share group did not copy the record's key and value to the dead-letter topic."
            return replace(message, destination=None, route=None, unrecoverable_reason=reason, warnings=())
        return message

    def _unwrap(self, record: Message, pairs: Pairs) -> Reading:
        """Apply the `header_names` and `envelope_reader` options to a record, and return the result.

        If the record is an envelope around the original message, this also sets the original key and value on `record`.
        """
        readable = [(name, to_readable(header)) for name, header in pairs]
        value = record.value()
        reading = self.custom_format.read(value or b"", record.key(), readable, may_be_envelope=value is not None)
        if reading.is_unwrapped:
            record.set_key(reading.key)
            record.set_value(reading.body)
        return reading

    def _link_to_letter(
        self, message: ImportedMessage, recovery: _Recovery, diagnosis: Diagnosis, headers: Mapping[str, Any]
    ) -> ImportedMessage:
        """Link a failed recovery to its existing letter, by returning `message` with that letter's token and identity.

        The recovery's headers alone are no proof. A consumer can copy them to other records, and another consumer group
        can fail on the same record. So `message` is returned unchanged if its key, topic or consumer group differs from
        the recovery's.

        Args:
            message: The newly imported failure.
            recovery: The value of the record's `LETTER_HEADER`.
            diagnosis: The topic and consumer group in which the record says that it failed.
            headers: The last value of each header.
        """
        if recovery.key_digest != _digest_key(to_bytes(message.properties.get("key"))):
            return message
        consumer = self._find_consumer(message.properties)
        is_custom_format = message.likeness is not None  # Only a custom format sets this hash of the contents.
        if is_custom_format and consumer and not consumer.uses_original_topic and diagnosis.topic == consumer.topic:
            # Custom code may report the original topic even for a record from the replay topic, so ignore the topic.
            diagnosis = replace(diagnosis, topic="")
        # A failure in another topic is a different record, to which a framework has copied the recovery's headers.
        if diagnosis.topic not in ("", recovery.topic):
            return message
        intended_group = headers.get(GROUP_HEADER)
        if not diagnosis.group:
            # The record names no group. If another group reads the topic too, either may have failed, so only warn.
            consumers = self.consumers[message.imported_from]
            groups = {consumer.group for consumer in consumers if consumer.topic == recovery.topic}
            if groups - {str(intended_group)}:
                return replace(message, warnings=[*message.warnings, UNKNOWN_GROUP_WARNING])
        elif diagnosis.group != intended_group:
            return message
        if isinstance(token := headers.get(TOKEN_HEADER), str):
            message = replace(message, token=token)
        # Without a topic, this may still be another record with copied headers, so `message` keeps its own identity.
        # The token then links it to the letter only if the two have the same body.
        if not diagnosis.topic:
            return message
        return replace(message, identity=recovery.identity, type=recovery.type)

    def update_route(
        self,
        route: Route,
        dead_letter_queue: str,  # noqa: ARG002 - part of the interface
        headers: Mapping[str, Any],  # noqa: ARG002
        properties: Mapping[str, Any],
    ) -> Route:
        """Return `route` with the destination that the `topics` option gives for the record's consumer, if any.

        The topic in the record's own headers is never used as the destination, because any producer can write headers.

        In the result, `configured` is the destination or "", and `doubt` is a warning for the operator or "".
        """
        route = route._replace(configured="", doubt="", rules_digest=self.rules_digest)
        consumer = None if properties.get("may_be_deletion") else self._find_consumer(properties)
        if consumer and consumer.uses_original_topic:
            doubt = (
                f'Recovery sends this record to its original topic "{consumer.topic}", so every consumer group gets '
                "it again. If that topic is compacted, it also replaces any newer value of its key."
            )
            route = route._replace(doubt=doubt)
        return route._replace(configured=consumer.destination) if consumer else route

    def _find_consumer(self, properties: Mapping[str, Any]) -> ListedConsumer | None:
        """Return the entry of the `topics` option for the consumer in which a letter failed.

        An entry of the letter's dead-letter topic matches if it has the group and the original topic in the letter's
        `properties`. An unknown group or topic matches any entry. Return None if no entry matches, or if several do.
        """
        topic, group = properties.get("original_topic"), properties.get("consumer_group")
        # A failed recovery may name the consumer's replay topic (`destination`) instead of its original topic.
        matches = {
            (consumer.group, consumer.destination): consumer
            for consumer in self.consumers.get(str(properties.get("topic")), ())
            if group in (None, consumer.group)
            and (topic in (None, consumer.topic) or (topic == consumer.destination and properties.get("is_recovery")))
        }
        return next(iter(matches.values())) if len(matches) == 1 else None

    def _get_group(self, destination: str, properties: Mapping[str, Any]) -> str | None:
        """Return the consumer group that a recovery sent to `destination` is meant for.

        Return None if the `topics` option does not allow that destination for the letter with these `properties`.
        """
        # A replay topic has one group. It is allowed if the letter failed in that group, or names no group.
        if group := self.replay_groups.get(destination):
            return group if properties.get("consumer_group", group) == group else None
        consumer = self._find_consumer(properties)
        # The only other allowed destination is the original topic of a consumer that sets `use_original_topic`.
        return consumer.group if consumer and consumer.destination == destination else None

    def accepts_receipt(self, destination: str, properties: Mapping[str, Any], consumer_group: str) -> bool:
        """Accept a receipt only from the letter's own consumer group, because other groups may get the record too."""
        return consumer_group == (properties.get("consumer_group") or self._get_group(destination, properties))

    def redeliver(self, message: Redelivery) -> None:
        message = self._read_letter(message)
        properties = message.properties
        topic = message.destination
        if (group := self._get_group(topic, properties)) is None:
            raise Terminal(f'The option "topics" does not list "{topic}" for the consumer group of this letter.')
        key = to_bytes(properties.get("key"))
        recovery = _Recovery(message.identity or "", message.type, topic, _digest_key(key))
        recovery_headers = {TOKEN_HEADER: message.token, GROUP_HEADER: group, LETTER_HEADER: json.dumps(recovery)}
        application_headers = get_application_headers(message.headers)
        headers = to_pairs(application_headers | recovery_headers, properties.get("header_order", ()))
        # A tombstone is stored with an empty body. Send it as a tombstone again, unless it has been given a body.
        value = None if properties.get("is_tombstone") and not message.body else message.body
        try:
            transport.get_producer(self.servers, self.client).send(topic, key=key, value=value, headers=headers)
        except transport.TopicUnavailable as error:
            raise Terminal(str(error)) from error

    def _read_letter(self, message: Redelivery) -> Redelivery:
        """Return the letter with the current `header_names` and `envelope_reader` options applied.

        Raises:
            Terminal: The envelope reader failed, or the message names an unexpected original topic.
        """
        properties = dict(message.properties)
        pairs = to_pairs(message.headers, properties.get("header_order", ()))
        readable = [(name, to_readable(value)) for name, value in pairs]
        consumers = self.consumers.get(str(properties.get("topic")), ())
        # Besides the destination itself, the message may name these topics as the place where it failed.
        origins = [consumer.topic for consumer in consumers if consumer.destination == message.destination]
        reading = self.custom_format.read_letter(message, to_bytes(properties.get("key")), readable, origins)
        if not reading.is_custom:
            return message
        properties |= {"key": reading.key, "header_order": [name for name, _value in reading.headers]}
        if reading.consumer_group:
            properties.setdefault("consumer_group", reading.consumer_group)
        headers = to_mapping(_encode_headers(reading))
        return replace(message, body=reading.body, headers=headers, properties=properties)

    def close(self) -> None:
        transport.close_all()


def _identify_original(
    record: Message, diagnosis: Diagnosis, headers: Mapping[str, Any], consumer: ListedConsumer | None
) -> tuple[str, str] | None:
    """Return two strings, (identity, variant), that are the same for all dead-letter copies of one failed record.

    A consumer may dead-letter a record, crash before committing its offset, and then dead-letter the record again. With
    the same two strings, both copies become one letter.

    Return None if the consumer group or the record's original position is unknown.
    """
    group = diagnosis.group or (consumer.group if consumer else "")
    if not (group and is_topic_name(diagnosis.topic)) or None in (diagnosis.partition, diagnosis.offset):
        return None
    # Use the original record's timestamp, which is the same for all copies. With `has_failure_time`, the dead-letter
    # record has the time of the failure instead, so take the original timestamp from the headers.
    timestamp = diagnosis.timestamp if diagnosis.has_failure_time else record.timestamp()[1]
    # The identity is the original "topic/partition/offset". That alone could match a different record, because any
    # producer can write these headers and a recreated topic reuses offsets. The variant tells such records apart.
    variant = repr((record.topic(), group, timestamp, record.key(), record.value() is None, headers))
    return f"{diagnosis.topic}/{diagnosis.partition}/{diagnosis.offset}", variant


def _warn_of_copies(messages: Sequence[ImportedMessage]) -> list[ImportedMessage]:
    """Return the messages, with a warning added to each one whose recovery token is not in the database.

    Such a message is a failed recovery that cannot reopen its letter, so the new letter may duplicate the old one.
    """
    issued = find_tokens(message.token for message in messages)
    return [
        replace(message, warnings=[*message.warnings, UNKNOWN_RECOVERY_WARNING])
        if message.token and parse_token(message.token) not in issued
        else message
        for message in messages
    ]


def _build_properties(record: Message, diagnosis: Diagnosis, *, is_recovery: bool) -> dict[str, Any]:
    """Return the Kafka details to store with a letter, such as its key and position. None and False are omitted."""
    key = record.key()
    properties: dict[str, Any] = {
        "key": to_readable(key),
        # A key of 4 or 8 bytes may be a number from Java's IntegerSerializer or LongSerializer.
        "key_number": int.from_bytes(key, signed=True) if key and len(key) in (4, 8) else None,
        "topic": record.topic(),
        "partition": record.partition(),
        "offset": record.offset(),
        "original_topic": diagnosis.topic or None,
        "original_partition": diagnosis.partition,
        "original_offset": diagnosis.offset,
        "consumer_group": diagnosis.group or None,
        "is_tombstone": record.value() is None,
        # A tombstone without failure headers may only be meant to delete a key from the dead-letter topic.
        "may_be_deletion": record.value() is None and not (diagnosis.failure or diagnosis.topic),
        "is_recovery": is_recovery,
    }
    return {name: value for name, value in properties.items() if value is not None and value is not False}


def _choose_failure_time(record: Message, diagnosis: Diagnosis, reader: Reader) -> datetime:
    """Return the failure time to store for a record, and save it in the reader's cursor.

    Some frameworks set the record's timestamp to the time of the failure. For other records, the current time is used.

    Letters with the same key are recovered in the order of their failure times. To preserve Kafka's order, the result
    is always later than the time of the partition's previous record.
    """
    now = time.time()
    _timestamp_type, milliseconds = record.timestamp()
    partition = str(record.partition())
    # Also use the timestamp for a record that may have been imported before. Its personal data may have been erased
    # since. With the current time, the record would look newer than the erasure, and bring that data back.
    uses_timestamp = diagnosis.has_failure_time or reader.may_have_imported(record)
    seconds = min(milliseconds / 1000, now) if uses_timestamp and milliseconds > 0 else now
    cursor = reader.topics[str(record.topic())]
    previous_seconds = cursor["failed_at"].get(partition, 0)
    seconds = max(seconds, previous_seconds + 0.000_002)  # A datetime is rounded to whole microseconds.
    cursor["failed_at"][partition] = seconds
    return datetime.fromtimestamp(seconds, UTC)


def _read_recovery(headers: Mapping[str, Any]) -> _Recovery | None:
    """Parse the `LETTER_HEADER` of a record. Return None if it is missing or malformed."""
    if isinstance(text := headers.get(LETTER_HEADER), str):
        with suppress(ValueError, RecursionError):
            match json.loads(text):
                case [str(identity), str(message_type), str(topic), str(key_digest)]:
                    return _Recovery(identity, message_type, topic, key_digest)
    return None


def _ignore_original_topic(reading: Reading, consumer: ListedConsumer | None) -> Reading:
    """Return `reading` with an empty `origin` if the record says that it failed in the consumer's original topic.

    For example, a recovery fails in "orders-replay", but the team's dead-letter code always reports "orders". If that
    origin were kept, it would differ from the letter's destination, and the record would not be matched to the letter.
    """
    return replace(reading, origin="") if consumer and reading.origin == consumer.topic else reading


def _build_order_property(names: Sequence[str], application_headers: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the `header_order` property, with which a recovery restores the order of the headers.

    Return {} if there are fewer than two application headers.
    """
    order = [name for name in names if name in application_headers]
    return {"header_order": order} if len(order) > 1 else {}


def _encode_headers(reading: Reading) -> Pairs:
    return [(name, to_bytes(value)) for name, value in reading.headers]


def _digest_key(key: bytes | None) -> str:
    return "" if key is None else sha256(key).hexdigest()[:16]
