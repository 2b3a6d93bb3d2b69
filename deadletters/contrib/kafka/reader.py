"""Read new records from Kafka's dead-letter topics, and detect records that were lost before they were imported.

The reader joins no consumer group and commits nothing to Kafka. Its offsets are in the import's *cursor*, a JSON value
that is saved in the transaction that stores the letters. The offsets therefore match the stored letters even after a
crash, or after the database has been restored from a backup.

Kafka can invalidate a saved offset in three ways:

- Retention deletes records that have not been imported yet.
- The topic is recreated.
- A partition gets a new leader that lacks the latest records, and reuses their offsets. To detect this, the reader
  fetches the last imported record again, and checks that its leader epoch (Kafka's counter of leader changes) is the
  saved one.

In each case, the reader adds a warning and *rewinds*: it reads the partition again from its first record.
"""

import time
from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import closing, suppress
from copy import deepcopy
from operator import methodcaller
from typing import Any, NamedTuple, TypedDict

from deadletters.connectors import ConnectorError
from deadletters.contrib.kafka.headers import Pairs
from deadletters.contrib.kafka.transport import ConnectionErrors, describe_topic_error
from queues.conf import conf

# isort: split
# Keep this import last. If confluent-kafka is missing, `transport` raises a more helpful error first.
from confluent_kafka import (
    Consumer,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Message,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource, OffsetSpec, ResourceType

BATCH_BYTES = 8 * 1024 * 1024
HEADER_OVERHEAD_BYTES = 64
"""Added to the size of each header, because even an empty header takes memory."""
SILENCE_SECONDS = 20
"""The time limit for reading one batch, well below the import's lease. Getting no record in this time is an error."""
POLL_SECONDS = 0.2
WARNING_SECONDS = 7 * 24 * 3600
"""How long a warning about lost records is shown."""
MAX_WARNINGS = 10

_CONSUMER_DEFAULTS = {
    "group.id": "deadletters",  # librdkafka requires one.
    "fetch.wait.max.ms": 100,
    "fetch.max.bytes": BATCH_BYTES,
    "queued.max.messages.kbytes": BATCH_BYTES // 1024,
    "fetch.queue.backoff.ms": 10,
}
# Unlike the defaults above, these properties cannot be overridden by the connector's `client` option.
_CONSUMER_GUARANTEES = {
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "enable.partition.eof": True,
    "auto.offset.reset": "error",  # Any other value would skip deleted records silently.
    "isolation.level": "read_committed",
}

Partition = tuple[str, int]
"""A topic name and a partition number."""
Record = tuple[Message, Pairs | None]
"""A record and its headers. The headers are None if they cannot be decoded."""


class RecordPosition(NamedTuple):
    """A record's offset and leader epoch, which together identify the record within its partition.

    The offset alone is not enough: a new leader that lacks the latest records reuses their offsets (KIP-101).
    """

    offset: int
    leader_epoch: int | None


class TopicCursor(TypedDict):
    """How far a topic has been imported. Partitions are keyed by their number as text, because this is JSON.

    Attributes:
        id: Kafka's ID of the topic, which changes if the topic is recreated.
        offsets: The next offset of each partition.
        last_records: The `RecordPosition` of the last record that was read from each partition.
        leader_epochs: The leader epoch of each partition when it was last read to its end.
        rewound_from: The `RecordPosition` that each partition had reached before its latest rewind.
        failed_at: The failure time that was given to each partition's last imported record, as a Unix time.
    """

    id: str
    offsets: dict[str, int]
    last_records: dict[str, Sequence[Any]]
    leader_epochs: dict[str, int | None]
    rewound_from: dict[str, Sequence[Any]]
    failed_at: dict[str, float]


class Reader:
    """Reads the dead-letter topics once, for one import. Call `find_pending` first, and then `read`.

    Attributes:
        topics: The cursor of each topic. Cursors of topics that are no longer configured are kept.
        losses: Maps each warning about lost records to the Unix time at which the loss was noticed.
        topic_warnings: Problems with the configuration of topics that do not stop the import.
        ends: The end offset of each partition that still has to be read. A finished partition is removed.
        errors: Messages that explain why some topics cannot be read.
        has_open_transaction: Some records cannot be read yet, because a producer's transaction is still open.
    """

    def __init__(self, config: Mapping[str, Any], cursor: Any) -> None:
        saved = deepcopy(cursor or {})
        self.topics: dict[str, TopicCursor] = saved.get("topics", {})
        self.losses: dict[str, float] = {
            text: noticed_at
            for text, noticed_at in saved.get("losses", {}).items()
            if noticed_at > time.time() - WARNING_SECONDS
        }
        self.ends: dict[Partition, int] = {}
        self.errors: list[str] = []
        self.topic_warnings: list[str] = []
        self.has_open_transaction = False
        self._starts: dict[Partition, int] = {}
        """The earliest offset that Kafka still has in each partition."""
        self._leader_epochs: dict[Partition, int | None] = {}
        """The current leader epoch of each partition, as Kafka reported it to `find_pending`."""
        self._unverified: dict[Partition, RecordPosition] = {}
        """The last imported record of each partition. It is removed once it has been fetched again and compared."""
        self._connection_errors = ConnectionErrors()
        self._config = {**config, "error_cb": self._connection_errors}

    @property
    def cursor(self) -> dict[str, Any]:
        return deepcopy({"topics": self.topics, "losses": self.losses})

    @property
    def warnings(self) -> list[str]:
        return [*self.losses, *self.topic_warnings]

    def count_pending(self) -> int:
        """Return an upper bound on the number of records to read. Transactions and compaction leave unused offsets."""
        return sum(end - self._get_offset(partition) for partition, end in self.ends.items())

    def find_pending(self, topics: Collection[str], destinations: Collection[str]) -> None:
        """Find the partitions that have to be read, by comparing the saved cursor with Kafka's current offsets.

        `topics` are the dead-letter topics. A topic that cannot be read adds a message to `errors`. `destinations` are
        the topics to which recoveries are sent. A missing destination adds a message to `warnings`.

        Raises:
            ConnectorError: librdkafka rejects a property.
        """
        admin = _create_client(AdminClient, self._config)
        timeout = conf().transport_timeout_seconds
        descriptions = {}
        futures = admin.describe_topics(TopicCollection([*topics, *destinations]), request_timeout=timeout)
        for topic in sorted(destinations):
            if (failure := futures[topic].exception()) and (advice := describe_topic_error(topic, failure.args[0])):
                self.topic_warnings.append(f"Some letters cannot be recovered. {advice}")
        for topic in topics:
            try:
                descriptions[topic] = futures[topic].result()
            except KafkaException as error:
                admin.poll(0)  # Run `error_cb`, so that the error message can include any connection error.
                self._add_error(topic, error.args[0])
        self._warn_of_compaction(admin, descriptions)
        partitions = [
            (topic, info.id) for topic, description in descriptions.items() for info in description.partitions
        ]
        # `written` ends after the last record. `committed` ends earlier if a producer's transaction is still open.
        starts = self._list_offsets(admin, partitions, OffsetSpec.earliest(), IsolationLevel.READ_UNCOMMITTED)
        written = self._list_offsets(admin, starts, OffsetSpec.latest(), IsolationLevel.READ_UNCOMMITTED)
        committed = self._list_offsets(admin, written, OffsetSpec.latest(), IsolationLevel.READ_COMMITTED)

        for topic, description in descriptions.items():
            self._check_identity(topic, str(description.topic_id))
        for partition, (end, _epoch) in committed.items():
            self._starts[partition] = starts[partition].offset
            self._leader_epochs[partition] = written[partition].leader_epoch
            self._check_offset(partition, max(end, written[partition].offset))
            self.has_open_transaction |= end < written[partition].offset
            self._plan_partition(partition, end)

    def _warn_of_compaction(self, admin: AdminClient, topics: Collection[str]) -> None:
        if not topics:
            return
        resources = [ConfigResource(ResourceType.TOPIC, topic) for topic in topics]
        futures = admin.describe_configs(resources, request_timeout=conf().transport_timeout_seconds)
        for resource, future in futures.items():
            with suppress(KafkaException):  # Skip this check if Kafka denies the DescribeConfigs permission.
                if (policy := future.result().get("cleanup.policy")) and "compact" in str(policy.value):
                    self.topic_warnings.append(
                        f'The dead-letter topic "{resource.name}" is compacted, so Kafka can delete a failure before '
                        "it is imported if a later record has the same key. Set its cleanup.policy to delete."
                    )

    def _plan_partition(self, partition: Partition, end: int) -> None:
        """Decide whether a partition needs reading. If so, add its `end` offset to `self.ends`.

        A partition needs reading if it has new records. It also needs reading if it has a new leader, to check that
        this leader still has the last imported record.
        """
        topic, number = partition
        cursor = self.topics[topic]
        saved = cursor["last_records"].get(str(number))
        last = RecordPosition(*saved) if saved else None
        if last and last.offset >= self._starts[partition]:  # Otherwise, retention has deleted it.
            self._unverified[partition] = last
        has_new_leader = cursor["leader_epochs"].get(str(number)) != self._leader_epochs[partition]
        if self._get_offset(partition) < end or (partition in self._unverified and has_new_leader):
            self.ends[partition] = end

    def _list_offsets(
        self, admin: AdminClient, partitions: Collection[Partition], spec: OffsetSpec, level: IsolationLevel
    ) -> dict[Partition, RecordPosition]:
        """Ask Kafka for the earliest or latest offset of each partition. Failed lookups go to `errors` instead."""
        if not partitions:
            return {}
        request = {TopicPartition(*partition): spec for partition in partitions}
        futures = admin.list_offsets(request, isolation_level=level, request_timeout=conf().transport_timeout_seconds)
        offsets = {}
        for key, future in futures.items():
            try:
                result = future.result()
                offsets[key.topic, key.partition] = RecordPosition(result.offset, result.leader_epoch)
            except KafkaException as error:
                self._add_error(key.topic, error.args[0])
        return offsets

    def _check_identity(self, topic: str, topic_id: str) -> None:
        """Keep a topic's saved cursor if its ID is unchanged. Start an empty cursor for a new or recreated topic."""
        saved = self.topics.get(topic)
        empty = TopicCursor(id=topic_id, offsets={}, last_records={}, leader_epochs={}, rewound_from={}, failed_at={})
        self.topics[topic] = empty
        if saved and saved["id"] == topic_id:
            self.topics[topic] |= saved
        elif saved:
            self._add_loss(
                f'The topic "{topic}" was recreated, and is imported from its beginning. Records that the old topic '
                "got after its last import are lost."
            )

    def _check_offset(self, partition: Partition, end: int) -> None:
        """Warn and rewind to the partition's first record if the saved offset is outside the range that Kafka has."""
        topic, number = partition
        start = self._starts[partition]
        offset = self.topics[topic]["offsets"].setdefault(str(number), start)
        if offset < start:
            self._add_loss(
                f'Kafka deleted up to {start - offset:,} records of "{topic}" before they were imported (partition '
                f"{number}, offsets {offset} to {start - 1}). Increase the topic's retention."
            )
        elif offset > end:
            self._add_loss(
                f'Partition {number} of "{topic}" ends at offset {end}, although it was imported up to {offset}. It '
                "is imported again from its beginning."
            )
        else:
            return
        self._rewind(partition)

    def _rewind(self, partition: Partition) -> None:
        """Move the cursor back to the partition's first record, and save the previous position in `rewound_from`."""
        topic, number = partition
        cursor = self.topics[topic]
        cursor["offsets"][str(number)] = self._starts[partition]
        cursor["failed_at"].pop(str(number), None)
        if last := cursor["last_records"].pop(str(number), None):
            cursor["rewound_from"][str(number)] = last

    def read(self, batch_size: int) -> Generator[list[Record]]:
        """Yield the pending records in batches. At each yield, `cursor` already points past the yielded batch."""
        if not self.ends:
            return
        config = {**_CONSUMER_DEFAULTS, **self._config, **_CONSUMER_GUARANTEES}
        with closing(_create_client(Consumer, config)) as consumer:
            offsets = {partition: self._get_offset(partition) for partition in self.ends}
            # Start at the last imported record, so that `_advance` can verify that Kafka still has it.
            offsets |= {partition: last.offset for partition, last in self._unverified.items()}
            consumer.assign([TopicPartition(*partition, offsets[partition]) for partition in self.ends])
            while self.ends:
                yield self._read_batch(consumer, batch_size)

    def may_have_imported(self, record: Message) -> bool:
        """Return True if the record may have been imported already, before its partition was rewound to the start."""
        cursor = self.topics[str(record.topic())]
        saved = cursor["rewound_from"].get(str(record.partition()))
        if not saved:
            return False
        last = RecordPosition(*saved)
        # A record is new if it lies beyond the old position, or if a later leader has written it at a reused offset.
        return (record.offset() or 0) <= last.offset and (record.leader_epoch() or 0) <= (last.leader_epoch or 0)

    def _read_batch(self, consumer: Consumer, batch_size: int) -> list[Record]:
        records: list[Record] = []
        size = 0
        deadline = time.monotonic() + SILENCE_SECONDS
        while self.ends and len(records) < batch_size and size < BATCH_BYTES:
            event = consumer.poll(POLL_SECONDS)
            if event is not None and self._advance(consumer, event):
                headers = _read_headers(event)
                records.append((event, headers))
                size += _measure(event, headers)
            if time.monotonic() > deadline:
                if not records:
                    self.errors.append(self._connection_errors.describe(KafkaError(KafkaError._TIMED_OUT)))
                    self.ends.clear()
                break
        return records

    def _advance(self, consumer: Consumer, event: Message) -> bool:
        """Move the cursor past one result of `consumer.poll`. Return True if the event is a new record to import.

        The event can also be an error, the end of a partition, or the last imported record, which is fetched again as a
        check. If a new leader has lost that record, the partition is read again from its start.
        """
        topic, number, offset, error = event.topic(), event.partition(), event.offset(), event.error()
        # Ignore events of finished partitions, and errors without a partition. Such errors concern the unused consumer
        # group, or a connection that librdkafka reopens by itself.
        if topic is None or number is None or (topic, number) not in self.ends:
            return False
        if offset is None or (error and error.code() != KafkaError._PARTITION_EOF):
            self._add_error(topic, error or KafkaError(KafkaError._BAD_MSG))
            del self.ends[topic, number]
            return False
        is_record = not error  # Otherwise the event marks the end of the partition.
        partition = (topic, number)
        cursor = self.topics[topic]
        leader_epoch = event.leader_epoch() if is_record else self._leader_epochs[partition]
        position = RecordPosition(offset, leader_epoch)
        last = self._unverified.pop(partition, None)
        # The first event of a partition should be the last imported record, `last`. If its leader epoch differs, a new
        # leader has reused that offset. A different offset alone is harmless, because compaction may have removed the
        # record.
        if last and position.leader_epoch != last.leader_epoch:
            self._add_loss(
                f'Partition {number} of "{topic}" no longer has the last record that was imported, and other '
                "records may have taken its place. It is imported again from its beginning."
            )
            self._rewind(partition)
            consumer.seek(TopicPartition(topic, number, self._starts[partition]))
            return False
        if is_record and position == last:  # This record was read again only to verify it.
            return False
        if is_record:
            cursor["last_records"][str(number)] = position
        next_offset = offset + 1 if is_record else offset
        cursor["offsets"][str(number)] = next_offset
        if next_offset >= self.ends[partition]:
            cursor["leader_epochs"][str(number)] = self._leader_epochs[partition]
            del self.ends[partition]
        return is_record

    def _get_offset(self, partition: Partition) -> int:
        topic, number = partition
        return self.topics[topic]["offsets"][str(number)]

    def _add_error(self, topic: str, error: KafkaError) -> None:
        if error.code() in (KafkaError._TIMED_OUT, KafkaError._TRANSPORT):
            text = self._connection_errors.describe(error)
        else:
            text = describe_topic_error(topic, error) or f'The topic "{topic}" cannot be read: {error.str()}'
        if text not in self.errors:
            self.errors.append(text)

    def _add_loss(self, text: str) -> None:
        self.losses[text] = time.time()
        oldest_first = sorted(self.losses.items(), key=lambda item: item[1])
        self.losses = dict(oldest_first[-MAX_WARNINGS:])


def _read_headers(record: Message) -> Pairs | None:
    """Return a record's headers, or None if a header name is not valid UTF-8. Call this only once per record."""
    try:
        # `methodcaller` works around a bug in confluent-kafka. For an invalid name, `headers()` returns a corrupt list
        # and leaves an exception pending. Python normally notices that, and raises `SystemError`. Once it has optimised
        # a direct call, however, it skips the check, and using the list crashes the process. A call through
        # `methodcaller` is always checked.
        return methodcaller("headers")(record) or []
    except UnicodeDecodeError, SystemError:
        return None


def _measure(record: Message, headers: Pairs | None) -> int:
    """Return the size in bytes of a record's key, value and headers.

    Unreadable headers (None) have an unknown size, so the record counts as `BATCH_BYTES`, which ends its batch.
    """
    if headers is None:
        return BATCH_BYTES
    header_bytes = sum(HEADER_OVERHEAD_BYTES + len(name.encode()) + len(value or b"") for name, value in headers)
    return len(record.key() or b"") + len(record) + header_bytes


def _create_client(client_class: Any, config: Mapping[str, Any]) -> Any:
    try:
        return client_class(dict(config))
    except KafkaException as error:
        raise ConnectorError(f"The Kafka client is misconfigured: {error.args[0].str()}") from error
