"""Importing a broker's dead letters, against a bare loop that consumes them and inserts the same rows.

Each message has a 1 KB JSON body. Both importers run in a process of their own, and commit batches of the same size.
The bare loop neither deduplicates nor validates, and uses a fixed fingerprint. Triggers write the count and search rows
for both. The connector's process then groups and indexes its letters, which counts towards its memory but not its rate.
"""

import json
import os
import struct
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from uuid import uuid7

import confluent_kafka
from amqp import Message
from kombu import Connection

from tests.bench.brokers import PARTITIONS, run_kafka, run_rabbitmq
from tests.bench.harness import Bench, Sample, execute
from tests.bench.importers import consume_kafka, consume_rabbitmq, import_kafka, import_rabbitmq
from tests.support.workers import eventually

QUEUE = "orders.dlq"
MAX_MEMORY_MB = 200

_LISTENER = "Listener method 'void shop.OrderListener.onOrder(ConsumerRecord)' threw exception"
_WRAPPER = "org.springframework.kafka.listener.ListenerExecutionFailedException"
_CONTAINER = "org.springframework.kafka.listener.KafkaMessageListenerContainer$ListenerConsumer"
_ADAPTER = "org.springframework.kafka.listener.adapter.MessagingMessageListenerAdapter"
_CONTAINER_METHODS = (
    *("decorateException", "doInvokeOnMessage", "invokeOnMessage", "doInvokeRecordListener", "doInvokeWithRecords"),
    *("invokeRecordListener", "invokeListener", "invokeIfHaveRecords", "pollAndInvoke", "run"),
)
_CAUSES = [
    ("java.lang.IllegalStateException", "Order {} has no tax rate", "shop.Taxes.findRate(Taxes.java:58)"),
    ("java.net.SocketTimeoutException", "Charging order {} timed out", "shop.Gateway.post(Gateway.java:112)"),
]


def rabbitmq_import(bench: Bench) -> None:
    """Each message has an id and an `x-death` header. Both importers acknowledge after the commit."""
    count = bench.size(10_000)
    searchable: list[Sample] = []

    def measure_queue(importer: Callable[..., None]) -> Sample:
        fill_queue(node.url, count)
        return measure(importer, node.url, QUEUE, count, searchable)

    with run_rabbitmq() as node:
        importers = {"connector": import_rabbitmq, "bare loop": consume_rabbitmq}
        rates = bench.measure("messages/s", {name: partial(measure_queue, each) for name, each in importers.items()})
    bench.report("until the last is searchable", "s", searchable)
    bench.check("connector / bare loop", rates["connector"] / rates["bare loop"], at_least=0.35)


def kafka_import(bench: Bench) -> None:
    """Each record has a key, and Spring's headers with a trace that names its order. Both importers save offsets."""
    count, small_count = bench.size(10_000), bench.size(2_000)
    peaks: dict[int, float] = {}
    searchable: dict[str, list[Sample]] = defaultdict(list)

    def measure_connector(topic: str, size: int) -> Sample:
        sample = measure(import_kafka, broker.servers, topic, size, searchable[topic])
        peaks[size] = max(peaks.get(size, 0), sample.memory_mb or 0)
        assert execute("SELECT count(DISTINCT error_fingerprint) FROM wh_dead_letters") == [(len(_CAUSES),)]
        return sample

    with run_kafka() as broker:
        broker.create_topic("orders-billing-replay")
        for topic, size in (("orders-dlt", count), ("fifth-dlt", small_count)):
            broker.create_topic(topic, PARTITIONS)
            fill_topic(broker.servers, topic, size)
        cases = {
            "connector": partial(measure_connector, "orders-dlt", count),
            "bare loop": partial(measure, consume_kafka, broker.servers, "orders-dlt", count, []),
            "connector, a fifth of the records": partial(measure_connector, "fifth-dlt", small_count),
        }
        rates = bench.measure("records/s", cases)
    bench.report("until the last is searchable", "s", searchable["orders-dlt"])
    bench.check("connector / bare loop", rates["connector"] / rates["bare loop"], at_least=0.35)
    bench.check("memory, all records / a fifth", peaks[count] / peaks[small_count], at_most=1.1)


def measure(importer: Callable[..., None], address: str, queue: str, count: int, searchable: list[Sample]) -> Sample:
    """Import a queue or topic into empty tables, in a new process.

    For a connector, append to `searchable` the seconds from the start until its last letter can be searched.
    """
    execute("TRUNCATE wh_dead_letters, deadletters_occurrences, deadletters_search_entries CASCADE")
    execute("DELETE FROM deadletters_connector_states")
    command = [sys.executable, "-m", importer.__module__, importer.__name__, address, queue, str(count)]
    seconds, index_seconds, memory_mb = json.loads(subprocess.check_output(command, timeout=3600).splitlines()[-1])
    assert execute("SELECT count(*) FROM wh_dead_letters") == [(count,)]
    if index_seconds:
        searchable.append(Sample(seconds + index_seconds))
    if index_seconds and memory_mb > MAX_MEMORY_MB:
        print(f"  MISSED: the importer used more than {MAX_MEMORY_MB} MB")
    return Sample(count / seconds, memory_mb)


def build_body(number: int) -> bytes:
    return json.dumps({"order_id": number, "note": os.urandom(490).hex()}).encode()


def fill_queue(url: str, count: int) -> None:
    death = {"queue": "orders", "reason": "rejected", "count": 1, "time": datetime.now(UTC), "exchange": "shop"}
    properties = {"type": "shop.ChargeCard", "delivery_mode": 2, "application_headers": {"x-death": [death]}}
    with Connection(url) as broker:
        channel = broker.channel()
        channel.queue_declare(QUEUE, durable=True, auto_delete=False)
        for number in range(count):
            channel.basic_publish(Message(build_body(number), message_id=str(uuid7()), **properties), routing_key=QUEUE)
        eventually(lambda: channel.queue_declare(QUEUE, passive=True).message_count == count, "the queue is full")


def build_spring_headers(number: int) -> dict[str, bytes | str]:
    """Return the headers of Spring's dead-letter recoverer. The stack trace has about 3 KB."""
    class_name, message, frame = _CAUSES[number % len(_CAUSES)]
    message = message.format(number)
    container = [f"{_CONTAINER}.{name}(KafkaMessageListenerContainer.java:2874)" for name in _CONTAINER_METHODS]
    adapter = [f"{_ADAPTER}.{name}(MessagingMessageListenerAdapter.java:478)" for name in ("invokeHandler", "invoke")]
    outer_frames = [
        *container,
        "java.base/java.util.concurrent.CompletableFuture$AsyncRun.run(CompletableFuture.java:1804)",
        "java.base/java.lang.Thread.run(Thread.java:1583)",
    ]
    inner_frames = [
        frame,
        "shop.Billing.charge(Billing.java:41)",
        "shop.OrderListener.onOrder(OrderListener.java:23)",
        "java.base/jdk.internal.reflect.DirectMethodHandleAccessor.invoke(DirectMethodHandleAccessor.java:103)",
        "java.base/java.lang.reflect.Method.invoke(Method.java:580)",
        "org.springframework.messaging.handler.invocation.InvocableHandlerMethod.invoke(InvocableHandlerMethod.java:119)",
        "org.springframework.kafka.listener.adapter.HandlerAdapter.invoke(HandlerAdapter.java:78)",
        *adapter,
        container[1],
    ]
    trace = [
        f"{_WRAPPER}: {_LISTENER}",
        *(f"\tat {each}" for each in outer_frames),
        "\tSuppressed: org.springframework.kafka.listener.ListenerExecutionFailedException: Restored Stack Trace",
        *(f"\t\tat {each}" for each in adapter),
        f"Caused by: {class_name}: {message}",
        *(f"\tat {each}" for each in inner_frames),
        "\t... 10 more\n",
    ]
    return {
        "traceparent": f"00-{os.urandom(16).hex()}-{os.urandom(8).hex()}-01",
        "__TypeId__": "shop.ChargeCard",
        "kafka_dlt-exception-fqcn": _WRAPPER,
        "kafka_dlt-exception-cause-fqcn": class_name,
        "kafka_dlt-exception-message": f"{_LISTENER}; {message}",
        "kafka_dlt-exception-stacktrace": "\n".join(trace),
        "kafka_dlt-original-topic": "orders",
        "kafka_dlt-original-partition": struct.pack(">i", number % PARTITIONS),
        "kafka_dlt-original-offset": struct.pack(">q", number),
        "kafka_dlt-original-timestamp": struct.pack(">q", int(datetime.now(UTC).timestamp() * 1000)),
        "kafka_dlt-original-timestamp-type": "CreateTime",
        "kafka_dlt-original-consumer-group": "billing",
    }


def fill_topic(
    servers: str, topic: str, count: int, build_headers: Callable[[int], dict[str, bytes | str]] = build_spring_headers
) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": servers})
    for number in range(count):
        producer.produce(topic, build_body(number), f"order-{number}", headers=build_headers(number))
        if number % 2_000 == 0:
            producer.flush(60)
    assert producer.flush(60) == 0
