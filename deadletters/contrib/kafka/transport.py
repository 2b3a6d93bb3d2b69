"""Publish to Kafka, both for the outbox and for the recoveries of the Kafka connector.

`KafkaTransport` converts an outbox message to a record, and `Producer` sends the record and waits for confirmation.

Callers need to know whether a failed send may have reached Kafka. But the client library, librdkafka, reports the same
timeout for a broker that is down as for a broker that stored the record and answered late. So `Producer` first requests
the topic's metadata. If that request fails, the record has certainly not been sent.
"""

import json
import os
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, ClassVar

from deadletters.common.exceptions import MessageTooLarge
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed, QueuesError, Unpublishable
from queues.transports import cloudevents
from queues.transports.base import OutgoingMessage

try:
    import confluent_kafka
    from confluent_kafka import KafkaError, KafkaException
except ImportError as error:
    raise ImportError("Kafka needs confluent-kafka. Install it, or the `kafka` extra.") from error

TOPIC_CHECK_SECONDS = 1
"""For this long after a confirmation, the topic's metadata is not requested again."""
POLL_SECONDS = 0.05
REPORT_SECONDS = 3
"""How long after a record's timeout librdkafka may take to report it."""

_DEFAULTS = {
    "client.id": "deadletters",
    "log_level": 0,  # librdkafka would write to standard error. Its errors are raised instead.
    "socket.keepalive.enable": True,
}
_PRODUCER_DEFAULTS = {
    "linger.ms": 0,  # Each thread waits for its record's confirmation, so lingering would not fill a batch.
    "message.max.bytes": 100_000_000,  # Leave the limit to the topic. Above 100 MiB, a broker disconnects.
    "batch.size": 16_384,  # Small, so that an oversized record is sent alone and cannot make other records fail.
}
# Unlike the defaults above, these properties cannot be overridden by the user's configuration.
_PRODUCER_GUARANTEES = {
    "acks": "all",
    "enable.idempotence": True,
    "partitioner": "murmur2_random",  # As in Java clients, so that a key goes to the same partition.
    "delivery.report.only.error": False,
}
_TOO_LARGE = (KafkaError.MSG_SIZE_TOO_LARGE, KafkaError.RECORD_LIST_TOO_LARGE)
_MISSING_TOPIC = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError.TOPIC_EXCEPTION)

Headers = Sequence[tuple[str, str | bytes | None]]

_producers: dict[tuple[int, str], Producer] = {}
"""Producers by (process id, configuration). A forked child must neither use nor destroy its parent's clients."""


class TopicUnavailable(QueuesError):
    """The topic does not exist, or the user may not use it."""


def build_config(servers: str, client: Mapping[str, Any]) -> dict[str, Any]:
    """Return the librdkafka properties that producers, consumers and admin clients share."""
    return {**_DEFAULTS, **client, "bootstrap.servers": servers, "allow.auto.create.topics": False}


def describe_topic_error(topic: str, error: KafkaError) -> str:
    """Return advice if the error means that a topic is missing or forbidden, and otherwise an empty string."""
    if error.code() in _MISSING_TOPIC:
        return f'There is no topic "{topic}" on Kafka. Check its name, or create it.'
    if error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED:
        return f'Kafka denied access to the topic "{topic}". Check the ACLs of the user.'
    return ""


class ConnectionErrors:
    """A callback that remembers a Kafka client's latest connection error. Pass it as the client's `error_cb`.

    When the client cannot connect, a request fails with a mere timeout. librdkafka passes the real cause, such as wrong
    credentials, to this callback when the client is next polled.
    """

    def __init__(self) -> None:
        self.latest: KafkaError | None = None

    def __call__(self, error: KafkaError) -> None:
        if error.code() != KafkaError._ALL_BROKERS_DOWN:  # That error is a summary, and would hide the real cause.
            self.latest = error

    def describe(self, error: KafkaError) -> str:
        """Return a message for a failed request, based on the latest connection error or else on `error`."""
        cause = self.latest or error
        if cause.code() == KafkaError._AUTHENTICATION:
            return f"Kafka refused the credentials. Check the sasl properties. ({cause.str()})"
        return f"Kafka cannot be reached: {cause.str()}"


class Producer:
    """An idempotent Kafka producer that waits until all in-sync replicas have each record. It is thread-safe.

    Attributes:
        timeout: The seconds to wait for a topic's metadata, and for the confirmation of a record.
        has_failed: True after a fatal error. `get_producer` then replaces the producer.
    """

    def __init__(self, config: Mapping[str, Any], timeout: float) -> None:
        self.timeout = timeout
        self.has_failed = False
        self._errors = ConnectionErrors()
        self._confirmed_at: dict[str, float] = {}
        self._poll_lock = threading.Lock()
        reporting = {"message.timeout.ms": round(timeout * 1000), "error_cb": self._errors}
        self._client = confluent_kafka.Producer({**_PRODUCER_DEFAULTS, **config, **_PRODUCER_GUARANTEES, **reporting})

    def send(self, topic: str, *, key: bytes | None, value: bytes | None, headers: Headers) -> None:
        """Send a record once, to the partition that Java's default partitioner would choose for its key.

        Raises:
            NotReady: Kafka is unreachable or refuses the credentials. It does not have the record.
            TopicUnavailable: The topic is missing or forbidden.
            Unpublishable: The record is too large, or is invalid for the topic.
            PublishUnconfirmed: Kafka may have the record.
        """
        # Check the topic first. A recent confirmation for the topic makes the check unnecessary.
        if time.monotonic() > self._confirmed_at.get(topic, -TOPIC_CHECK_SECONDS) + TOPIC_CHECK_SECONDS:
            self._check_topic(topic)
        reports: list[KafkaError | None] = []  # The delivery callback appends an error, or None for success.
        try:
            self._client.produce(
                topic, value, key, headers=list(headers), on_delivery=lambda error, _record: reports.append(error)
            )
        except BufferError as error:
            raise NotReady("Too many records are waiting for Kafka.") from error
        except KafkaException as error:
            raise self._convert_error(topic, error.args[0], default=NotReady) from error

        deadline = time.monotonic() + self.timeout + REPORT_SECONDS
        while not reports and time.monotonic() < deadline:
            # A fatal error can be ignored here, because it is also reported to each waiting record's callback.
            with self._poll_lock, suppress(KafkaException):
                if not reports:  # Another thread's poll may have served this record's callback.
                    self._client.poll(POLL_SECONDS)
        failure = reports[0] if reports else KafkaError(KafkaError._MSG_TIMED_OUT)
        if failure is not None:
            raise self._convert_error(topic, failure, default=PublishUnconfirmed)
        self._confirmed_at[topic] = time.monotonic()
        self._errors.latest = None

    def _check_topic(self, topic: str) -> None:
        """Request the topic's metadata, and raise an exception if the topic cannot accept records now."""
        try:
            metadata = self._client.list_topics(topic, timeout=self.timeout).topics[topic]
        except KafkaException as error:
            with self._poll_lock, suppress(KafkaException):
                self._client.poll(0)  # Delivers the cause of the failure to `self._errors`.
            raise NotReady(self._errors.describe(error.args[0])) from error
        if metadata.error:
            raise self._convert_error(topic, metadata.error, default=NotReady)
        if any(partition.leader < 0 for partition in metadata.partitions.values()):
            raise NotReady(f'A partition of the topic "{topic}" has no leader.')

    def _convert_error(self, topic: str, error: KafkaError, *, default: type[QueuesError]) -> QueuesError:
        """Return the exception to raise for a Kafka error. `default` is the class to use for an unrecognised error.

        This also makes the next `send` check the topic again, and sets `has_failed` if the error is fatal.
        """
        self._confirmed_at.pop(topic, None)
        if error.code() == KafkaError._FATAL:
            self.has_failed = True
        if advice := describe_topic_error(topic, error):
            return TopicUnavailable(advice)
        if error.code() in _TOO_LARGE:
            return MessageTooLarge(f'The record is too large for the topic "{topic}": {error.str()}')
        if error.code() == KafkaError.INVALID_RECORD:
            return Unpublishable(f'The topic "{topic}" refused the record. If it is compacted, records need a key.')
        return default(f"Kafka did not confirm the record: {error.str()}")


def get_producer(servers: str, client: Mapping[str, Any]) -> Producer:
    """Return this process's producer for a cluster. Raises NotReady if librdkafka rejects a property."""
    config = build_config(servers, client)
    timeout = conf().transport_timeout_seconds
    key = os.getpid(), json.dumps([config, timeout], sort_keys=True, default=repr)
    producer = _producers.get(key)
    if producer is None or producer.has_failed:
        try:
            producer = _producers[key] = Producer(config, timeout)
        except KafkaException as error:
            raise NotReady(f"The Kafka client is misconfigured: {error.args[0].str()}") from error
    return producer


def close_all() -> None:
    """Forget this process's producers. Each disconnects once no thread is using it."""
    for key in _producers.copy():
        process_id, _config = key
        if process_id == os.getpid():
            _producers.pop(key, None)


class KafkaTransport:
    """Publishes outbox messages to an existing Kafka topic.

    The record's value is the payload, its key is the message's stream, and its headers are CloudEvents attributes.

    Args:
        servers: The bootstrap servers, separated by commas.
        topic: The topic. Defaults to the message's destination.
        client: Further librdkafka properties, such as those for TLS and SASL.
    """

    atomic: ClassVar[bool] = False

    def __init__(self, *, servers: str, topic: str = "", client: Mapping[str, Any] | None = None) -> None:
        self.servers = servers
        self.topic = topic
        self.client = client or {}

    def publish(self, message: OutgoingMessage) -> None:
        """Send the message once and wait for the broker's confirmation. See `Producer.send` for the exceptions."""
        headers = {"content-type": cloudevents.CONTENT_TYPE, **cloudevents.build_headers(message, prefix="ce_")}
        stream = cloudevents.get_stream(message)
        get_producer(self.servers, self.client).send(
            self.topic or message.destination or "",
            key=stream.encode() if stream else None,
            value=cloudevents.get_body(message),
            headers=list(headers.items()),
        )
