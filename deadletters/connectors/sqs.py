"""Import Amazon SQS dead-letter queues, and redeliver their messages to the source queues."""

import os
import threading
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from deadletters.connectors.base import TOKEN_HEADER, Batch, Connector, ConnectorError, ImportedMessage, Redelivery
from deadletters.connectors.options import check_queue_options
from deadletters.parsing.fingerprints import CUSTOM_KEY
from queues.conf import conf
from queues.core.exceptions import NotReady, PublishUnconfirmed
from queues.core.failures.failure import Failure
from queues.core.outcomes import Terminal

try:
    import boto3
    from botocore import exceptions
    from botocore.config import Config
except ImportError as error:
    raise ImportError("The SQS connector needs boto3. Install it, or the `sqs` extra.") from error

# Limits of SQS.
MAX_RECEIVE = 10
MAX_ATTRIBUTES = 10

WAIT_SECONDS = 1
"""A long poll asks all of a queue's servers, so an empty reply means that the queue is empty."""

_MISSING_QUEUE = ("AWS.SimpleQueueService.NonExistentQueue", "QueueDoesNotExist")
_THROTTLED = ("RequestThrottled", "ThrottlingException", "KmsThrottled")


class SQSConnector(Connector):
    """Receives from dead-letter queues, standard or FIFO. Credentials come from boto3's usual sources.

    Args:
        queues: The names of the dead-letter queues to import.
        destinations: The queue to redeliver to, by dead-letter queue. By default SQS is asked for the source queue.
        account_id: The AWS account that owns the queues, if it is not that of the credentials.
        visibility_timeout: Seconds after which SQS delivers a message again if the importer crashed.
        client: Arguments for `boto3.client`, such as `region_name` and `endpoint_url`.
    """

    label = "Amazon SQS"

    def __init__(
        self,
        name: str,
        *,
        queues: Sequence[str],
        destinations: Mapping[str, str] | None = None,
        account_id: str | None = None,
        visibility_timeout: int = 60,
        client: Mapping[str, Any] | None = None,
    ) -> None:
        super().__init__(name)
        check_queue_options(queues, destinations)
        if not isinstance(visibility_timeout, int) or not 1 <= visibility_timeout <= 43_200:
            raise ValueError("visibility_timeout must be a number of seconds from 1 to 43,200.")
        self.queues, self.destinations, self.client_options = queues, destinations or {}, dict(client or {})
        self.account_id, self.visibility_timeout = account_id, visibility_timeout
        self._clients: dict[tuple[int, int], Any] = {}
        self._urls: dict[str, str] = {}
        self._lock = threading.Lock()

    def count_pending(self, cursor: Any) -> int:  # noqa: ARG002
        total = 0
        for queue in self.queues:
            with _describe_errors(queue):
                reply = self._get_client().get_queue_attributes(
                    QueueUrl=self._get_url(queue), AttributeNames=["ApproximateNumberOfMessages"]
                )
            total += int(reply["Attributes"]["ApproximateNumberOfMessages"])
        return total

    def fetch(self, cursor: Any) -> Generator[Batch, None, None]:  # noqa: ARG002
        errors = []
        for queue in self.queues:
            try:
                with _describe_errors(queue):
                    yield from self._receive(queue)
            except ConnectorError as error:  # One missing queue must not stop the import of the others.
                errors.append(str(error))
        if errors:
            raise ConnectorError(" ".join(errors))

    def _receive(self, queue: str) -> Iterator[Batch]:
        client, url = self._get_client(), self._get_url(queue)
        only_source = None
        while messages := client.receive_message(
            QueueUrl=url,
            MaxNumberOfMessages=MAX_RECEIVE,
            WaitTimeSeconds=WAIT_SECONDS,
            VisibilityTimeout=self.visibility_timeout,
            MessageSystemAttributeNames=["All"],
            MessageAttributeNames=["All"],
        ).get("Messages"):
            converted = []
            for message in messages:
                source_arn = message["Attributes"].get("DeadLetterQueueSourceArn", "")
                destination = self.destinations.get(queue) or source_arn.rpartition(":")[2]
                if not destination and only_source is None:
                    sources = client.list_dead_letter_source_queues(QueueUrl=url).get("queueUrls", [])
                    only_source = sources[0].rpartition("/")[2] if len(sources) == 1 else ""
                converted.append(_convert(message, queue, destination or only_source or None))
            yield Batch(messages=converted, acknowledge=partial(self._delete, queue, messages))

    def _delete(self, queue: str, messages: Sequence[Mapping[str, Any]]) -> None:
        entries = [{"Id": str(index), "ReceiptHandle": item["ReceiptHandle"]} for index, item in enumerate(messages)]
        with _describe_errors(queue):
            reply = self._get_client().delete_message_batch(QueueUrl=self._get_url(queue), Entries=entries)
        if failed := reply.get("Failed"):
            raise ConnectorError(f'Imported messages could not be deleted from "{queue}": {failed[0].get("Code")}')

    def redeliver(self, message: Redelivery) -> None:
        types = message.properties.get("MessageAttributeTypes", {})
        attributes = {
            name: _build_attribute(value, types.get(name))
            for name, value in message.headers.items()
            if name != TOKEN_HEADER
        }
        request: dict[str, Any] = {"MessageBody": message.body.decode()}
        if group := message.properties.get("MessageGroupId"):
            request["MessageGroupId"] = group
        if message.destination.endswith(".fifo"):
            # SQS silently drops a message whose deduplication id it has seen within five minutes.
            request["MessageDeduplicationId"] = str(message.id)
        if trace := message.properties.get("AWSTraceHeader"):
            request["MessageSystemAttributes"] = {"AWSTraceHeader": _build_attribute(trace)}
        if len(attributes) < MAX_ATTRIBUTES:
            attributes[TOKEN_HEADER] = _build_attribute(message.token)

        client = self._get_client(attempts=1)  # The outbox counts and limits the retries.
        try:
            request["QueueUrl"] = self._get_url(message.destination)
            client.send_message(**request, MessageAttributes=attributes)
        except (exceptions.ConnectionError, exceptions.NoCredentialsError) as error:
            raise NotReady(f"SQS cannot be reached: {error}") from error
        except exceptions.HTTPClientError as error:
            raise PublishUnconfirmed(f"SQS did not confirm the message: {error}") from error
        except exceptions.ClientError as error:
            if _get_code(error) in _THROTTLED:
                raise NotReady(f"SQS is throttling requests: {error}") from error
            if _get_code(error) in _MISSING_QUEUE:
                raise Terminal(f'There is no SQS queue "{message.destination}".') from error
            if _get_code(error) != "InvalidParameterValue" or not attributes.pop(TOKEN_HEADER, None):
                raise
            client.send_message(**request, MessageAttributes=attributes)  # The token may have made it too large.

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def _get_client(self, attempts: int = 3) -> Any:
        """Return a client for this process. Clients are thread-safe, but do not survive a fork."""
        key = (os.getpid(), attempts)
        with self._lock:
            if key not in self._clients:
                timeout = conf().transport_timeout_seconds
                config = Config(
                    connect_timeout=timeout,
                    read_timeout=timeout + WAIT_SECONDS,
                    retries={"mode": "standard", "total_max_attempts": attempts},
                )
                self._clients[key] = boto3.Session().client("sqs", config=config, **self.client_options)
            return self._clients[key]

    def _get_url(self, queue: str) -> str:
        if queue not in self._urls:
            owner = {"QueueOwnerAWSAccountId": self.account_id} if self.account_id else {}
            self._urls[queue] = self._get_client().get_queue_url(QueueName=queue, **owner)["QueueUrl"]
        return self._urls[queue]


def _convert(message: Mapping[str, Any], queue: str, destination: str | None) -> ImportedMessage:
    system, attributes = message["Attributes"], message.get("MessageAttributes", {})
    headers = {name: value.get("StringValue", value.get("BinaryValue")) for name, value in attributes.items()}
    if isinstance(error := headers.get("ErrorMessage"), str):  # Lambda writes this for asynchronous invocations.
        failure = Failure.from_stored(error, None)
    else:
        failure = Failure(
            message=f"The message was moved to the dead-letter queue {queue}.",
            detail={CUSTOM_KEY: f"sqs {destination or queue}"},
        )
    warnings = []
    if len(headers.keys() - {TOKEN_HEADER}) >= MAX_ATTRIBUTES:
        warnings.append("This message has no room for a token. If it fails again, it will appear as a new letter.")
    message_type = next((headers[name] for name in ("ce-type", "type") if isinstance(headers.get(name), str)), None)
    return ImportedMessage(
        body=message["Body"].encode(),
        type=message_type or destination or queue,
        destination=destination,
        unrecoverable_reason=""
        if destination
        else "SQS did not report its source queue, and no destination is configured for its dead-letter queue.",
        identity=message["MessageId"],
        token=headers.get(TOKEN_HEADER),
        headers=headers,
        properties={**system, "MessageAttributeTypes": {name: item["DataType"] for name, item in attributes.items()}},
        failure=failure,
        attempts=int(system.get("ApproximateReceiveCount", 1)) - 1,
        stream=f"{destination}/{system.get('MessageGroupId')}" if queue.endswith(".fifo") else None,
        imported_from=queue,
        warnings=warnings,
    )


def _build_attribute(value: object, data_type: str | None = None) -> dict[str, Any]:
    if isinstance(value, bytes):
        return {"DataType": data_type or "Binary", "BinaryValue": value}
    return {"DataType": data_type or "String", "StringValue": str(value)}


def _get_code(error: Any) -> str:
    return str(error.response.get("Error", {}).get("Code", ""))


@contextmanager
def _describe_errors(queue: str) -> Iterator[None]:
    try:
        yield
    except exceptions.ClientError as error:
        if _get_code(error) in _MISSING_QUEUE:
            raise ConnectorError(f'There is no SQS queue "{queue}". Check its name, region and account.') from error
        raise ConnectorError(f'SQS rejected a request for "{queue}": {error}') from error
    except exceptions.BotoCoreError as error:
        raise ConnectorError(f'The SQS queue "{queue}" cannot be reached: {error}') from error
