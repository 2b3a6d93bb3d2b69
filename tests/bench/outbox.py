"""Publishing the outbox to Kafka, against publishing the same messages to a RabbitMQ queue.

One `queues drain` process publishes a backlog of 200-byte messages in 1,000 streams. Both brokers have one node, and
confirm each message. RabbitMQ first writes it to disk, whereas Kafka relies on replicas, of which it has none here.
"""

import json
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from itertools import chain

from confluent_kafka import Consumer, TopicPartition
from django.db import transaction
from kombu import Connection

from queues import publish
from tests.bench import work
from tests.bench.brokers import PARTITIONS, run_kafka, run_rabbitmq
from tests.bench.harness import Bench, Sample, execute
from tests.bench.inbox import get_peak_memory, is_empty
from tests.bench.workers import MANAGE, Workers

DESTINATION = "warehouse"
STREAMS = 1_000


def kafka_outbox(bench: Bench) -> None:
    count = bench.size(10_000)
    with run_kafka() as kafka, run_rabbitmq() as rabbitmq, Connection(rabbitmq.url) as connection:
        kafka.create_topic(DESTINATION, PARTITIONS)
        channel = connection.channel()
        channel.queue_declare(DESTINATION, durable=True, auto_delete=False)

        def count_queued() -> int:
            return channel.queue_declare(DESTINATION, passive=True).message_count

        to_kafka = {"transport": "kafka", "servers": kafka.servers}
        to_rabbitmq = {"transport": "kombu", "url": rabbitmq.url}
        cases = {
            "Kafka": partial(measure, to_kafka, count, partial(count_records, kafka.servers)),
            "RabbitMQ": partial(measure, to_rabbitmq, count, count_queued),
        }
        rates = bench.measure("messages/s", cases)
    bench.check("Kafka / RabbitMQ", rates["Kafka"] / rates["RabbitMQ"], at_least=1)


def measure(route: dict[str, str], count: int, count_received: Callable[[], int]) -> Sample:
    """Return the rate from the first deletion to the last, which leaves out starting and connecting."""
    work.clear_marks()
    expected = count_received() + count
    with transaction.atomic():
        for number, payload in enumerate(chain.from_iterable(work.build_backlog(count))):
            publish("shop.OrderPaid", payload, destination=DESTINATION, stream=f"order-{number % STREAMS}")
    execute("VACUUM ANALYZE wh_outbox")

    routes = json.dumps({DESTINATION: route})
    with Workers((*MANAGE, "queues", "drain", "outbox"), DEADLETTERS_ROUTES=routes) as workers:
        workers.wait_until(lambda: count_waiting() < count, interval=0.02)
        remaining, started = count_waiting(), time.monotonic()
        workers.wait_until(partial(is_empty, "wh_outbox"), timeout=600, interval=0.05)
        sample = Sample(remaining / (time.monotonic() - started), get_peak_memory(workers.processes[0].pid))
        assert count_received() == expected
    return sample


def count_waiting() -> int:
    ((count,),) = execute("SELECT count(*) FROM wh_outbox")
    return count


def count_records(servers: str) -> int:
    with closing(Consumer({"bootstrap.servers": servers, "group.id": "bench"})) as consumer:
        partitions = [TopicPartition(DESTINATION, number) for number in range(PARTITIONS)]
        return sum(end for _, end in (consumer.get_watermark_offsets(each, timeout=60) for each in partitions))
