"""Set up Kafka topics with dead letters, for the tests of the Kafka connector.

`KafkaSource` works with a real broker, or with librdkafka's mock cluster, which needs no Java.
"""

import itertools
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from struct import pack
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from uuid import uuid4

from confluent_kafka import Message, Producer, TopicCollection
from confluent_kafka.admin import AdminClient

from tests.support.kafka import Broker, read_records
from tests.support.workers import TIMEOUT

TRACE = (
    "org.springframework.kafka.listener.ListenerExecutionFailedException: Listener failed\n"
    "\tat org.springframework.kafka.listener.KafkaMessageListenerContainer.run(KafkaMessageListenerContainer.java:9)\n"
    "Caused by: shop.CardDeclined: The card was declined\n"
    "\tat shop.Billing.charge(Billing.java:42)\n"
)
Headers = Sequence[tuple[Any, Any]]
_offsets = itertools.count()


class MockAdminClient(AdminClient):
    """An `AdminClient` that works with librdkafka's mock cluster.

    The real `describe_topics` waits for a controller, which the mock cluster does not have. This class uses a topic's
    name as its ID, and reports no configuration.
    """

    def describe_topics(self, topics: TopicCollection, **_options: Any) -> dict[str, Future[Any]]:
        futures = {name: Future() for name in topics.topic_names}
        for name, future in futures.items():
            partitions = self.list_topics(name, timeout=TIMEOUT).topics[name].partitions
            future.set_result(SimpleNamespace(topic_id=name, partitions=partitions.values()))
        return futures

    def describe_configs(self, *_resources: Any, **_options: Any) -> dict[Any, Future[Any]]:
        return {}


@contextmanager
def run_mock_cluster() -> Iterator[str]:
    """Start a mock Kafka cluster and yield its address. Its topics have four partitions, and cannot be deleted."""
    owner = Producer({"test.mock.num.brokers": 1, "log_level": 0})  # The cluster ends with this client.
    (broker,) = owner.list_topics(timeout=TIMEOUT).brokers.values()
    with patch("deadletters.contrib.kafka.reader.AdminClient", MockAdminClient):
        yield f"{broker.host}:{broker.port}"


def build_spring_headers(topic: str, group: str = "billing") -> list[tuple[str, Any]]:
    """Return the headers that Spring Kafka adds to a record of `topic` when it dead-letters the record.

    Each call uses a new original offset, so the headers describe a different record.
    """
    return [
        ("kafka_dlt-exception-stacktrace", TRACE),
        ("kafka_dlt-original-topic", topic),
        ("kafka_dlt-original-partition", pack(">i", 1)),
        ("kafka_dlt-original-offset", pack(">q", next(_offsets))),
        ("kafka_dlt-original-consumer-group", group),
    ]


class KafkaSource:
    """The topics of the consumer group "billing", with methods that make records fail.

    This class implements `connector_sources.Source`, which documents the methods that the contract tests call. It
    writes dead letters as Spring Kafka would. `test_kafka_frameworks.py` tests with Spring Kafka itself.

    Attributes:
        broker: The real broker, or None if `servers` is the address of a mock cluster.
        topic: The topic that the group consumes.
        dead_letter_topic: The topic to which failed records are written.
        queue: The replay topic, to which the connector sends recoveries.
        consumer: The group's entry in the connector's `topics` option.
    """

    def __init__(self, servers: str, broker: Broker | None = None) -> None:
        self.servers, self.broker = servers, broker
        self.producer = Producer({"bootstrap.servers": servers, "partitioner": "murmur2_random", "log_level": 0})
        self.topic = f"orders-{uuid4().hex[:8]}"
        self.dead_letter_topic = f"{self.topic}-dlt"
        self.queue = f"{self.topic}-replay"
        for name in (self.topic, self.dead_letter_topic, self.queue):
            self.create_topic(name)
        self.consumer = {"group": "billing", "topic": self.topic, "replay_topic": self.queue}
        options = {"servers": servers, "topics": {self.dead_letter_topic: [self.consumer]}}
        self.config = {"BACKEND": "deadletters.contrib.kafka.KafkaConnector", "OPTIONS": options}
        self.invalid_options: list[dict[str, Any]] = [{"client": {"sasl.pasword": "hunter2"}}]
        if broker:
            wrong_password = broker.secure_options | {"sasl.password": "hunter2"}
            self.invalid_options += [
                {"topics": {f"{self.topic}-missing": []}},
                {"servers": broker.secure_servers, "client": wrong_password},
                {"servers": "127.0.0.1:1"},
            ]
        self._consumed_positions: set[tuple[Any, ...]] = set()

    def create_topic(self, name: str, **config: str) -> None:
        if self.broker:
            self.broker.create_topic(name, 4, config)
        else:
            self.producer.list_topics(name, timeout=TIMEOUT)  # The mock cluster creates a topic on first use.

    def write(self, value: bytes | None, key: bytes | None = None, headers: Headers = (), **options: Any) -> None:
        """Write a record to the dead-letter topic, with exactly these headers."""
        errors = []
        self.producer.produce(
            self.dead_letter_topic,
            value,
            key,
            headers=list(headers),
            on_delivery=lambda error, _record: errors.append(error),
            **options,
        )
        self.producer.flush(TIMEOUT)
        assert errors == [None]

    def write_with_header_name(self, name: bytes) -> None:
        """Write a record with a header named `name`, which may be invalid, to the dead-letter topic.

        Kafka clients send only valid header names, so this method builds a Produce request (version 3) by hand. It
        works only with the mock cluster, which does not verify checksums.
        """

        def with_length(data: bytes) -> bytes:
            return bytes([2 * len(data)]) + data  # For lengths below 64, a zigzag varint is one byte: 2 * length.

        # No attributes, zero timestamp and offset deltas, a null key, the value "{}", and one header.
        record = with_length(b"\0\0\0\1" + with_length(b"{}") + b"\2" + with_length(name) + with_length(b"x"))
        # The batch header: format version 2, a zero checksum, no producer ID, and one record.
        content = pack(">ibIhiqqqhii", -1, 2, 0, 0, 0, 0, 0, -1, -1, -1, 1) + record
        batch = pack(">qi", 0, len(content)) + content
        topic = self.dead_letter_topic.encode()
        # API key 0 (Produce), version 3, acks=1, a timeout of 1000 ms, and one topic.
        request = pack(">hhihhhiih", 0, 3, 1, -1, -1, 1, 1000, 1, len(topic)) + topic
        request += pack(">iii", 1, 0, len(batch)) + batch  # One partition, number 0.
        host, port = self.servers.split(":")
        with socket.create_connection((host, int(port)), TIMEOUT) as connection:
            connection.sendall(pack(">i", len(request)) + request)
            assert connection.recv(1000)

    def fail(self, value: bytes | None, key: bytes | None = None, headers: Headers = (), **options: Any) -> None:
        """Write a record to the dead-letter topic, with the headers that say that it failed in `self.topic`."""
        self.write(value, key, [*headers, *build_spring_headers(self.topic)], **options)

    def add_failures(self, count: int) -> list[bytes]:
        # Alternate between JSON that would change if it were re-encoded, and bytes that are not UTF-8.
        bodies = [b"\xff\x00%d" % n if n % 2 else b'{"z": %d,  "a": 1.50}' % n for n in range(count)]
        for number, body in enumerate(bodies):
            self.fail(body, b"order-%d" % number)
        return bodies

    def fail_redelivered(self) -> None:
        for record in self.consume():
            self.write(record.value(), record.key(), [*record.headers(), *build_spring_headers(self.queue)])

    def remove_work_queue(self) -> None:
        assert self.broker
        self.broker.delete_topic(self.queue)

    def count_unacknowledged(self) -> int:
        return 0  # The connector keeps its offsets in our database.

    def take_redelivered(self) -> list[bytes]:
        return [record.value() for record in self.consume()]

    def consume(self, topic: str = "") -> list[Message]:
        """Return the records of `topic` that no earlier call has returned. The default is the replay topic."""
        records = read_records(self.servers, topic or self.queue)
        by_position = {(record.topic(), record.partition(), record.offset()): record for record in records}
        new = [record for position, record in by_position.items() if position not in self._consumed_positions]
        self._consumed_positions.update(by_position)
        return new

    def close(self) -> None:
        del self.producer
