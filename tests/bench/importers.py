"""The importers that `imports.py` compares. Each runs as a process, which prints what it has measured."""

import json
import re
import resource
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from uuid import NAMESPACE_OID, uuid5, uuid7

import django
from django.db import connection, transaction
from kombu import Connection

from tests.bench.harness import timed

_INSERT_SQL = """
WITH letters AS (
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, stream_id, message_type, destination, envelope, metadata,
           envelope_raw, envelope_bytes, origin, failure_reason, error_text, error_line, cause, attempts_when_dlq,
           generation, error_fingerprint, error_fingerprint_version)
    SELECT m.id, 'bare', gen_random_uuid(), m.stream_id, 'shop.ChargeCard', 'orders',
           jsonb_build_object('event_data', convert_from(m.body, 'UTF8')::jsonb), m.metadata, m.body, length(m.body),
           '{"label": "Broker"}', 17, m.error, split_part(m.error, E'\\n', 1), 'imported', 1, '', '0123456789abcdef', 4
      FROM ROWS FROM (jsonb_to_recordset(%s) AS (id uuid, stream_id uuid, metadata jsonb, error text),
                      unnest(%s::bytea[])) AS m(id, stream_id, metadata, error, body)
    RETURNING dead_letter_id, error_text
)
INSERT INTO deadletters_occurrences (dead_letter_id, number, generation, cause, failure_reason, error_text, attempts)
SELECT dead_letter_id, 1, '', 'imported', 17, error_text, 1 FROM letters
"""


def import_rabbitmq(url: str, queue: str, count: int) -> None:
    from deadletters.connectors.importing.importer import run_import
    from deadletters.contrib.rabbitmq.connector import RabbitMQConnector

    run_import(RabbitMQConnector("rabbitmq", url=url, queues=[queue]))


def consume_rabbitmq(url: str, queue: str, count: int) -> None:
    from deadletters.contrib.rabbitmq.connector import BATCH_SIZE

    with Connection(url) as broker:
        channel, batch = broker.channel(), []
        channel.basic_qos(0, 2 * BATCH_SIZE, False)
        channel.basic_consume(queue, callback=batch.append)
        while count:
            while len(batch) < min(BATCH_SIZE, count):
                broker.drain_events(timeout=60)
            rows = [{"id": uuid7(), "metadata": message.properties, "error": "Rejected"} for message in batch]
            with transaction.atomic():
                insert_letters(rows, [message.body for message in batch])
            channel.basic_ack(batch[-1].delivery_tag, multiple=True)
            count -= len(batch)
            batch.clear()


def import_kafka(servers: str, topic: str, count: int) -> None:
    from deadletters.connectors.importing.importer import run_import
    from deadletters.contrib.kafka import KafkaConnector

    consumer = {"group": "billing", "topic": "orders", "replay_topic": "orders-billing-replay"}
    run_import(KafkaConnector("kafka", servers=servers, topics={topic: [consumer]}))


def consume_kafka(servers: str, topic: str, count: int) -> None:
    from confluent_kafka import Consumer, TopicPartition

    from deadletters.contrib.kafka.connector import BATCH_SIZE
    from deadletters.models import ConnectorState

    state = ConnectorState.objects.create(name="bare", cursor={})
    # By default, librdkafka pauses for a second whenever its buffer is full.
    config = {"bootstrap.servers": servers, "group.id": "bench", "fetch.queue.backoff.ms": 10}
    with closing(Consumer({**config, "enable.auto.commit": False})) as consumer:
        partitions = consumer.list_topics(topic, timeout=60).topics[topic].partitions
        consumer.assign([TopicPartition(topic, number, 0) for number in partitions])
        while count:
            records = consumer.consume(min(BATCH_SIZE, count), timeout=60)
            assert records
            state.cursor |= {str(record.partition()): record.offset() + 1 for record in records}
            with transaction.atomic():
                insert_letters([describe_record(record) for record in records], [record.value() for record in records])
                state.save(update_fields=["cursor"])
            count -= len(records)


def describe_record(record: Any) -> dict[str, Any]:
    key = record.key().decode()
    headers = {name: value.hex() if b"\0" in value else value.decode() for name, value in record.headers()}
    properties = {"key": key, "topic": record.topic(), "partition": record.partition(), "offset": record.offset()}
    return {
        "id": uuid7(),
        "stream_id": uuid5(NAMESPACE_OID, key),
        "metadata": {"headers": headers, "properties": properties},
        "error": headers["kafka_dlt-exception-stacktrace"],
    }


def insert_letters(rows: Sequence[Mapping[str, Any]], bodies: Sequence[bytes]) -> None:
    with connection.cursor() as cursor:
        cursor.execute(_INSERT_SQL, [json.dumps(rows, default=str), bodies])


def index_letters() -> None:
    """Group and index the imported letters, as the periodic work does."""
    from deadletters.groups.refingerprint import update_groups
    from deadletters.letters import search_index

    update_groups()
    search_index.update_index(3600)
    assert not search_index.has_stale_rows()


def get_peak_megabytes() -> float:
    if sys.platform == "darwin":
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 2**20
    # On Linux, ru_maxrss is never below the memory of the parent process.
    return int(re.findall(r"VmHWM:\s+(\d+) kB", Path("/proc/self/status").read_text())[0]) / 2**10


if __name__ == "__main__":
    django.setup()
    name, address, queue, size = sys.argv[1:]
    seconds = timed(partial(globals()[name], address, queue, int(size)))
    index_seconds = timed(index_letters) if name.startswith("import_") else 0
    print(json.dumps([seconds, index_seconds, get_peak_megabytes()]))
