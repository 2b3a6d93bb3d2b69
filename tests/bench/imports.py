"""Importing a RabbitMQ dead-letter queue, against a bare loop that consumes it and inserts the same rows.

Each message has a 1 KB JSON body, an id and an `x-death` header. Both importers run in a process of their own, commit
batches of the same size and acknowledge after the commit. The bare loop neither deduplicates nor validates, and uses a
fixed error and fingerprint. Triggers write the count and search rows for both.
"""

import json
import os
import resource
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import django
from amqp import Message
from django.db import connection, transaction
from kombu import Connection
from uuid_utils.compat import uuid7

from tests.bench.harness import Bench, Sample, execute, timed
from tests.support.workers import eventually
from tests.system.worker import rabbitmq

QUEUE = "orders.dlq"
MAX_MEMORY_MB = 200

_INSERT_SQL = """
WITH letters AS (
    INSERT INTO wh_dead_letters (
           dead_letter_id, source_table, source_id, message_type, destination, envelope, metadata, envelope_raw,
           envelope_bytes, origin, failure_reason, error_text, error_line, cause, attempts_when_dlq, generation,
           error_fingerprint, error_fingerprint_version)
    SELECT m.id, 'bare', gen_random_uuid(), 'shop.ChargeCard', 'orders',
           jsonb_build_object('event_data', convert_from(m.body, 'UTF8')::jsonb), m.metadata, m.body, length(m.body),
           '{"label": "RabbitMQ"}', 17, 'Rejected', 'Rejected', 'imported', 1, '', '0123456789abcdef', 4
      FROM ROWS FROM (jsonb_to_recordset(%s) AS (id uuid, metadata jsonb), unnest(%s::bytea[])) AS m(id, metadata, body)
    RETURNING dead_letter_id
)
INSERT INTO deadletters_occurrences (dead_letter_id, number, generation, cause, failure_reason, error_text, attempts)
SELECT dead_letter_id, 1, '', 'imported', 17, 'Rejected', 1 FROM letters
"""


def rabbitmq_import(bench: Bench) -> None:
    count = bench.size(100_000)
    directory = Path(os.environ["BENCH_DIR"], "rabbitmq")
    directory.mkdir()
    with closing(rabbitmq.Node(directory, rabbitmq.find_start_script(3))) as node:
        node.start()
        cases = {name: partial(measure, name, node.url, count) for name in IMPORTERS}
        rates = bench.measure("messages/s", cases)
    bench.check("connector / bare loop", rates["connector"] / rates["bare loop"], at_least=0.5)


def measure(name: str, url: str, count: int) -> Sample:
    execute("TRUNCATE wh_dead_letters, deadletters_occurrences, deadletters_search_entries CASCADE")
    death = {"queue": "orders", "reason": "rejected", "count": 1, "time": datetime.now(UTC), "exchange": "shop"}
    properties = {"type": "shop.ChargeCard", "delivery_mode": 2, "application_headers": {"x-death": [death]}}
    with Connection(url) as broker:
        channel = broker.channel()
        channel.queue_declare(QUEUE, durable=True, auto_delete=False)
        for number in range(count):
            body = json.dumps({"order_id": number, "note": os.urandom(490).hex()}).encode()
            channel.basic_publish(Message(body, message_id=str(uuid7()), **properties), routing_key=QUEUE)
        eventually(lambda: channel.queue_declare(QUEUE, passive=True).message_count == count, "the queue is full")

    output = subprocess.check_output([sys.executable, "-m", __name__, name, url, str(count)], timeout=3600)
    seconds, memory_mb = json.loads(output.splitlines()[-1])
    assert execute("SELECT count(*) FROM wh_dead_letters") == [(count,)]
    if name == "connector" and memory_mb > MAX_MEMORY_MB:
        print(f"  MISSED: the importer used more than {MAX_MEMORY_MB} MB")
    return Sample(count / seconds, memory_mb)


def import_with_connector(url: str, count: int) -> None:
    from deadletters.connectors.importing.importer import run_import
    from deadletters.connectors.rabbitmq.connector import RabbitMQConnector

    run_import(RabbitMQConnector("rabbitmq", url=url, queues=[QUEUE]))


def import_with_bare_loop(url: str, count: int) -> None:
    from deadletters.connectors.rabbitmq.connector import BATCH_SIZE

    with Connection(url) as broker:
        channel, batch = broker.channel(), []
        channel.basic_qos(0, 2 * BATCH_SIZE, False)
        channel.basic_consume(QUEUE, callback=batch.append)
        while count:
            while len(batch) < min(BATCH_SIZE, count):
                broker.drain_events(timeout=60)
            rows = json.dumps([{"id": uuid7(), "metadata": message.properties} for message in batch], default=str)
            with transaction.atomic(), connection.cursor() as cursor:
                cursor.execute(_INSERT_SQL, [rows, [message.body for message in batch]])
            channel.basic_ack(batch[-1].delivery_tag, multiple=True)
            count -= len(batch)
            batch.clear()


IMPORTERS: dict[str, Callable[[str, int], None]] = {
    "connector": import_with_connector,
    "bare loop": import_with_bare_loop,
}

if __name__ == "__main__":
    django.setup()
    elapsed = timed(lambda: IMPORTERS[sys.argv[1]](sys.argv[2], int(sys.argv[3])))
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss  # In bytes on macOS, and kilobytes elsewhere.
    print(json.dumps([elapsed, peak / (2**20 if sys.platform == "darwin" else 2**10)]))
