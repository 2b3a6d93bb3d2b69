"""Test drivers for the systems that connectors import from, such as RabbitMQ and SQS.

Each class sets up one system and plays the part of its consumer. They all implement `Source`, so the contract tests can
run the same checks against every connector. The *work queue* is the queue that the consumer reads, and to which the
connector redelivers recovered messages.
"""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol
from uuid import uuid4

import boto3
from amqp import Message
from celery import current_app
from kombu import Connection, Queue

from deadletters.common.failures.reasons import SourceReason
from deadletters.connectors.celery import CeleryConnector
from queues import Failure
from tests.support.workers import eventually


class Source(Protocol):
    """A system with one work queue, whose failures a connector imports.

    Attributes:
        config: The connector's entry in the CONNECTORS setting.
        invalid_options: Overrides of the connector's OPTIONS that must each make an import fail, such as a missing
            queue. Use "hunter2" for a wrong password, because the tests check that no error shows that word.
        queue: The name of the work queue. If the system refuses a redelivery, the error must contain this name.
    """

    config: dict[str, Any]
    invalid_options: Sequence[Mapping[str, Any]]

    def add_failures(self, count: int) -> list[bytes]:
        """Make `count` messages with different ids fail in the system's own way, and return their bodies."""

    def count_unacknowledged(self) -> int:
        """Return the number of failures that the connector has not yet acknowledged to the system.

        This is always 0 if the connector tracks its position with a cursor instead of acknowledging messages.
        """

    def take_redelivered(self) -> list[bytes]:
        """Remove the messages from the work queue, as a successful consumer would, and return their bodies."""

    def fail_redelivered(self) -> None:
        """Make the messages in the work queue fail again."""

    def remove_work_queue(self) -> None:
        """Delete the work queue, if the system allows that, so that redeliveries are refused."""

    def add_failed_task(self, argument: Any, **options: Any) -> None:
        """Send a Celery task and make it fail. Implement this method only if the system can be Celery's broker."""


def _send_task(connection: Connection, queue: Queue, argument: Any, **options: Any) -> None:
    current_app.send_task("shop.charge", [argument], queue=queue, connection=connection, ignore_result=True, **options)


class RabbitMQSource:
    """A RabbitMQ work queue with its dead-letter queue, and a fanout exchange that publishes to the work queue.

    `sibling_queue` is a spare queue, which is not bound to that exchange.
    """

    def __init__(self, url: str, queue_type: str = "classic") -> None:
        self.queue = f"orders-{uuid4().hex[:8]}"
        self.dead_letter_queue = f"{self.queue}.dlq"
        self.sibling_queue = f"{self.queue}.sibling"
        self.connection = Connection(url, transport_options={"confirm_publish": False})
        self.channel = self.connection.channel()
        self.channel.auto_decode = False
        arguments = {"x-queue-type": queue_type}
        routing = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.dead_letter_queue}
        self.declare(self.dead_letter_queue, arguments)
        self.declare(self.queue, arguments | routing)
        self.declare(self.sibling_queue, {})
        self.channel.exchange_declare(self.queue, "fanout")
        self.channel.queue_bind(self.queue, self.queue)
        options = {"url": url, "queues": [self.dead_letter_queue]}
        self.config = {"BACKEND": "deadletters.contrib.rabbitmq.RabbitMQConnector", "OPTIONS": options}
        self.invalid_options = [
            {"queues": ["missing"]},
            {"url": url.replace(":guest@", ":hunter2@")},
            {"url": f"{url.rstrip('/')}/missing"},
            {"url": "amqp://guest:hunter2@127.0.0.1:1//"},
        ]

    def declare(self, queue: str, arguments: Mapping[str, Any]) -> None:
        self.channel.queue_declare(queue, durable=True, auto_delete=False, arguments=arguments)

    def count(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).message_count

    def add_failures(self, count: int) -> list[bytes]:
        # Every other body is binary. The JSON has spacing and key order that jsonb would not preserve.
        bodies = [b"\xff\x00%d" % n if n % 2 else b'{"z": %d,  "a": 1.50}' % n for n in range(count)]
        self.reject([Message(body, message_id=str(uuid4())) for body in bodies])
        return bodies

    def add_failed_task(self, argument: Any, **options: Any) -> None:
        _send_task(self.connection, Queue(self.queue, no_declare=True), argument, **options)
        eventually(lambda: self.count(self.queue), "the task is queued")
        self.fail_redelivered()

    def remove_work_queue(self) -> None:
        self.channel.queue_delete(self.queue)

    def reject(self, messages: Sequence[Message]) -> None:
        """Publish messages to the work queue and reject them."""
        for message in messages:
            self.channel.basic_publish(message, exchange=self.queue)
        eventually(lambda: self.count(self.queue) == len(messages), "the messages are queued")
        self.fail_redelivered()

    def fail_redelivered(self) -> None:
        expected = self.count(self.dead_letter_queue) + len(self.consume(self.queue, reject=True))
        eventually(lambda: self.count(self.dead_letter_queue) == expected, "the messages are dead-lettered")

    def count_unacknowledged(self) -> int:
        return self.count(self.dead_letter_queue)

    def take_redelivered(self) -> list[bytes]:
        return [message.body or b"" for message in self.consume(self.queue)]

    def consume(self, queue: str, *, reject: bool = False) -> list[Message]:
        """Remove and return the messages that a queue has now."""
        messages: list[Message] = []
        count = self.count(queue)
        self.channel.basic_qos(0, count, False)  # A quorum queue would otherwise stop at 2,000 messages.
        tag = self.channel.basic_consume(queue, callback=messages.append)
        while len(messages) < count:
            self.connection.drain_events(timeout=60)
        self.channel.basic_cancel(tag)
        for message in messages:
            if reject:
                self.channel.basic_reject(message.delivery_tag, requeue=False)
            else:
                self.channel.basic_ack(message.delivery_tag)
        return messages

    def close(self) -> None:
        for queue in (self.queue, self.dead_letter_queue, self.sibling_queue):
            self.channel.queue_delete(queue)
        self.connection.release()


class SQSSource:
    """An SQS queue on a moto server (an AWS emulator). Messages move to a dead-letter queue after one receive."""

    def __init__(self, endpoint_url: str, *, fifo: bool = False) -> None:
        credentials = {"aws_access_key_id": "test", "aws_secret_access_key": "hunter2", "region_name": "eu-west-1"}
        client_options = {"endpoint_url": endpoint_url, **credentials}
        self.client = boto3.client("sqs", **client_options)
        self.fifo = fifo
        name = f"orders-{uuid4().hex[:8]}"
        suffix = ".fifo" if fifo else ""
        self.queue = f"{name}{suffix}"
        self.dead_letter_queue = f"{name}-dlq{suffix}"
        attributes = {"FifoQueue": "true"} if fifo else {}
        response = self.client.create_queue(QueueName=self.dead_letter_queue, Attributes=attributes)
        self.dead_letter_url = response["QueueUrl"]
        self.url = self.create_source_queue(self.queue)
        options = {"queues": [self.dead_letter_queue], "visibility_timeout": 2, "client": client_options}
        self.config = {"BACKEND": "deadletters.contrib.sqs.SQSConnector", "OPTIONS": options}
        self.invalid_options = [
            {"queues": ["missing"]},
            {"client": {**client_options, "endpoint_url": "http://127.0.0.1:1"}},
        ]

    def create_source_queue(self, name: str) -> str:
        arn = self._get_attributes(self.dead_letter_url)["QueueArn"]
        attributes = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})}
        if self.fifo:
            attributes["FifoQueue"] = "true"
        return self.client.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]

    def add_failures(self, count: int, **request: Any) -> list[bytes]:
        bodies = [f'{{"z": {n},  "a": "é"}}' for n in range(count)]
        for body in bodies:
            ordering = {"MessageGroupId": "g", "MessageDeduplicationId": uuid4().hex} if self.fifo else {}
            self.client.send_message(QueueUrl=self.url, MessageBody=body, **ordering, **request)
            self.fail_redelivered()  # One at a time, because moto reorders FIFO messages that it moves together.
        return [body.encode() for body in bodies]

    def add_failed_task(self, argument: Any, **options: Any) -> None:
        url = self.client.meta.endpoint_url.replace("http://", "sqs://test:test@")
        transport_options = {"predefined_queues": {"orders": {"url": self.url}}, "region": "eu-west-1"}
        with Connection(url, transport_options=transport_options) as connection:
            _send_task(connection, Queue("orders"), argument, **options)
        self.fail_redelivered()

    def remove_work_queue(self) -> None:
        self.client.delete_queue(QueueUrl=self.url)

    def fail_redelivered(self) -> None:
        def receive_without_deleting() -> bool:
            self.client.receive_message(QueueUrl=self.url, MaxNumberOfMessages=10, VisibilityTimeout=0)
            return not self._count(self.url)

        eventually(receive_without_deleting, "the messages are dead-lettered")

    def count_queued(self) -> int:
        return self._count(self.url)

    def count_unacknowledged(self) -> int:
        return self._count(self.dead_letter_url)

    def take_redelivered(self) -> list[bytes]:
        return [message["Body"].encode() for message in self.consume()]

    def consume(self) -> list[dict[str, Any]]:
        """Remove and return the messages of the work queue."""
        request = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"], "MessageSystemAttributeNames": ["All"]}
        messages = []
        while batch := self.client.receive_message(QueueUrl=self.url, **request).get("Messages"):
            messages += batch
            for message in batch:
                self.client.delete_message(QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"])
        return messages

    def close(self) -> None:
        self.client.close()

    def _get_attributes(self, url: str) -> dict[str, str]:
        return self.client.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]

    def _count(self, url: str) -> int:
        attributes = self._get_attributes(url)
        return int(attributes["ApproximateNumberOfMessages"]) + int(attributes["ApproximateNumberOfMessagesNotVisible"])


class CelerySource:
    """A queue on Celery's broker, and the spool directory in which a worker saves its failed tasks.

    This class imitates the worker. `test_celery.py` tests real workers.
    """

    def __init__(self, directory: Path) -> None:
        self.app = current_app
        self.connection = current_app.connection_for_write()
        self.queue = Queue(f"orders-{uuid4().hex[:8]}", channel=self.connection.default_channel)
        options = {"spool_dir": str(directory / "spool")}
        self.connector = CeleryConnector("source", **options)
        self.config = {"BACKEND": "deadletters.connectors.celery.CeleryConnector", "OPTIONS": options}
        self.invalid_options = [{"spool_dir": f"{__file__}/spool"}]

    def add_failures(self, count: int) -> list[bytes]:
        for number in range(count):
            current_app.send_task("shop.charge", [number], {"z": 1.5, "a": "é"}, queue=self.queue.name)
        return self.fail_redelivered()

    def add_failed_task(self, argument: Any, **options: Any) -> None:
        _send_task(self.connection, Queue(self.queue.name), argument, **options)
        self.fail_redelivered()

    def fail_redelivered(self) -> list[bytes]:
        messages = self.consume()
        for message in messages:
            self.connector.capture.add_failure(
                message,
                Failure(message="ValueError: no such order"),
                reason=SourceReason.TASK_RAISED,
                task_name=message.headers["task"],
                task_id=message.headers["id"],
                app=self.app,
                queues=[self.queue],
            )
        return [message.body for message in messages]

    def count_unacknowledged(self) -> int:
        return len(list(self.connector.capture.spool.directory.glob("*.*")))

    def take_redelivered(self) -> list[bytes]:
        return [message.body for message in self.consume()]

    def consume(self) -> list[Any]:
        """Remove and return the messages of the queue."""
        return list(iter(lambda: self.queue.get(no_ack=True), None))

    def close(self) -> None:
        self.connection.release()


class FolderSource:
    """The "inbox" and "failed" folders that the example connector in `docs/how-to/write-a-connector.md` uses.

    Each message is a file, with its headers as JSON on the first line and its body after that line.
    """

    queue = "inbox"

    def __init__(self, directory: Path) -> None:
        self.inbox = directory / self.queue
        self.failed = directory / "failed"
        self.inbox.mkdir()
        self.failed.mkdir()
        self.config = {"BACKEND": "tests.support.folder_connector.FolderConnector", "OPTIONS": {"path": str(directory)}}
        self.invalid_options = [{"path": str(directory / "missing")}]

    def add_failures(self, count: int) -> list[bytes]:
        bodies = [b"\xff\n%d" % n if n % 2 else b'{"z": %d,  "a": 1.50}' % n for n in range(count)]
        for body in bodies:
            self.fail({"id": str(uuid4()), "type": "shop.ChargeCard"}, body)
        return bodies

    def fail(self, headers: Mapping[str, Any], body: bytes) -> None:
        first_line = json.dumps({**headers, "error": "ValueError: no such order"}).encode()
        (self.failed / f"{uuid4()}.message").write_bytes(first_line + b"\n" + body)

    def fail_redelivered(self) -> None:
        for headers, body in self.consume():
            self.fail(headers, body)

    def remove_work_queue(self) -> None:
        self.inbox.rmdir()

    def count_unacknowledged(self) -> int:
        return len(list(self.failed.iterdir()))

    def take_redelivered(self) -> list[bytes]:
        return [body for _, body in self.consume()]

    def consume(self) -> list[tuple[dict[str, Any], bytes]]:
        """Remove the messages of the inbox, and return their headers and bodies."""
        messages = []
        for file in self.inbox.glob("*.message"):
            first_line, _, body = file.read_bytes().partition(b"\n")
            messages.append((json.loads(first_line), body))
            file.unlink()
        return messages
