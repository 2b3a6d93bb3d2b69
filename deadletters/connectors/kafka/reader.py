"""Read dead-letter topics from the offsets in the import's cursor, and notice records that can no longer be read.

The reader joins no consumer group and commits nothing to Kafka. Its offsets are saved in the transaction that stores
the letters, so they are right after a crash, and after the database has been restored from a backup.
"""

import time
from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import closing
from copy import deepcopy
from typing import Any, NamedTuple, TypedDict

from deadletters.connectors import ConnectorError
from queues.conf import conf
from queues.transports.kafka import ConnectionErrors, describe_topic_error

# isort: split
# The transport explains the error if this package is missing.
from confluent_kafka import (
    Consumer,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Message,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, OffsetSpec

BATCH_BYTES = 8 * 1024 * 1024
SILENCE_SECONDS = 20
"""How long Kafka may send nothing although records remain. It is well below the import's lease."""
POLL_SECONDS = 0.2
WARNING_SECONDS = 7 * 24 * 3600
MAX_WARNINGS = 10

_CONSUMER_DEFAULTS = {
    "group.id": "deadletters",  # librdkafka requires one.
    "fetch.wait.max.ms": 100,
    "fetch.max.bytes": BATCH_BYTES,
    "queued.max.messages.kbytes": BATCH_BYTES // 1024,
    "fetch.queue.backoff.ms": 10,
}
_CONSUMER_GUARANTEES = {
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "enable.partition.eof": True,
    "auto.offset.reset": "error",  # Any other value would skip deleted records silently.
    "isolation.level": "read_committed",
}

Partition = tuple[str, int]


class RecordPosition(NamedTuple):
    offset: int
    leader_epoch: int | None


class TopicCursor(TypedDict):
    """How far a topic has been imported. Partitions are keyed by their number as text, because this is JSON.

    Attributes:
        id: Kafka's ID of the topic, which changes if the topic is recreated.
        offsets: The next offset of each partition.
        last_records: The `RecordPosition` of the last record that was read from each partition.
        failed_at: The latest time of a failure in each partition, in seconds since the epoch.
    """

    id: str
    offsets: dict[str, int]
    last_records: dict[str, Sequence[Any]]
    failed_at: dict[str, float]


class Reader:
    """One import's pass through the topics.

    Attributes:
        topics: The cursors by topic. Those of topics that are no longer listed are kept.
        losses: When each loss of records was noticed, by its description.
        destination_errors: Why letters could not be sent to some topics.
        ends: For each partition that has records to read, the offset at which this pass ends.
        errors: Why some topics cannot be read.
        has_open_transaction: Further records wait for a transaction to end.
    """

    def __init__(self, config: Mapping[str, Any], cursor: Any) -> None:
        saved = deepcopy(cursor or {})
        self.topics: dict[str, TopicCursor] = saved.get("topics", {})
        self.losses: dict[str, float] = {
            text: at for text, at in saved.get("losses", {}).items() if at > time.time() - WARNING_SECONDS
        }
        self.ends: dict[Partition, int] = {}
        self.errors: list[str] = []
        self.destination_errors: list[str] = []
        self.has_open_transaction = False
        self._starts: dict[Partition, int] = {}
        self._unverified: dict[Partition, RecordPosition] = {}
        """The last imported record of each partition, until this pass has read it again."""
        self._connection_errors = ConnectionErrors()
        self._config = {**config, "error_cb": self._connection_errors}

    @property
    def cursor(self) -> dict[str, Any]:
        return deepcopy({"topics": self.topics, "losses": self.losses})

    @property
    def warnings(self) -> list[str]:
        return [*self.losses, *self.destination_errors]

    def count_pending(self) -> int:
        """Return at least the number of records to read. Transactions and compaction leave gaps in the offsets."""
        return sum(end - self._get_offset(partition) for partition, end in self.ends.items())

    def find_pending(self, topics: Collection[str], destinations: Collection[str]) -> None:
        """Compare the cursor with the offsets that Kafka has now, and check that the destinations exist.

        Raises:
            ConnectorError: librdkafka rejects a property.
        """
        admin, timeout = _create_client(AdminClient, self._config), conf().transport_timeout_seconds
        descriptions = {}
        futures = admin.describe_topics(TopicCollection([*topics, *destinations]), request_timeout=timeout)
        for topic in sorted(destinations):
            if (failure := futures[topic].exception()) and (advice := describe_topic_error(topic, failure.args[0])):
                self.destination_errors.append(f"Some letters cannot be recovered. {advice}")
        for topic in topics:
            try:
                descriptions[topic] = futures[topic].result()
            except KafkaException as error:
                admin.poll(0)
                self._add_error(topic, error.args[0])
        partitions = [(topic, each.id) for topic, found in descriptions.items() for each in found.partitions]
        self._starts = self._list_offsets(admin, partitions, OffsetSpec.earliest(), IsolationLevel.READ_UNCOMMITTED)
        written = self._list_offsets(admin, self._starts, OffsetSpec.latest(), IsolationLevel.READ_UNCOMMITTED)
        committed = self._list_offsets(admin, written, OffsetSpec.latest(), IsolationLevel.READ_COMMITTED)

        for topic, description in descriptions.items():
            self._check_identity(topic, str(description.topic_id))
        for partition, end in committed.items():
            self._check_offset(partition, max(end, written[partition]))
            self.has_open_transaction |= end < written[partition]
            if self._get_offset(partition) < end:
                self.ends[partition] = end

    def _list_offsets(
        self, admin: AdminClient, partitions: Collection[Partition], spec: OffsetSpec, level: IsolationLevel
    ) -> dict[Partition, int]:
        if not partitions:
            return {}
        request = {TopicPartition(*partition): spec for partition in partitions}
        futures = admin.list_offsets(request, isolation_level=level, request_timeout=conf().transport_timeout_seconds)
        offsets = {}
        for key, future in futures.items():
            try:
                offsets[key.topic, key.partition] = future.result().offset
            except KafkaException as error:
                self._add_error(key.topic, error.args[0])
        return offsets

    def _check_identity(self, topic: str, topic_id: str) -> None:
        saved = self.topics.get(topic)
        if saved and saved["id"] == topic_id:
            return
        if saved:
            self._add_loss(
                f'The topic "{topic}" was recreated, and is imported from its beginning. Records that the old topic '
                "got after its last import are lost."
            )
        self.topics[topic] = TopicCursor(id=topic_id, offsets={}, last_records={}, failed_at={})

    def _check_offset(self, partition: Partition, end: int) -> None:
        """Move a saved offset that is outside of its partition to the start."""
        (topic, number), start = partition, self._starts[partition]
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
        topic, number = partition
        self.topics[topic]["offsets"][str(number)] = self._starts[partition]
        self.topics[topic]["last_records"].pop(str(number), None)

    def read(self, batch_size: int) -> Generator[list[Message], None, None]:
        """Yield the pending records in batches. At each yield, `cursor` is that after the batch."""
        if not self.ends:
            return
        config = {**_CONSUMER_DEFAULTS, **self._config, **_CONSUMER_GUARANTEES}
        with closing(_create_client(Consumer, config)) as consumer:
            consumer.assign([TopicPartition(*partition, self._choose_start(partition)) for partition in self.ends])
            while self.ends:
                yield self._read_batch(consumer, batch_size)

    def _choose_start(self, partition: Partition) -> int:
        """Return the offset of the last imported record, to verify it, unless retention has deleted that record."""
        topic, number = partition
        if saved := self.topics[topic]["last_records"].get(str(number)):
            last = RecordPosition(*saved)
            if last.offset >= self._starts[partition]:
                self._unverified[partition] = last
                return last.offset
        return self._get_offset(partition)

    def _read_batch(self, consumer: Consumer, batch_size: int) -> list[Message]:
        records: list[Message] = []
        size, deadline = 0, time.monotonic() + SILENCE_SECONDS
        while self.ends and len(records) < batch_size and size < BATCH_BYTES:
            if (event := consumer.poll(POLL_SECONDS)) is not None and self._advance(consumer, event):
                records.append(event)
                size += len(event)
            if time.monotonic() > deadline:
                if not records:
                    self.errors.append(self._connection_errors.describe(KafkaError(KafkaError._TIMED_OUT)))
                    self.ends.clear()
                break
        return records

    def _advance(self, consumer: Consumer, event: Message) -> bool:
        """Update the cursor. Return True for a new record, and False for the end of a partition or an error."""
        topic, number, offset, error = event.topic(), event.partition(), event.offset(), event.error()
        # An error without a partition concerns the unused consumer group, or a connection that librdkafka reopens.
        if topic is None or number is None or (topic, number) not in self.ends:
            return False
        if offset is None or (error and error.code() != KafkaError._PARTITION_EOF):
            self._add_error(topic, error or KafkaError(KafkaError._BAD_MSG))
            del self.ends[topic, number]
            return False
        if not error:
            position = RecordPosition(offset, event.leader_epoch())
            if last := self._unverified.pop((topic, number), None):
                if position.leader_epoch != last.leader_epoch:
                    self._restart_replaced(consumer, (topic, number))
                    return False
                if position == last:
                    return False
            self.topics[topic]["last_records"][str(number)] = position
        next_offset = self.topics[topic]["offsets"][str(number)] = offset if error else offset + 1
        if next_offset >= self.ends[topic, number]:
            del self.ends[topic, number]
        return not error

    def _restart_replaced(self, consumer: Consumer, partition: Partition) -> None:
        """Read a partition again whose last imported record is gone, and which has had another leader since.

        A leader that lacks some records, as after an unclean election, gives their offsets to new ones. Only an
        offset together with its leader epoch identifies a record and all before it (KIP-101).
        """
        topic, number = partition
        self._add_loss(
            f'Partition {number} of "{topic}" no longer has the last record that was imported, and other records may '
            "have taken its place. It is imported again from its beginning."
        )
        self._rewind(partition)
        consumer.seek(TopicPartition(topic, number, self._starts[partition]))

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
        self.losses = dict(sorted(self.losses.items(), key=lambda item: item[1])[-MAX_WARNINGS:])


def _create_client(client_class: Any, config: Mapping[str, Any]) -> Any:
    try:
        return client_class(dict(config))
    except KafkaException as error:
        raise ConnectorError(f"The Kafka client is misconfigured: {error.args[0].str()}") from error
